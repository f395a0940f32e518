{{- if .Values.archive.url }}
{{- $name := include "ironkv.fullname" . -}}
{{- $selector := include "ironkv.selectorOf" (list . "archive") -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archive
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
spec:
  # During an upgrade two uploaders run at once, which does no harm.
  replicas: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ironkv.jobLabels" (list . "archive") | nindent 8 }}
    spec:
      {{- include "ironkv.archivePod" . | nindent 6 }}
      containers:
        - name: archive
          {{- include "ironkv.archiveContainer" . | nindent 10 }}
            - name: IRONKV_PASSWORD
              valueFrom: {secretKeyRef: {{ include "ironkv.clientSecret" (list . "password") }}}
          command:
            - ironkv
            - archive
            - {{ .Values.archive.url | quote }}
            - --host={{ $name }}.{{ .Release.Namespace }}.svc
            {{- range include "ironkv.furtherShards" . | fromJsonArray }}
            - --node={{ . }}.{{ $.Release.Namespace }}.svc:6379
            {{- end }}
            - --keep-days={{ int64 .Values.archive.keepDays }}
            - --snapshot-every={{ int64 .Values.archive.snapshotEverySeconds }}
            - --json
            {{- range .Values.archive.recipients }}
            - {{ printf "--recipient=%s" . | quote }}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - --tls
            - --cacert=/etc/ironkv/tls/ca.crt
            - --cert=/etc/ironkv/tls/tls.crt
            - --key=/etc/ironkv/tls/tls.key
            {{- end }}
          resources: {{- toYaml .Values.archive.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ironkv/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if .Values.tls.enabled }}
        - {{ include "ironkv.tlsVolume" . }}
        {{- end }}
{{- end }}
