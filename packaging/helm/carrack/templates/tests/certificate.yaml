{{- if .Values.auth.defaultBindingRule }}
# `helm test` runs this pod. It logs in with its service account and requests a certificate, as any workload can.
apiVersion: v1
kind: Pod
metadata:
  {{- include "carrack.metadata" (list . "-test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  automountServiceAccountToken: true
  imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
  securityContext:
    {{- include "carrack.nonRoot" . | nindent 4 }}
  initContainers:
  - name: login
    {{- include "carrack.container" . | nindent 4 }}
    args: [login, --method=kubernetes, --token-sink-file=/run/carrack/token]
    env: &environment
    - {name: CARRACK_HTTP_ADDR, value: {{ include "carrack.url" . | quote }}}
    - {name: CARRACK_CACERT, value: /etc/carrack/server-ca/server-ca.pem}
    - {name: CONSUL_HTTP_TOKEN_FILE, value: /run/carrack/token}
    volumeMounts: &mounts
    - {name: identity, mountPath: /run/carrack}
    - {name: server-ca, mountPath: /etc/carrack/server-ca, readOnly: true}
  containers:
  - name: certificate
    {{- include "carrack.container" . | nindent 4 }}
    args: [leaf, get, default.{{ .Release.Namespace }}, --out=/run/carrack]
    env: *environment
    volumeMounts: *mounts
  volumes:
  - name: identity
    emptyDir: {medium: Memory}
  - name: server-ca
    configMap: {name: carrack-server-ca}
{{- end }}
