{{- if include "carrack.enabled" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "carrack.serverSelector" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "carrack.serverSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
  - ports: [{port: 8300}, {port: 8503}]
    from:
    - podSelector:
        matchLabels:
          {{- include "carrack.serverSelector" . | nindent 10 }}
  # The agents and the test pod of this release.
  - ports: [{port: 8501}, {port: 8503}]
    from:
    - podSelector:
        matchLabels:
          {{- include "carrack.selector" . | nindent 10 }}
  {{- $injector := include "carrack.injector" . | fromJson }}
  {{- with $injector.namespaces }}
  # The agents of injected pods.
  - ports: [{port: 8501}, {port: 8503}]
    from:
    - namespaceSelector:
        matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}
  {{- end }}
  {{- if $injector.enrollByLabel }}
  - ports: [{port: 8501}, {port: 8503}]
    from:
    - namespaceSelector:
        matchExpressions: {{ toJson $injector.labelSelector }}
  {{- end }}
  {{- if and $injector.webhook $injector.apiServerCIDRs }}
  # The API server's calls to the webhook.
  - ports: [{port: 8501}]
    from:
    {{- range $injector.apiServerCIDRs }}
    - ipBlock: {cidr: {{ quote . }}}
    {{- end }}
  {{- end }}
  {{- $listeners := include "carrack.listeners" . | fromJson }}
  {{- $groups := dict "clients" (list 8501 8503 $listeners.istio $listeners.linkerd | compact) "datacenters" (list 8302) "monitoring" (list 9102) }}
  {{- with $listeners.bundle }}{{ $_ := set $groups "trustDomains" (list .) }}{{ end }}
  {{- range $group, $ports := $groups }}
  - ports:
    {{- range $ports }}
    - port: {{ . }}
    {{- end }}
    {{- with get $.Values.networkPolicy $group }}
    from: {{ toJson . }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if .Values.server.admissionPolicy }}
{{- $name := printf "%s-server" (include "carrack.name" .) }}
{{- $unique := printf "%s.%s" $name .Release.Namespace }}
---
# The same two checks as in server-statefulset.yaml, whose `lookup` finds nothing when a tool only renders the chart.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ quote $unique }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
    - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets], resourceNames: [{{ quote $name }}]}
  variables:
  - name: ready
    expression: "has(oldObject.status.readyReplicas) ? oldObject.status.readyReplicas : 0"
  - name: restores
    expression: >-
      [oldObject, object].map(it, has(it.spec.template.spec.initContainers) &&
      it.spec.template.spec.initContainers.exists(container, container.name == 'restore'))
  validations:
  - expression: variables.ready == 0 || variables.restores[0] || !variables.restores[1]
    message: restore.enabled would stop a running datacenter. First delete the StatefulSet and its data volumes
  - expression: object.spec.replicas >= oldObject.spec.replicas || object.spec.replicas * 2 > variables.ready
    message: fewer replicas would break the quorum. First run `carrack members remove` for the pods with the highest numbers
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ quote $unique }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
spec:
  policyName: {{ quote $unique }}
  validationActions: [Deny]
{{- end }}
{{- end }}
