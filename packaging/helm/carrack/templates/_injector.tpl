{{- /* A JSON object with the injector's values, their defaults, and the facts that several templates derive from them. */}}
{{- define "carrack.injector" -}}
{{- $injector := .Values.injector | default dict | deepCopy }}
{{- $gateway := .Values.gateway | default dict }}

{{- $namespaces := $injector.namespaces | default list | uniq | sortAlpha }}
{{- $_ := set $injector "namespaces" $namespaces }}
{{- $_ := set $injector "webhook" (and (not (empty $namespaces)) (dig "webhook" true $injector)) }}
{{- $_ := set $injector "tokenAudience" (dig "tokenAudience" "carrack" $injector) }}
{{- $_ := set $injector "publishesCA" (and $injector.webhook (empty $injector.caBundle)) }}

{{- /* Registered gateways run a pod agent in the release's namespace, where the webhook must not apply. */}}
{{- if and $gateway.enabled $gateway.register }}
{{- $namespaces = append $namespaces .Release.Namespace }}
{{- end }}
{{- $_ := set $injector "agentNamespaces" $namespaces }}
{{- $_ := set $injector "hasOwnCA" (not (or (empty $namespaces) (empty $injector.caBundle))) }}

{{- /* Helm cannot take over a caBundle that the servers own, so setting injector.caBundle replaces the object. */}}
{{- $suffix := ternary "-own-ca" "" $injector.hasOwnCA }}
{{- $_ := set $injector "name" (printf "%s-injector%s.%s" (include "carrack.name" .) $suffix .Release.Namespace) }}
{{- toJson $injector }}
{{- end }}

{{- /* The servers' flags for pod agents and the webhook. */}}
{{- define "carrack.injectorArgs" -}}
{{- $injector := include "carrack.injector" . | fromJson }}
{{- range $injector.agentNamespaces }}
- --inject-namespace={{ . }}
{{- end }}
{{- if ne $injector.tokenAudience "carrack" }}
- {{ printf "--inject-token-audience=%s" $injector.tokenAudience | quote }}
{{- end }}
{{- if $injector.hasOwnCA }}
- --inject-ca-file=/etc/carrack/injector-ca/server-ca.pem
{{- end }}
{{- if $injector.publishesCA }}
- --inject-webhook={{ $injector.name }}
{{- end }}
{{- if $injector.webhook }}
- {{ printf "--inject-image=%s" (include "carrack.image" .) | quote }}
- --inject-image-pull-policy={{ .Values.image.pullPolicy }}
- --inject-server-url={{ include "carrack.url" . }}
{{- with $injector.serviceName }}
- {{ printf "--inject-service-name=%s" . | quote }}
{{- end }}
{{- range $bound, $quantities := $injector.resources }}
{{- range $resource, $quantity := $quantities }}
{{- /* Unlike toString, toJson prints a large number without an exponent. */}}
- --inject-{{ $resource }}-{{ trimSuffix "s" $bound }}={{ toJson $quantity | trimAll "\"" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The selector of the binding rule for registered gateways. */}}
{{- define "carrack.gatewayAccountSelector" -}}
serviceaccount.namespace == "{{ .Release.Namespace }}" and serviceaccount.name == "{{ include "carrack.name" . }}-gateway"
{{- end }}
