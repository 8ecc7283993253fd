{{- if include "carrack.enabled" . }}
{{- $injector := include "carrack.injector" . | fromJson }}

{{- range list .Release.Namespace "kube-system" }}
{{- if has . $injector.namespaces }}
{{- fail (printf "injector.namespaces cannot contain %s, whose pods must start while the servers are down; move the workloads to another namespace" .) }}
{{- end }}
{{- end }}

{{- if and $injector.webhook .Values.networkPolicy.enabled .Values.networkPolicy.clients (not $injector.apiServerCIDRs) }}
{{- fail "networkPolicy.clients would block the API server's calls to the webhook; set injector.apiServerCIDRs to the networks from which it connects" }}
{{- end }}

{{- $hasCertificateFile := list .Values.server.extraArgs .Values.server.extraEnv | toJson | regexMatch "--https-cert-file|CARRACK_HTTPS_CERT_FILE" }}
{{- if and $injector.agentNamespaces $hasCertificateFile (not $injector.caBundle) }}
{{- fail "the server CA cannot verify --https-cert-file; set injector.caBundle to that certificate's CA" }}
{{- end }}

{{- if $injector.hasOwnCA }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "carrack.metadata" (list . "-injector-ca") | nindent 2 }}
data:
  server-ca.pem: {{ toJson $injector.caBundle }}
{{- end }}

{{- if $injector.webhook }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ quote $injector.name }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
webhooks:
# The leader finds this entry by its name.
- name: inject.carrack.internal
  admissionReviewVersions: [v1]
  failurePolicy: Fail
  sideEffects: None
  clientConfig:
    service:
      name: {{ include "carrack.name" . }}
      namespace: {{ quote .Release.Namespace }}
      port: 8501
      path: /v1/carrack/inject
    {{- with $injector.caBundle }}
    caBundle: {{ b64enc . }}
    {{- end }}
  rules:
  - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods], scope: Namespaced}
  namespaceSelector:
    matchExpressions:
    - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson $injector.namespaces }}}
  # The API server admits other pods without a call, even during an outage. An invalid value matches, and is refused.
  matchConditions:
  - name: requests-injection
    expression: >-
      has(object.metadata.annotations) &&
      'consul.hashicorp.com/connect-inject' in object.metadata.annotations &&
      !(object.metadata.annotations['consul.hashicorp.com/connect-inject'] in ['0', 'f', 'F', 'false', 'False', 'FALSE']) &&
      object.metadata.annotations[?'consul.hashicorp.com/connect-inject-status'].orValue('').trim() == ''
{{- end }}

{{- if $injector.publishesCA }}
---
# RBAC cannot limit a patch to one field. Without this policy, a compromised server could mutate every pod.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ quote $injector.name }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [admissionregistration.k8s.io]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [mutatingwebhookconfigurations]
      resourceNames: [{{ quote $injector.name }}]
  matchConditions:
  - name: sent-by-a-server
    expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ include "carrack.name" . }}-server'
  variables:
  # Each part lists only its exempt fields, so the policy also covers fields that Kubernetes adds later.
  - name: parts
    expression: >-
      [{'old': dyn(oldObject.metadata), 'new': dyn(object.metadata), 'exempt': dyn(['generation', 'managedFields'])},
      {'old': dyn(oldObject.webhooks[0]), 'new': dyn(object.webhooks[0]), 'exempt': dyn(['clientConfig'])},
      {'old': dyn(oldObject.webhooks[0].clientConfig), 'new': dyn(object.webhooks[0].clientConfig), 'exempt': dyn(['caBundle'])}]
  validations:
  - message: carrack's servers may change only the caBundle
    expression: >-
      has(object.webhooks) && size(object.webhooks) == 1 && size(oldObject.webhooks) == 1 &&
      variables.parts.all(part,
      part.old.all(field, field in part.exempt || field in part.new) &&
      part.new.all(field, field in part.exempt || (field in part.old && part.new[field] == part.old[field])))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ quote $injector.name }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
spec:
  policyName: {{ quote $injector.name }}
  validationActions: [Deny]
{{- end }}
{{- end }}
