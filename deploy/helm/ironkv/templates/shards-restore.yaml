{{- /*
All shards are restored together, by one job that mounts the volume of each shard's first pod. The StatefulSets have no
pods meanwhile. The upgrade that clears restore.from starts them.
*/ -}}
{{- $shards := include "ironkv.shards" . | int -}}
{{- $job := print (include "ironkv.fullname" .) "-restore" -}}
{{- $restore := .Values.restore -}}
{{- if and (gt $shards 1) $restore.from }}
{{- if ne (int .Values.founders) 1 }}
{{- fail "restore.from restores into a single node of each shard: set founders=1" }}
{{- end }}
{{- $names := prepend (include "ironkv.furtherShards" . | fromJsonArray) (include "ironkv.fullname" .) }}
{{- $cluster := (include "ironkv.sections" . | fromJson).cluster.name }}
{{- range $names }}
{{- if dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" $.Release.Namespace .) }}
{{- fail (printf "%s has pods already: restore.from needs a new release" .) }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ . }}-0
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "ironkv.labels" $ | nindent 4 }}
  # The claim passes to the StatefulSet.
  annotations: {helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Prune=false}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $.Values.persistence.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources: {requests: {storage: {{ $.Values.persistence.size }}}}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "ironkv.jobLabels" (list . "restore") | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "ironkv.archivePod" . | nindent 6 }}
      containers:
        - name: restore
          {{- include "ironkv.archiveContainer" . | nindent 10 }}
          workingDir: /backup
          command:
            - ironkv
            - restore
            - {{ $restore.from | quote }}
            - {{ printf "--cluster=%s" $cluster | quote }}
            - --same-name
            {{- range $index, $name := $names }}
            {{- $node := printf "%s%s/%s-0" $cluster (ternary "" (print "-shard" (add1 $index)) (eq $index 0)) $name }}
            - --into={{ $node }}=/volumes/{{ add1 $index }}
            - --address={{ $node }}={{ $name }}-0.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc:6379:6380
            {{- end }}
            {{- with $restore.at }}
            - --at={{ if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
            {{- end }}
            {{- with $restore.history }}
            - {{ printf "--history=%s" . | quote }}
            {{- end }}
            {{- if $restore.identitySecret }}
            - --identity=/etc/ironkv/age/identity
            {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- range $index, $name := $names }}
            - {name: data{{ add1 $index }}, mountPath: /volumes/{{ add1 $index }}}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            - {name: restore, mountPath: /backup, readOnly: true}
            {{- if $restore.identitySecret }}
            - {name: age, mountPath: /etc/ironkv/age, readOnly: true}
            {{- end }}
      volumes:
        {{- range $index, $name := $names }}
        - {name: data{{ add1 $index }}, persistentVolumeClaim: {claimName: data-{{ $name }}-0}}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        {{- include "ironkv.restoreVolumes" . | nindent 8 }}
{{- else if gt $shards 1 }}
{{- with lookup "batch/v1" "Job" .Release.Namespace $job }}
{{- if not (dig "status" "succeeded" 0 .) }}
{{- fail (printf "the restore has not succeeded, so the nodes would start without their data: see `kubectl -n %s logs job/%s`" $.Release.Namespace $job) }}
{{- end }}
{{- end }}
{{- end }}
