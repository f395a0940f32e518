{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ironkv.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ironkv.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- if eq (include "ironkv.shards" .) "1" }}
  selector:
    matchLabels:
      {{- include "ironkv.selector" . | nindent 6 }}
      ironkv/scrape: "true"
  {{- else }}
  # All shards are in one job, within which the alerts compare them.
  jobLabel: ironkv/scrape-job
  selector:
    matchLabels: {app.kubernetes.io/instance: {{ .Release.Name }}, ironkv/scrape: "true"}
  {{- end }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        {{- with .Values.tls.caConfigMap }}
        ca: {configMap: {name: {{ . }}, key: ca.crt}}
        {{- else }}
        ca: {secret: {name: {{ include "ironkv.tlsSecret" . }}, key: ca.crt}}
        {{- end }}
        serverName: {{ include "ironkv.fullname" . }}.{{ .Release.Namespace }}.svc
      {{- end }}
{{- end }}
