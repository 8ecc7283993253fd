{{- if include "carrack.enabled" . -}}
{{- $name := printf "%s-server" (include "carrack.name" .) }}
{{- $unique := printf "%s:%s" .Release.Namespace $name }}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" $name "namespace" .Release.Namespace) }}
{{- $injector := include "carrack.injector" . | fromJson }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
  annotations: {{ .Values.server.serviceAccountAnnotations | default dict | toJson }}
---
# The servers verify the tokens of pods that log in, and delete the logins of deleted service accounts.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $unique }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
rules:
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [""], resources: [serviceaccounts], verbs: [get]}
{{- if and .Values.agent.enabled .Values.agent.identifyPods }}
- {apiGroups: [""], resources: [pods], verbs: [get, list]}
{{- end }}
{{- if $injector.publishesCA }}
{{- range $injector.webhooks }}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [{{ quote .name }}], verbs: [patch]}
{{- end }}
{{- end }}
{{- if $injector.enrollByLabel }}
# Any namespace can be labeled. An admission policy limits the ConfigMap to those that are.
- {apiGroups: [""], resources: [namespaces, pods], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services], verbs: [list, watch]}
{{- if not $injector.hasOwnCA }}
- {apiGroups: [""], resources: [configmaps], resourceNames: [carrack-server-ca], verbs: [create, patch]}
{{- end }}
{{- end }}
{{- with .Values.auth.signerName }}
- {apiGroups: [certificates.k8s.io], resources: [podcertificaterequests], verbs: [get, list, watch]}
- {apiGroups: [certificates.k8s.io], resources: [podcertificaterequests/status], verbs: [update]}
- {apiGroups: [certificates.k8s.io], resources: [clustertrustbundles], resourceNames: ["{{ replace "/" ":" . }}:roots"], verbs: [create, patch]}
- {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [{{ quote . }}], verbs: [sign, attest]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $unique }}
  labels:
    {{- include "carrack.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $unique }}}
subjects: {{ toJson $subjects }}
{{- range concat (list .Release.Namespace) .Values.auth.publishServerCATo $injector.namespaces | uniq }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $unique }}
  namespace: {{ quote . }}
  labels:
    {{- include "carrack.labels" $ | nindent 4 }}
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [carrack-server-ca], verbs: [create, patch]}
{{- if has . $injector.agentNamespaces }}
# The leader removes the agents of pods that no longer run. Each server reports whether a pod is ready and selected.
- {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services], verbs: [list, watch]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $unique }}
  namespace: {{ quote . }}
  labels:
    {{- include "carrack.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $unique }}}
subjects: {{ toJson $subjects }}
{{- end }}
{{- end }}
