{{- define "ironkv.disruptionBudget" -}}
# One node at a time, because the loss of two of three nodes would stop the cluster.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ironkv.shardName" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ironkv.selector" . | nindent 6 }}
{{- end -}}
{{ include "ironkv.forEachShard" (list . "ironkv.disruptionBudget") }}
