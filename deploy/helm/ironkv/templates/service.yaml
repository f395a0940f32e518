{{- define "ironkv.services" -}}
{{- $name := include "ironkv.shardName" . -}}
{{- /*
Clients get only the service of the first shard, and learn the others from it. Before a further shard is added, it would
accept keys of any slot. Its service is for that addition, and for nodes that join it.
*/ -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  {{- with and (eq .shard 1) .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ ternary .Values.service.type "ClusterIP" (eq .shard 1) }}
  selector: {{- include "ironkv.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Names of the nodes, including nodes that are not ready: nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ironkv.labels" . | nindent 4 }}
    ironkv/scrape: "true"
    {{- if gt .shard 1 }}
    ironkv/scrape-job: {{ include "ironkv.fullname" . }}-nodes
    {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "ironkv.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: cluster, port: 6380, targetPort: cluster}
    - {name: http, port: 8379, targetPort: http}
{{- end -}}
{{ include "ironkv.forEachShard" (list . "ironkv.services") }}
