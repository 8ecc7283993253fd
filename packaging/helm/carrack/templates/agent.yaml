{{- if and (include "carrack.enabled" .) .Values.agent.enabled }}
{{- $socket := .Values.agent.socketDirectory }}
{{- if and .Values.agent.identifyPods (not $socket) }}
{{- fail "agent.identifyPods needs the agent's socket; set agent.socketDirectory" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "carrack.metadata" (list . "-agent") | nindent 2 }}
  annotations: {{ .Values.agent.serviceAccountAnnotations | default dict | toJson }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "carrack.metadata" (list . "-agent") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "carrack.selector" . | nindent 6 }}
      app.kubernetes.io/component: agent
  template:
    metadata:
      labels: {{ include "carrack.podLabels" (list . "agent") }}
      annotations: {{ toJson .Values.agent.podAnnotations }}
    spec:
      serviceAccountName: {{ include "carrack.name" . }}-agent
      {{- if .Values.agent.identifyPods }}
      hostPID: true
      {{- end }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      securityContext:
        {{- if .Values.agent.podSecurityContext }}
        {{- toYaml .Values.agent.podSecurityContext | nindent 8 }}
        {{- else if $socket }}
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: {type: RuntimeDefault}
        {{- else }}
        {{- include "carrack.podSecurityContext" . | nindent 8 }}
        {{- end }}
      {{- include "carrack.scheduling" .Values.agent | nindent 6 }}
      containers:
      - name: agent
        {{- include "carrack.container" . | nindent 8 }}
        args:
        - agent
        - --login=kubernetes
        - --leave-on-stop
        - --http-addr={{ include "carrack.url" . }}
        - --cacert=/etc/carrack/server-ca/server-ca.pem
        - --server-address={{ include "carrack.servers" . }}
        - "--listen-metrics={{ include "carrack.anyAddress" . }}:9103"
        {{- if $socket }}
        - --listen-socket=/run/carrack/agent.sock
        {{- end }}
        {{- if .Values.agent.identifyPods }}
        - --socket-pod-auth-method=kubernetes
        {{- end }}
        {{- range .Values.agent.extraArgs }}
        - {{ quote . }}
        {{- end }}
        ports:
        - {name: metrics, containerPort: 9103}
        {{- include "carrack.probes" "/readyz" | nindent 8 }}
        resources: {{ toJson .Values.agent.resources }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/carrack-agent}
        - {name: server-ca, mountPath: /etc/carrack/server-ca, readOnly: true}
        {{- if $socket }}
        - {name: socket, mountPath: /run/carrack}
        {{- end }}
      volumes:
      - name: data
        emptyDir: {}
      - name: server-ca
        configMap: {name: carrack-server-ca}
      {{- if $socket }}
      - name: socket
        hostPath: {path: {{ quote $socket }}, type: DirectoryOrCreate}
      {{- end }}
{{- end }}
