{{/* Name of the claim that holds restore.from; empty for a bucket. */}}
{{- define "ironkv.restoreClaim" -}}
{{- $isRemote := and (contains "://" .Values.restore.from) (not (hasPrefix "file://" .Values.restore.from)) -}}
{{- if not $isRemote }}{{ .Values.restore.claim | default (printf "%s-backup" (include "ironkv.fullname" .)) }}{{ end -}}
{{- end -}}

{{/* Volumes with the backup and with its key. */}}
{{- define "ironkv.restoreVolumes" -}}
{{- with include "ironkv.restoreClaim" . -}}
- {name: restore, persistentVolumeClaim: {claimName: {{ . }}, readOnly: true}}
{{- else -}}
- {name: restore, emptyDir: {}}
{{- end }}
{{- with .Values.restore.identitySecret }}
- {name: age, secret: {secretName: {{ . }}, defaultMode: 0440}}
{{- end }}
{{- end -}}

{{/* Init container that fills an empty volume. */}}
{{- define "ironkv.restoreContainer" -}}
{{- $restore := .Values.restore -}}
{{- /* Among several nodes, one that lost its volume would come back with the old data, and with a vote. */ -}}
{{- if ne (int .Values.replicas) 1 -}}
{{- fail "restore.from restores into a single node: set founders=1 and replicas=1. Once that node is ready, raise replicas and set restore.from=\"\"" -}}
{{- end -}}
name: restore
{{ include "ironkv.archiveContainer" . }}
workingDir: /backup
command:
  - sh
  - -euc
  - |
    if [ -e /data/identity ]; then echo "/data has a node's data already, so nothing is restored"; exit; fi
    if [ -d /data/create.new ]; then rm -rf /data/LOCK /data/journal /data/journal.mark /data/snapshots; fi # interrupted
    exec ironkv restore "$@"
  - restore
  - {{ $restore.from | quote }}
  - {{ printf "--cluster=%s" .Values.clusterName | quote }}
  - --into={{ include "ironkv.fullname" . }}-0=/data
  - --joinable
  {{- with $restore.at }}
  - --at={{ if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
  {{- end }}
  {{- with $restore.history }}
  - {{ printf "--history=%s" . | quote }}
  {{- end }}
  {{- if $restore.identitySecret }}
  - --identity=/etc/ironkv/age/identity
  {{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
  - {name: restore, mountPath: /backup, readOnly: true}
  {{- if $restore.identitySecret }}
  - {name: age, mountPath: /etc/ironkv/age, readOnly: true}
  {{- end }}
{{- end -}}
