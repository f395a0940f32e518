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
    {{- $namespace := .Release.Namespace }}
    {{- $qualified := list }}
    {{- range uniq (list $name (include "ironkv.clientService" .)) }}
    - {{ . }}
    - {{ . }}.{{ $namespace }}
    {{- $qualified = append $qualified . }}
    {{- end }}
    {{- range prepend (include "ironkv.furtherShards" . | fromJsonArray) $name }}
    {{- $qualified = concat $qualified (list . (printf "*.%s-nodes" .)) }}
    {{- end }}
    {{- range uniq $qualified }}
    - "{{ . }}.{{ $namespace }}.svc"
    - "{{ . }}.{{ $namespace }}.svc.{{ $.Values.clusterDomain }}"
    {{- end }}
  issuerRef: {{- toYaml (required "tls.certManager.issuerRef must name the issuer of the certificates" .Values.tls.certManager.issuerRef) | nindent 4 }}
{{- end }}
