{{- if .Values.backup.enabled }}
{{- $name := include "ironkv.fullname" . -}}
{{- /* The backup of shards is a folder, also after `shards` has gone back to 1. */ -}}
{{- $present := lookup "batch/v1" "CronJob" .Release.Namespace (print $name "-backup") -}}
{{- $hasFolders := or (ne (include "ironkv.shards" .) "1") (contains "-exec rm -r" (toJson $present.spec)) -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  # Helm keeps the backups when it deletes the release.
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.backup.size }}}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          # Other labels than the nodes have, so that their services and policies do not select this pod.
          labels: {app.kubernetes.io/name: {{ .Chart.Name }}-backup, app.kubernetes.io/instance: {{ .Release.Name }}}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {{- include "ironkv.podSecurityContext" . | nindent 12 }}
          {{- with .Values.image.pullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 12 }}
          {{- end }}
          containers:
            - name: backup
              image: {{ include "ironkv.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              env:
                - name: IRONKV_PASSWORD
                  valueFrom: {secretKeyRef: {{ include "ironkv.clientSecret" (list . "password") }}}
              command:
                - sh
                - -euc
                - |
                  file=/backup/{{ $name }}-$(date -u +%Y%m%dT%H%M%SZ).backup
                  ironkv backup "$file" --leader --host {{ $name }}.{{ .Release.Namespace }}.svc
                  {{- if .Values.tls.enabled }} --tls --cacert /etc/ironkv/tls/ca.crt --cert /etc/ironkv/tls/tls.crt --key /etc/ironkv/tls/tls.key{{ end }}
                  {{- if .Values.backup.verify }}
                  ironkv backup "$file" --verify
                  {{- end }}
                  find /backup -maxdepth 1 -name '{{ $name }}-*.backup' ! -path "$file" -mtime +{{ .Values.backup.keepDays }} {{ ternary "-exec rm -r {} +" "-delete" $hasFolders }}
              resources: {{- toYaml .Values.backup.resources | nindent 16 }}
              securityContext: {{- include "ironkv.securityContext" . | nindent 16 }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: tmp, mountPath: /tmp}
                {{- if .Values.tls.enabled }}
                - {name: tls, mountPath: /etc/ironkv/tls, readOnly: true}
                {{- end }}
          volumes:
            - {name: backup, persistentVolumeClaim: {claimName: {{ $name }}-backup}}
            - {name: tmp, emptyDir: {}}
            {{- if .Values.tls.enabled }}
            - {{ include "ironkv.tlsVolume" . }}
            {{- end }}
{{- end }}
