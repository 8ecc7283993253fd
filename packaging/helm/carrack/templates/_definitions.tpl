{{- /* After `helm upgrade --reuse-values`, values that an older chart lacked are unset, so each needs a default here. */}}

{{- define "carrack.enabled" -}}
{{ if or .Values.enabled (not (hasKey .Values "enabled")) }}true{{ end }}
{{- end }}

{{- /* Short enough for the 52 characters of a StatefulSet's name. */}}
{{- define "carrack.name" -}}
{{ ternary .Release.Name (printf "%s-carrack" .Release.Name) (contains "carrack" .Release.Name) | trunc 45 | trimSuffix "-" }}
{{- end }}

{{- define "carrack.selector" -}}
app.kubernetes.io/name: carrack
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "carrack.labels" -}}
{{ include "carrack.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* The metadata of an object. The argument is a list of the root context and a suffix for the name. */}}
{{- define "carrack.metadata" -}}
{{- $root := first . -}}
name: {{ include "carrack.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "carrack.labels" $root | nindent 2 }}
{{- end }}

{{- define "carrack.monitoringMetadata" -}}
{{ include "carrack.metadata" (list . "") }}
{{- range $name, $value := .Values.monitoring.labels }}
  {{ $name | quote }}: {{ $value | quote }}
{{- end }}
{{- end }}

{{- define "carrack.serverSelector" -}}
{{ include "carrack.selector" . }}
app.kubernetes.io/component: server
{{- end }}

{{- define "carrack.secretName" -}}
{{ .Values.existingSecret | default (printf "%s-secrets" (include "carrack.name" .)) }}
{{- end }}

{{- /* The name that resolves to all servers. */}}
{{- define "carrack.servers" -}}
{{ include "carrack.name" . }}-server.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "carrack.url" -}}
https://{{ include "carrack.name" . }}.{{ .Release.Namespace }}.svc:8501
{{- end }}

{{- define "carrack.image" -}}
{{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}

{{- /* The fields that all containers share. */}}
{{- define "carrack.container" -}}
image: {{ include "carrack.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
# Only the user 65532 can enter the image's working directory.
workingDir: /
{{- with .Values.containerSecurityContext }}
securityContext: {{ toJson . }}
{{- else }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "carrack.podSecurityContext" -}}
{{- with .Values.podSecurityContext -}}
{{ toYaml . }}
{{- else -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- end }}

{{- define "carrack.anyAddress" -}}
{{ ternary "[::]" "0.0.0.0" (eq (.Values.ipFamily | default "") "IPv6") }}
{{- end }}

{{- /* A JSON object with the port of each enabled listener. */}}
{{- define "carrack.listeners" -}}
{{- $ports := dict }}
{{- range $name, $port := dict "istio" 15012 "linkerd" 8080 "bundle" 8443 }}
{{- with get ($.Values.listeners | default dict) $name }}
{{- if .enabled }}{{ $_ := set $ports $name (.port | default $port | toString) }}{{ end }}
{{- end }}
{{- end }}
{{- toJson $ports }}
{{- end }}

{{- /* The labels of a pod. The argument is a list of the root context and the component, such as `server`. */}}
{{- define "carrack.podLabels" -}}
{{- $selector := set (include "carrack.selector" (first .) | fromYaml) "app.kubernetes.io/component" (last .) }}
{{- merge $selector ((get (first .).Values (last .)).podLabels | default dict) | toJson }}
{{- end }}

{{- /* The argument is the path of the readiness probe. */}}
{{- define "carrack.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 2
  failureThreshold: 60
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: {{ quote . }}, port: metrics}
  periodSeconds: 5
  timeoutSeconds: 5
{{- end }}

{{- /* The scheduling fields of a pod. The argument is the values of a component, such as .Values.server. */}}
{{- define "carrack.scheduling" -}}
priorityClassName: {{ .priorityClassName | quote }}
nodeSelector: {{ toJson .nodeSelector }}
tolerations: {{ toJson .tolerations }}
{{- end }}

{{- /* The environment and the flags that identify a server, both when it runs and when it is recovered. */}}
{{- define "carrack.podVariables" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- end }}

{{- define "carrack.identityArgs" -}}
- --data-dir=/var/lib/carrack/data
- --datacenter={{ .Values.datacenter }}
- --node-name=$(POD_NAME)
- --advertise-address=$(POD_NAME).{{ include "carrack.servers" . }}
- --server-address={{ include "carrack.servers" . }}
{{- with .Values.federation.advertiseWan }}
- {{ printf "--advertise-wan=%s" . | quote }}
{{- end }}
{{- with .Values.keyEncryption }}
{{- with .wrappingKey | default (ternary "" "file:/etc/carrack/key-encryption/wrapping-key" (empty .secret)) }}
- {{ printf "--wrapping-key=%s" . | quote }}
{{- end }}
{{- with .previousWrappingKey }}
- {{ printf "--previous-wrapping-key=%s" . | quote }}
{{- end }}
{{- end }}
{{- end }}

{{- define "carrack.claimSpec" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size | quote }}}}
{{- with .className }}
storageClassName: {{ . | quote }}
{{- end }}
{{- end }}
