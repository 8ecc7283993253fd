{{- if include "carrack.enabled" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
spec:
  clusterIP: None
  # The servers must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "carrack.serverSelector" . | nindent 4 }}
  ports:
  - {name: raft, port: 8300}
  - {name: wan, port: 8302}
  - {name: https, port: 8501}
  - {name: grpc, port: 8503}
  - {name: metrics, port: 9102}
  {{- range $name, $port := include "carrack.listeners" . | fromJson }}
  - {name: {{ $name }}, port: {{ $port }}}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "carrack.metadata" (list . "") | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "carrack.serverSelector" . | nindent 4 }}
  ports:
  - {name: https, port: 8501}
  - {name: grpc, port: 8503}
  {{- range $name, $port := include "carrack.listeners" . | fromJson }}
  - {name: {{ $name }}, port: {{ $port }}}
  {{- end }}
{{- end }}
