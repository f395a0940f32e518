{{- if not .Values.auth.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ironkv.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
type: Opaque
data: {{- include "ironkv.secretData" . | fromJson | toYaml | nindent 2 }}
{{- end }}
