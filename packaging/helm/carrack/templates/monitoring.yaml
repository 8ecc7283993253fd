{{- if include "carrack.enabled" . -}}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "carrack.monitoringMetadata" . | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "carrack.selector" . | nindent 6 }}
  podMetricsEndpoints:
  - port: metrics
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "carrack.monitoringMetadata" . | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yaml" | replace "runbook_url: docs/" (printf "runbook_url: %s/" (trimSuffix "/" $monitoring.docsUrl)) | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "carrack.metadata" (list . "-dashboard") | nindent 2 }}
    grafana_dashboard: "1"
data:
  carrack.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
{{- end }}
