{{- if include "carrack.enabled" . -}}
{{- if eq (empty .Values.recovery.recipients) (not .Values.recovery.disabled) }}
{{- fail "set either recovery.recipients to public keys from `age-keygen`, or recovery.disabled=true to accept that the root key is lost if all disks are" }}
{{- end }}
{{- $restore := .Values.restore }}
{{- if and $restore.enabled (not (and $restore.recoveryKeySecret (or $restore.volume .Values.backup.enabled))) }}
{{- fail "restore.enabled needs restore.recoveryKeySecret, and either restore.volume or backup.enabled" }}
{{- end }}
{{- $name := include "carrack.name" . }}
{{- $keySecret := (.Values.keyEncryption | default dict).secret }}
{{- $replicas := ternary 1 (int .Values.server.replicas) $restore.enabled }}
{{- /* A removed server is not ready, so scaling down is allowed after `carrack members remove`. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-server" $name) }}
{{- $ready := dig "status" "readyReplicas" 0 $live | int }}
{{- if and $restore.enabled $ready (not (contains "\"restore\"" (dig "spec" "template" "spec" "initContainers" list $live | toJson))) }}
{{- fail "restore.enabled would stop a running datacenter. To undo a change, use `carrack snapshot restore`. To recover from lost volumes, first delete the StatefulSet and its data volumes (docs/guides/kubernetes.md)" }}
{{- end }}
{{- if le (mul $replicas 2) $ready }}
{{- fail (printf "server.replicas=%d would break the quorum of the %d ready servers. First run `carrack members remove` for the pods with the highest numbers, and wait until they are unready" $replicas $ready) }}
{{- end }}
{{- $listeners := include "carrack.listeners" . | fromJson }}
{{- $any := include "carrack.anyAddress" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $httpsNames := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- $injector := include "carrack.injector" . | fromJson }}
{{- $annotations := .Values.server.podAnnotations }}
{{- if $injector.hasOwnCA }}
{{- /* A server reads the file only when it starts. */}}
{{- $annotations = merge (dict "checksum/injector-ca" (sha256sum $injector.caBundle)) ($annotations | default dict) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "carrack.metadata" (list . "-server") | nindent 2 }}
spec:
  serviceName: {{ $name }}-server
  replicas: {{ $replicas }}
  # No server becomes ready before the others have started.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "carrack.serverSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ include "carrack.podLabels" (list . "server") }}
      annotations: {{ toJson $annotations }}
    spec:
      serviceAccountName: {{ $name }}-server
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      securityContext:
        {{- include "carrack.podSecurityContext" . | nindent 8 }}
      {{- include "carrack.scheduling" .Values.server | nindent 6 }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "carrack.serverSelector" . | fromYaml)) }}
      {{- with .Values.server.topologySpreadConstraints }}
      topologySpreadConstraints:
      {{- range . }}
      - {{ ternary . (merge (pick $term "labelSelector") .) (hasKey . "labelSelector") | toJson }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.server.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      {{- if $restore.enabled }}
      initContainers:
      - name: restore
        {{- include "carrack.container" . | nindent 8 }}
        args:
        - snapshot
        - recover
        - {{ printf "/var/backups/carrack/%s" ($restore.file | default (printf "%s-server-0" $name)) | quote }}
        # The pod can be recreated after the recovery, when the directory has newer backups.
        - --once
        - --recovery-key=/etc/carrack/recovery/recovery.key
        {{- include "carrack.identityArgs" . | nindent 8 }}
        env:
        {{- include "carrack.podVariables" . | nindent 8 }}
        resources: {{ toJson .Values.server.resources }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/carrack}
        - {name: {{ ternary "backups" "restore" (empty $restore.volume) }}, mountPath: /var/backups/carrack, readOnly: true}
        - {name: recovery, mountPath: /etc/carrack/recovery, readOnly: true}
        {{- if $keySecret }}
        - {name: key-encryption, mountPath: /etc/carrack/key-encryption, readOnly: true}
        {{- end }}
      {{- end }}
      containers:
      - name: server
        {{- include "carrack.container" . | nindent 8 }}
        args:
        - server
        {{- include "carrack.identityArgs" . | nindent 8 }}
        - --bootstrap-expect={{ .Values.server.replicas }}
        - --join-secret-file=/etc/carrack/secrets/join-secret
        # The published server CA shows that this datacenter has existed, even if all its disks are lost.
        - --bootstrap-marker-file=/etc/carrack/server-ca/server-ca.pem
        - --initial-auth-file=/etc/carrack/initial/auth.json
        - "--listen-metrics={{ $any }}:9102"
        {{- if ne $any "0.0.0.0" }}
        - "--listen-address=::"
        {{- end }}
        {{- range $listener, $port := $listeners }}
        - "--listen-{{ $listener }}={{ $any }}:{{ $port }}"
        {{- end }}
        - {{ printf "--https-name=%s" (concat $httpsNames .Values.server.httpsNames | join ",") | quote }}
        {{- with .Values.recovery.recipients }}
        - --recovery-recipient={{ join "," . }}
        {{- else }}
        - --without-recovery
        {{- end }}
        {{- with .Values.trustDomain }}
        - --trust-domain={{ . }}
        {{- end }}
        {{- if .Values.federation.tokenSecret }}
        - --join-primary=@/etc/carrack/federation/token
        {{- else }}
        - --initial-management-token-file=/etc/carrack/secrets/management-token
        {{- end }}
        {{- if .Values.backup.enabled }}
        - --backup-directory=/var/backups/carrack/$(POD_NAME)
        - --backup-interval={{ .Values.backup.interval }}
        - --backup-retain={{ .Values.backup.retain }}
        {{- end }}
        {{- with include "carrack.injectorArgs" . | trim }}
        {{- nindent 8 . }}
        {{- end }}
        {{- range .Values.server.extraArgs }}
        - {{ quote . }}
        {{- end }}
        env:
        {{- include "carrack.podVariables" . | nindent 8 }}
        {{- if not .Values.federation.tokenSecret }}
        # For `kubectl exec ... carrack status`.
        - {name: CARRACK_TOKEN, value: "@/etc/carrack/secrets/management-token"}
        {{- end }}
        {{- range .Values.server.extraEnv }}
        - {{ toJson . }}
        {{- end }}
        ports:
        - {name: raft, containerPort: 8300}
        - {name: wan, containerPort: 8302}
        - {name: https, containerPort: 8501}
        - {name: grpc, containerPort: 8503}
        - {name: metrics, containerPort: 9102}
        {{- range $listener, $port := $listeners }}
        - {name: {{ $listener }}, containerPort: {{ $port }}}
        {{- end }}
        {{- /* A halted server must stay in the Service, or `carrack ca unhalt` could not connect. */}}
        {{- include "carrack.probes" "/readyz?api" | nindent 8 }}
        resources: {{ toJson .Values.server.resources }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/carrack}
        - {name: secrets, mountPath: /etc/carrack/secrets, readOnly: true}
        - {name: server-ca, mountPath: /etc/carrack/server-ca, readOnly: true}
        - {name: initial, mountPath: /etc/carrack/initial, readOnly: true}
        {{- if $keySecret }}
        - {name: key-encryption, mountPath: /etc/carrack/key-encryption, readOnly: true}
        {{- end }}
        {{- if .Values.federation.tokenSecret }}
        - {name: federation, mountPath: /etc/carrack/federation, readOnly: true}
        {{- end }}
        {{- if .Values.backup.enabled }}
        - {name: backups, mountPath: /var/backups/carrack}
        {{- end }}
        {{- if $injector.hasOwnCA }}
        - {name: injector-ca, mountPath: /etc/carrack/injector-ca, readOnly: true}
        {{- end }}
        {{- range .Values.server.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      # The Secrets are optional, so that a server with its data can restart after they are deleted.
      volumes:
      - name: secrets
        secret: {secretName: {{ include "carrack.secretName" . | quote }}, defaultMode: 288, optional: true}
      - name: server-ca
        configMap: {name: carrack-server-ca, optional: true}
      - name: initial
        configMap: {name: {{ $name }}-initial}
      {{- with .Values.federation.tokenSecret }}
      - name: federation
        secret: {secretName: {{ quote . }}, defaultMode: 288, optional: true}
      {{- end }}
      {{- with $keySecret }}
      # A server cannot start without this Secret.
      - name: key-encryption
        secret: {secretName: {{ quote . }}, defaultMode: 288}
      {{- end }}
      {{- if and .Values.backup.enabled .Values.backup.volume }}
      - {{ merge (dict "name" "backups") .Values.backup.volume | toJson }}
      {{- end }}
      {{- if $restore.enabled }}
      - name: recovery
        secret: {secretName: {{ quote $restore.recoveryKeySecret }}, defaultMode: 288}
      {{- with $restore.volume }}
      - {{ merge (dict "name" "restore") . | toJson }}
      {{- end }}
      {{- end }}
      {{- if $injector.hasOwnCA }}
      - name: injector-ca
        configMap: {name: {{ $name }}-injector-ca}
      {{- end }}
      {{- range .Values.server.extraVolumes }}
      - {{ toJson . }}
      {{- end }}
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: data}
    spec:
      {{- include "carrack.claimSpec" .Values.server.storage | nindent 6 }}
  {{- if and .Values.backup.enabled (not .Values.backup.volume) }}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: backups}
    spec:
      {{- include "carrack.claimSpec" .Values.backup.storage | nindent 6 }}
  {{- end }}
{{- end }}
