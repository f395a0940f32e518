{{- $shards := include "ironkv.shards" . | int -}}
{{- $name := include "ironkv.fullname" . | trunc 42 | trimSuffix "-" -}}
{{- $sections := include "ironkv.sections" . | fromJson -}}
{{- if gt $shards 1 }}
{{- if ne $sections.server.on_follower_write "redirect" }}
{{- fail "shards need the proxy or clients of Redis Cluster: change your applications to one of these, and set onFollowerWrite=redirect (ironkv/modules/shards/README.md)" }}
{{- end }}
{{- end }}
{{- if and (gt $shards 1) (not .Values.restore.from) }}
{{- $pod := include "ironkv.scriptPod" (list . (include "ironkv.addShards" .) (include "ironkv.clientSecret" (list . "password"))) }}
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a job cannot change, so another pod needs another name.
  name: {{ $name }}-add-shards-{{ sha256sum $pod | trunc 6 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ironkv.labels" . | nindent 4 }}
    ironkv/job: add-shards
spec:
  backoffLimit: 10
  template: {{- $pod | nindent 4 }}
{{- end }}

{{- /* Only the cluster knows whether a shard has slots, so a job asks it before Helm changes anything. */}}
{{- $next := include "ironkv.shardName" (dict "Values" .Values "Release" .Release "Chart" .Chart "shard" (add1 $shards)) }}
{{- $deleted := list }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $next }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (gt (int (get $labels "ironkv/shard")) $shards) }}
{{- $deleted = append $deleted (index .metadata.annotations "ironkv/cluster-name") }}
{{- end }}
{{- end }}
{{- end }}
{{- if $deleted }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (eq (get $labels "ironkv/job") "add-shards") (not (dig "status" "conditions" list .)) }}
{{- fail (printf "the job that adds shards still runs, and could give slots to a shard that this upgrade deletes: wait for it, or run `kubectl -n %s delete job %s --cascade=foreground`" .metadata.namespace .metadata.name) }}
{{- end }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-shards
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  {{- $password := printf "{name: %s, key: password}" (include "ironkv.secret" .) }}
  template: {{- include "ironkv.scriptPod" (list . (include "ironkv.checkShards" $deleted) $password) | nindent 4 }}
{{- end }}
