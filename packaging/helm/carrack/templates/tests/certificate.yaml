{{- if and (include "carrack.enabled" .) .Values.auth.defaultBindingRule }}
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
    {{- include "carrack.podSecurityContext" . | nindent 4 }}
  containers:
  - name: certificate
    {{- include "carrack.container" . | nindent 4 }}
    args: [leaf, get, default.{{ .Release.Namespace }}, --login=kubernetes, --out=/run/carrack]
    env:
    - {name: CARRACK_HTTP_ADDR, value: {{ include "carrack.url" . | quote }}}
    - {name: CARRACK_CACERT, value: /etc/carrack/server-ca/server-ca.pem}
    volumeMounts:
    - {name: identity, mountPath: /run/carrack}
    - {name: server-ca, mountPath: /etc/carrack/server-ca, readOnly: true}
  volumes:
  - name: identity
    emptyDir: {medium: Memory}
  - name: server-ca
    configMap: {name: carrack-server-ca}
{{- end }}
