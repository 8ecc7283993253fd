{{- /*
As a pre-install hook, the Secret is not part of the release: no upgrade, rollback or uninstallation changes it. The
lookup keeps it when the chart is installed again over existing disks.
*/}}
{{- if and .Release.IsInstall (not .Values.existingSecret) (not (lookup "v1" "Secret" .Release.Namespace (include "carrack.secretName" .))) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "carrack.metadata" (list . "-secrets") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: hook-failed
data:
  join-secret: {{ randAlphaNum 48 | b64enc }}
  {{- if not .Values.federation.tokenSecret }}
  management-token: {{ uuidv4 | b64enc }}
  {{- end }}
{{- end }}
