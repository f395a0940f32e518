{{- if and .Values.archive.url .Values.archive.verify.enabled }}
{{- $verify := .Values.archive.verify -}}
{{- if and .Values.archive.recipients (not $verify.identitySecret) -}}
{{- fail "archive.verify.identitySecret is not set: verifying an encrypted archive needs its private key" -}}
{{- end -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  # The name of a CronJob has at most 52 characters.
  name: {{ include "ironkv.fullname" . | trunc 45 | trimSuffix "-" }}-verify
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  schedule: {{ $verify.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A run fails if the uploader deletes old objects while it reads them.
      backoffLimit: 1
      template:
        metadata:
          labels: {{- include "ironkv.jobLabels" (list . "verify") | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "ironkv.archivePod" . | nindent 10 }}
          containers:
            - name: verify
              {{- include "ironkv.archiveContainer" . | nindent 14 }}
              command:
                - ironkv
                - archive
                - verify
                - {{ .Values.archive.url | quote }}
                {{- if $verify.latest }}
                - --latest
                {{- end }}
                {{- if $verify.identitySecret }}
                - --identity=/etc/ironkv/age/identity
                {{- end }}
              resources: {{- toYaml ($verify.resources | default .Values.resources) | nindent 16 }}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                {{- if $verify.identitySecret }}
                - {name: age, mountPath: /etc/ironkv/age, readOnly: true}
                {{- end }}
          volumes:
            - {name: tmp, emptyDir: {}}
            {{- with $verify.identitySecret }}
            - {name: age, secret: {secretName: {{ . }}, defaultMode: 0440}}
            {{- end }}
{{- end }}
