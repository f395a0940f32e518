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
      {{- if hasKey (.Values.auth.users | default dict) "monitor" }}
      # This login adds the metrics of single queues.
      basicAuth:
        username: {name: {{ include "ironkv.fullname" . }}-scraper, key: username}
        password: {name: {{ include "ironkv.secret" . }}, key: password-monitor}
      {{- end }}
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
{{- if hasKey (.Values.auth.users | default dict) "monitor" }}
---
# A ServiceMonitor takes even the user's name from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ironkv.fullname" . }}-scraper
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ironkv.labels" . | nindent 4 }}
stringData: {username: monitor}
{{- end }}
{{- end }}
