{{- if not .Values.auth.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ironkv.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  # The volumes outlast `helm uninstall`, and a new installation on them must have the same secrets.
  annotations: {helm.sh/resource-policy: keep}
type: Opaque
data: {{- include "ironkv.secretData" . | fromJson | toYaml | nindent 2 }}
{{- $data := include "ironkv.secretData" . | fromJson }}
{{- $scheme := ternary "rediss" "redis" .Values.tls.enabled }}
{{- $host := printf "%s.%s.svc" (include "ironkv.clientService" .) .Release.Namespace }}
{{- range $user := prepend (keys (.Values.auth.users | default dict) | sortAlpha) "" }}
{{- $suffix := ternary "" (print "-" $user) (empty $user) }}
{{- /* The nodes drop a final line break, as from `--set-file`. */}}
{{- $password := regexReplaceAll "[\r\n]+$" (get $data (print "password" $suffix) | b64dec) "" | urlquery | replace "+" "%20" }}
{{- $url := printf "%s://%s:%s@%s" $scheme ($user | default "default") $password $host }}
---
# For the application, which thus needs no access to the other secrets.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "ironkv.fullname" $ }}-url{{ $suffix }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "ironkv.labels" $ | nindent 4 }}
type: Opaque
data:
  REDIS_URL: {{ print $url ":6379" | b64enc }}
  {{- with and $.Values.proxy.enabled (int $.Values.proxy.failFastPort) }}
  REDIS_FAIL_FAST_URL: {{ print $url ":" . | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
