{{- if and (include "carrack.enabled" .) (.Values.gateway | default dict).enabled }}
{{- $gateway := .Values.gateway }}
{{- $service := $gateway.service | default dict }}
{{- $selector := set (include "carrack.selector" . | fromYaml) "app.kubernetes.io/component" "gateway" }}
{{- $injector := include "carrack.injector" . | fromJson }}
{{- if $gateway.register }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "carrack.metadata" (list . "-gateway") | nindent 2 }}
---
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "carrack.metadata" (list . "-gateway") | nindent 2 }}
data:
  routes.toml: |
    [routes]
    {{- range $name, $destination := $gateway.routes }}
    {{- if not (kindIs "map" $destination) }}
    {{ toJson $name }} = {{ toJson $destination }}
    {{- else if $gateway.register }}
    {{ toJson $name }} = { catalog = {{ toJson $destination.catalog }} }
    {{- else }}
    {{- fail (printf "the catalog route %s needs an agent; set gateway.register=true" $name) }}
    {{- end }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "carrack.metadata" (list . "-gateway") | nindent 2 }}
  annotations: {{ $service.annotations | default dict | toJson }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector: {{ toJson $selector }}
  ports:
  - {name: tls, port: {{ $service.port | default 8443 }}, targetPort: tls}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "carrack.metadata" (list . "-gateway") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ toJson $selector }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "carrack.metadata" (list . "-gateway") | nindent 2 }}
spec:
  replicas: {{ $gateway.replicas | default 2 }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ include "carrack.podLabels" (list . "gateway") }}
      annotations: {{ $gateway.podAnnotations | default dict | toJson }}
    spec:
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      securityContext:
        {{- include "carrack.podSecurityContext" . | nindent 8 }}
      {{- include "carrack.scheduling" $gateway | nindent 6 }}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {{ toJson $selector }}
      {{- if $gateway.register }}
      serviceAccountName: {{ include "carrack.name" . }}-gateway
      initContainers:
      - name: carrack-agent
        {{- include "carrack.container" . | nindent 8 }}
        restartPolicy: Always
        args:
        - agent
        - --sidecar
        - --login=kubernetes
        - --bearer-token-file=/var/run/secrets/carrack/token
        - --http-addr={{ include "carrack.url" . }}
        - --cacert=/etc/carrack/server-ca/server-ca.pem
        - --server-address={{ include "carrack.servers" . }}
        - --data-dir=/var/lib/carrack-agent/data
        - --advertise-address=$(POD_IP)
        - "--listen-metrics={{ include "carrack.anyAddress" . }}:20201"
        env:
        {{- include "carrack.podVariables" . | nindent 8 }}
        # The agent retries its login for 5 minutes.
        startupProbe:
          httpGet: {path: /readyz, port: 20201}
          periodSeconds: 1
          failureThreshold: 330
        resources: {{ toJson .Values.agent.resources }}
        volumeMounts:
        - {name: token, mountPath: /var/run/secrets/carrack, readOnly: true}
        - {name: server-ca, mountPath: /etc/carrack/server-ca, readOnly: true}
        - {name: data, mountPath: /var/lib/carrack-agent}
        - {name: socket, mountPath: /run/carrack}
      {{- end }}
      containers:
      - name: gateway
        {{- include "carrack.container" . | nindent 8 }}
        args:
        - gateway
        - "--listen={{ include "carrack.anyAddress" . }}:8443"
        - "--listen-metrics={{ include "carrack.anyAddress" . }}:9104"
        {{- if $gateway.register }}
        - --socket=/run/carrack/agent.sock
        - --register
        - --register-address=$(POD_IP)
        env:
        {{- include "carrack.podVariables" . | nindent 8 }}
        {{- end }}
        ports:
        - {name: tls, containerPort: 8443}
        - {name: metrics, containerPort: 9104}
        {{- include "carrack.probes" "/readyz" | nindent 8 }}
        # The gateway accepts connections until the Service has stopped sending them.
        lifecycle:
          preStop: {sleep: {seconds: 5}}
        resources: {{ toJson $gateway.resources }}
        volumeMounts:
        - {name: routes, mountPath: /etc/carrack-gateway, readOnly: true}
        {{- if $gateway.register }}
        - {name: socket, mountPath: /run/carrack, readOnly: true}
        {{- end }}
      volumes:
      - name: routes
        configMap: {name: {{ include "carrack.name" . }}-gateway}
      {{- if $gateway.register }}
      - name: token
        projected:
          sources:
          - serviceAccountToken:
              path: token
              {{- with $injector.tokenAudience }}
              audience: {{ quote . }}
              expirationSeconds: 600
              {{- end }}
      - name: server-ca
        configMap: {name: {{ ternary (printf "%s-injector-ca" (include "carrack.name" .)) "carrack-server-ca" $injector.hasOwnCA }}}
      - name: data
        emptyDir: {}
      - name: socket
        emptyDir: {}
      {{- end }}
{{- end }}
