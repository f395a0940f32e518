{{- if and .Values.tls.enabled .Values.tls.certManager.enabled }}
{{- $name := include "ironkv.fullname" . -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  secretName: {{ include "ironkv.tlsSecret" . }}
  usages: [server auth, client auth]
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - "*.{{ $name }}-nodes.{{ .Release.Namespace }}.svc"
    {{- range include "ironkv.furtherShards" . | fromJsonArray }}
    - {{ . }}.{{ $.Release.Namespace }}.svc
    - "*.{{ . }}-nodes.{{ $.Release.Namespace }}.svc"
    {{- end }}
    {{- if (.Values.proxy).enabled }}
    - {{ $name }}-proxy
    - {{ $name }}-proxy.{{ .Release.Namespace }}.svc
    {{- end }}
  issuerRef: {{- toYaml (required "tls.certManager.issuerRef must name the issuer of the certificates" .Values.tls.certManager.issuerRef) | nindent 4 }}
{{- end }}
