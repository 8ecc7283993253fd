{{- if include "carrack.enabled" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "carrack.metadata" (list . "-initial") | nindent 2 }}
data:
  {{- /*
  A namespace contains no dot, so no two service accounts get the same name. A service identity also covers the name
  with the suffix -sidecar-proxy, so a namespace with that suffix could be impersonated and gets no identity.
  The rule for agents always exists, so that agents can be enabled later.
  */}}
  auth.json: |
    {
      "AuthMethods": [{
        "Name": "kubernetes",
        "Type": "kubernetes",
        "Config": {
          {{- with .Values.auth.signerName }}
          "SignerName": {{ toJson . }},
          {{- end }}
          {{- if and .Values.agent.enabled .Values.agent.identifyPods }}
          "NodeAgentAccounts": ["{{ .Release.Namespace }}/{{ include "carrack.name" . }}-agent"],
          {{- end }}
          "PublishServerCATo": {{ prepend .Values.auth.publishServerCATo .Release.Namespace | uniq | toJson }}
        }
      }],
      "BindingRules": [
        {{- if .Values.auth.defaultBindingRule }}
        {
          "AuthMethod": "kubernetes",
          "Description": "Each service account is the service ACCOUNT.NAMESPACE",
          "Selector": "serviceaccount.namespace not matches \"-sidecar-proxy$\"",
          "BindType": "service",
          "BindName": "${serviceaccount.name}.${serviceaccount.namespace}"
        },
        {{- end }}
        {
          "AuthMethod": "kubernetes",
          "Description": "Each agent of the DaemonSet has the name of its node",
          "Selector": "serviceaccount.namespace == \"{{ .Release.Namespace }}\" and serviceaccount.name == \"{{ include "carrack.name" . }}-agent\"",
          "BindType": "node",
          "BindName": "${pod.node}"
        }
        {{- if (.Values.gateway | default dict).register }},
        {
          "AuthMethod": "kubernetes",
          "Description": "The gateways register as mesh-gateway",
          "Selector": {{ include "carrack.gatewayAccountSelector" . | toJson }},
          "BindType": "service",
          "BindName": "mesh-gateway"
        }
        {{- end }}
      ]
    }
{{- end }}
