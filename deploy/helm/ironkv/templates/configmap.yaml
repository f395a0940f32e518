{{- define "ironkv.configMap" -}}
{{- $name := include "ironkv.shardName" . -}}
{{- /* --reuse-values of an older release has no `founders`. */ -}}
{{- $founders := int (.Values.founders | default 3) -}}
{{- $replicas := int .Values.replicas -}}
{{- if gt $founders $replicas -}}
{{- fail (printf "replicas (%d) is less than founders (%d): the nodes could lose their majority. For a new cluster of %d, set founders to %d, too" $replicas $founders $replicas $replicas) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
data:
  {{- range $number := until $replicas }}
  {{- $sections := include "ironkv.sections" $ | fromJson }}
  {{- /* A single founder with an empty volume would begin another cluster, so it joins as soon as there are others. */}}
  {{- $joins := or (ge $number $founders) (and (eq $founders 1) (gt $replicas 1)) }}
  {{- if $joins }}
  {{- $_ := set $sections.cluster "join" (printf "%s.%s.svc:6379" $name $.Release.Namespace) }}
  {{- end }}
  {{- /* Only a start with an empty volume needs this, so it restarts no pod. */}}
  {{- if ne (include "ironkv.shards" $) "1" }}
  {{- $_ := set $sections.cluster "sharded" true }}
  {{- end }}
  {{- /* The first pod of each shard leads, and these pods are spread over the machines. */}}
  {{- if and (eq $number 0) (ne (include "ironkv.shards" $) "1") }}
  {{- $raft := $sections.raft | default dict }}
  {{- $_ := set $sections "raft" (set $raft "priority" (add1 $raft.priority)) }}
  {{- end }}
  {{ $name }}-{{ $number }}.toml: |
    # Settings of pod {{ $name }}-{{ $number }}, which gets its name from IRONKV_NODE_ID.
    {{- range $section, $settings := $sections }}
    {{- if $settings }}

    [{{ $section }}]
    {{- range $key, $value := $settings }}
    {{ $key }} = {{ include "ironkv.toml" $value }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- range $each := ternary (list $number) (until $founders) $joins }}

    [[cluster.nodes]]
    id = "{{ $name }}-{{ $each }}"
    host = "{{ $name }}-{{ $each }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379
    {{- end }}
  {{- end }}
{{- end -}}
{{ include "ironkv.forEachShard" (list . "ironkv.configMap") }}
