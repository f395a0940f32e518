{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ironkv.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  {{- $nodes := include "ironkv.allNodes" . }}
  {{- if eq (include "ironkv.shards" .) "1" }}
  {{- $nodes = print "matchLabels:" (include "ironkv.selector" . | nindent 2) }}
  {{- end }}
  podSelector: {{- $nodes | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: redis}, {port: http}]
    - ports: [{port: cluster}]
      from:
        - podSelector: {{- $nodes | nindent 12 }}
{{- end }}
