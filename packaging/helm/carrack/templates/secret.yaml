{{- /*
A Job generates the Secret inside the cluster, and only if it is absent. The Secret is therefore in no manifest and not
part of the release, and no sync, upgrade, rollback or uninstallation changes it.
*/}}
{{- if and (include "carrack.enabled" .) (not .Values.existingSecret) }}
{{- $name := printf "%s-secrets" (include "carrack.name" .) }}
{{- $metadata := include "carrack.metadata" (list . "-secrets") }}
{{- $hook := dict "helm.sh/hook" "pre-install" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {{ toJson $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {{ toJson $hook }}
rules:
# Kubernetes cannot restrict `create` to one name. The Job can neither read nor change a Secret.
- {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
  annotations: {{ toJson $hook }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
{{- $template := include "carrack.secretsPod" . }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A Job's pod is immutable, so `kubectl apply` needs another name for a changed one. */}}
  {{- include "carrack.metadata" (list . (printf "-secrets-%s" (sha256sum $template | trunc 8))) | nindent 2 }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1") $hook | toJson }}
spec:
  ttlSecondsAfterFinished: 3600
  template:
    {{- $template | nindent 4 }}
{{- end }}

{{- define "carrack.secretsPod" -}}
metadata:
  # A service mesh's sidecar would keep the Job from completing.
  labels: {{ merge (dict "sidecar.istio.io/inject" "false") (.Values.server.podLabels | default dict) | toJson }}
  annotations: {linkerd.io/inject: disabled}
spec:
  restartPolicy: OnFailure
  serviceAccountName: {{ include "carrack.name" . }}-secrets
  imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
  securityContext:
    {{- include "carrack.podSecurityContext" . | nindent 4 }}
  {{- include "carrack.scheduling" .Values.server | nindent 2 }}
  containers:
  - name: create-secret
    {{- include "carrack.container" . | nindent 4 }}
    args: [config, create-secret, {{ include "carrack.secretName" . }}{{ if .Values.federation.tokenSecret }}, --secondary{{ end }}]
    resources: {{ toJson .Values.server.resources }}
{{- end }}
