{{- /* A JSON object with the injector's values, their defaults, and the facts that several templates derive from them. */}}
{{- define "carrack.injector" -}}
{{- $injector := .Values.injector | default dict | deepCopy }}
{{- $gateway := .Values.gateway | default dict }}

{{- $namespaces := $injector.namespaces | default list | uniq | sortAlpha }}
{{- $_ := set $injector "namespaces" $namespaces }}
{{- $byLabel := dig "enrollByLabel" false $injector }}
{{- $_ := set $injector "webhook" (and (or $byLabel (not (empty $namespaces))) (dig "webhook" true $injector)) }}
{{- $_ := set $injector "tokenAudience" (dig "tokenAudience" "carrack" $injector) }}
{{- $_ := set $injector "publishesCA" (and $injector.webhook (empty $injector.caBundle)) }}

{{- /* Registered gateways run a pod agent in the release's namespace, where the webhook must not apply. */}}
{{- if and $gateway.enabled $gateway.register }}
{{- $namespaces = append $namespaces .Release.Namespace }}
{{- end }}
{{- $_ := set $injector "agentNamespaces" $namespaces }}
{{- $_ := set $injector "hasOwnCA" (and (or $byLabel (not (empty $namespaces))) (not (empty $injector.caBundle))) }}

{{- /* Helm cannot take over a caBundle that the servers own, so setting injector.caBundle replaces the object. */}}
{{- $suffix := ternary "-own-ca" "" $injector.hasOwnCA }}

{{- /* One webhook cannot select namespaces by either their name or a label. Each object has one entry, so that the servers' write of a caBundle can be checked. */}}
{{- $webhooks := list }}
{{- if and $injector.webhook $injector.namespaces }}
{{- $name := printf "%s-injector%s.%s" (include "carrack.name" .) $suffix .Release.Namespace }}
{{- $listed := dict "key" "kubernetes.io/metadata.name" "operator" "In" "values" $injector.namespaces }}
{{- $webhooks = append $webhooks (dict "name" $name "flag" "--inject-webhook" "selector" (list $listed)) }}
{{- end }}
{{- $labeled := dict "key" "carrack.internal/mesh" "operator" "In" "values" (list "annotated") }}
{{- $others := dict "key" "kubernetes.io/metadata.name" "operator" "NotIn" "values" (concat (list "kube-system" .Release.Namespace) $injector.namespaces | uniq) }}
{{- $hasLabel := dict "key" "carrack.internal/mesh" "operator" "Exists" }}
{{- $_ := set $injector "labelSelector" (list $hasLabel $others) }}
{{- if and $injector.webhook $byLabel }}
{{- $name := printf "%s-injector-labeled%s.%s" (include "carrack.name" .) $suffix .Release.Namespace }}
{{- $webhooks = append $webhooks (dict "name" $name "flag" "--inject-label-webhook" "selector" (list $labeled $others)) }}
{{- end }}

{{- /* The API server calls webhooks in the order of their names, and this one must precede that of a listed namespace. */}}
{{- /* It also selects a misspelled mode, whose pods then do not start. */}}
{{- if and $injector.webhook $injector.podNetworks }}
{{- $name := printf "%s-injector-intercept%s.%s" (include "carrack.name" .) $suffix .Release.Namespace }}
{{- $hasMode := dict "key" "carrack.internal/mesh" "operator" "NotIn" "values" (list "annotated") }}
{{- $unreserved := dict "key" "kubernetes.io/metadata.name" "operator" "NotIn" "values" (list "kube-system" .Release.Namespace | uniq) }}
{{- $webhooks = append $webhooks (dict "name" $name "flag" "--inject-transparent-webhook" "selector" (list $hasLabel $hasMode $unreserved) "isTransparent" true) }}
{{- end }}
{{- $_ := set $injector "webhooks" $webhooks }}
{{- toJson $injector }}
{{- end }}

{{- /* The servers' flags for pod agents and the webhook. */}}
{{- define "carrack.injectorArgs" -}}
{{- $injector := include "carrack.injector" . | fromJson }}
{{- range $injector.agentNamespaces }}
- --inject-namespace={{ . }}
{{- end }}
{{- if $injector.enrollByLabel }}
- --inject-enroll-by-label
{{- end }}
{{- range $injector.podNetworks }}
- {{ printf "--inject-pod-network=%s" . | quote }}
{{- end }}
{{- range $injector.serviceNetworks }}
- {{ printf "--inject-service-network=%s" . | quote }}
{{- end }}
{{- if ne $injector.tokenAudience "carrack" }}
- {{ printf "--inject-token-audience=%s" $injector.tokenAudience | quote }}
{{- end }}
{{- if $injector.hasOwnCA }}
- --inject-ca-file=/etc/carrack/injector-ca/server-ca.pem
{{- end }}
{{- if $injector.publishesCA }}
{{- range $injector.webhooks }}
- {{ .flag }}={{ .name }}
{{- end }}
{{- end }}
{{- if $injector.webhook }}
{{- if and $injector.imageRepository (not $injector.imageTag) (contains "@" (toString .Values.image.tag)) }}
{{- fail "image.tag has a digest, which the sidecars' image does not share; set injector.imageTag" }}
{{- end }}
- {{ printf "--inject-image=%s:%s" ($injector.imageRepository | default .Values.image.repository) ($injector.imageTag | default .Values.image.tag | default .Chart.AppVersion) | quote }}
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
