{{/* Labels of an archive's pods. They differ from the nodes', so that services and policies do not select them. */}}
{{- define "ironkv.archiveSelector" -}}
app.kubernetes.io/name: {{ .root.Chart.Name }}-{{ .name }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- end -}}

{{/* What the pods of the uploader and of the verification have in common. */}}
{{- define "ironkv.archivePod" -}}
{{- with .Values.archive.serviceAccountName -}}
serviceAccountName: {{ . }}
{{ end -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- include "ironkv.podSecurityContext" . | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* What their containers have in common. The last key is the list `env`, which the caller continues. */}}
{{- define "ironkv.archiveContainer" -}}
image: {{ include "ironkv.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- include "ironkv.securityContext" . | nindent 2 }}
{{- with .Values.archive.existingSecret }}
envFrom: [{secretRef: {name: {{ . }}}}]
{{- end }}
env:
  - {name: TMPDIR, value: /tmp}
  {{- range $name, $value := .Values.archive.env }}
  - {name: {{ $name }}, value: {{ $value | quote }}}
  {{- end }}
{{- end -}}
