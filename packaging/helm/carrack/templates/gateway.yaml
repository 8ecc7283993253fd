{{- if and (include "carrack.enabled" .) (.Values.gateway | default dict).enabled }}
{{- $gateway := .Values.gateway }}
{{- $service := $gateway.service | default dict }}
{{- $selector := set (include "carrack.selector" . | fromYaml) "app.kubernetes.io/component" "gateway" }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "carrack.metadata" (list . "-gateway") | nindent 2 }}
data:
  routes.toml: |
    [routes]
    {{- range $name, $addresses := $gateway.routes }}
    {{ toJson $name }} = {{ toJson $addresses }}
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
      containers:
      - name: gateway
        {{- include "carrack.container" . | nindent 8 }}
        args:
        - gateway
        - "--listen={{ include "carrack.anyAddress" . }}:8443"
        - "--listen-metrics={{ include "carrack.anyAddress" . }}:9104"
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
      volumes:
      - name: routes
        configMap: {name: {{ include "carrack.name" . }}-gateway}
{{- end }}
