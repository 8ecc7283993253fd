apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "carrack.serverSelector" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "carrack.serverSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
  - ports: [{port: 8300}, {port: 8503}]
    from:
    - podSelector:
        matchLabels:
          {{- include "carrack.serverSelector" . | nindent 10 }}
  # The agents and the test pod of this release.
  - ports: [{port: 8501}, {port: 8503}]
    from:
    - podSelector:
        matchLabels:
          {{- include "carrack.selector" . | nindent 10 }}
  {{- range $group, $ports := dict "clients" (list 8501 8503) "datacenters" (list 8302) "monitoring" (list 9102) }}
  - ports:
    {{- range $ports }}
    - port: {{ . }}
    {{- end }}
    {{- with get $.Values.networkPolicy $group }}
    from: {{ toJson . }}
    {{- end }}
  {{- end }}
{{- end }}
