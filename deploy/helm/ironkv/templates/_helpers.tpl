{{- define "ironkv.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 48 | trimSuffix "-" -}}
{{- else if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 48 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 48 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Labels of one shard's nodes. The selector of the first shard cannot change, so it must not match the others. */}}
{{- define "ironkv.selector" -}}
{{- $isFurther := include "ironkv.shardSuffix" . -}}
app.kubernetes.io/name: {{ .Chart.Name }}{{ if $isFurther }}-shard{{ end }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- if $isFurther }}
ironkv/shard: {{ quote .shard }}
{{- end }}
{{- end -}}

{{- define "ironkv.labels" -}}
{{ include "ironkv.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{- define "ironkv.image" -}}
{{ required "image.repository is not set: build the image with tools/release, push it to your registry, and name it here" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{- define "ironkv.secret" -}}
{{ .Values.auth.existingSecret | default (include "ironkv.fullname" .) }}
{{- end -}}

{{- define "ironkv.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "ironkv.fullname" .)) }}
{{- end -}}

{{- define "ironkv.securityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end -}}

{{- define "ironkv.podSecurityContext" -}}
runAsNonRoot: true
runAsUser: 10001
runAsGroup: 10001
fsGroup: 10001
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{/* Settings that all pods of a shard share. */}}
{{- define "ironkv.sections" -}}
{{- $tls := dict -}}
{{- if .Values.tls.enabled -}}
{{- $_ := set $tls "port" 6379 -}}
{{- $_ := set $tls "cert_file" "/etc/ironkv/tls/tls.crt" -}}
{{- $_ := set $tls "key_file" "/etc/ironkv/tls/tls.key" -}}
{{- $_ := set $tls "ca_cert_file" "/etc/ironkv/tls/ca.crt" -}}
{{- $_ := set $tls "auth_clients" .Values.tls.authClients -}}
{{- $_ := set $tls "cluster" true -}}
{{- end -}}
{{- $sections := dict
  "server" (dict "bind" "0.0.0.0" "port" 6379 "on_follower_write" .Values.onFollowerWrite)
  "cluster" (dict "enabled" true "name" .Values.clusterName "secret_file" "/etc/ironkv/secret/cluster-secret")
  "http" (dict "bind" "0.0.0.0" "port" 8379 "tls" .Values.tls.enabled)
  "audit" (dict "file" "audit.log")
  "log" (dict "format" "json")
  "tls" $tls -}}
{{- /* The Deployment uploads, so the nodes need no credentials. They report an error if it does not. */ -}}
{{- with (.Values.archive).url }}{{ $_ := set $sections "archive" (dict "url" . "uploader" "external") }}{{ end -}}
{{- $sections = mustMergeOverwrite $sections (deepCopy .Values.settings) -}}
{{- with include "ironkv.shardSuffix" . }}{{ $_ := set $sections.cluster "name" (print $sections.cluster.name .) }}{{ end -}}
{{- toJson $sections -}}
{{- end -}}

{{- define "ironkv.toml" -}}
{{- if kindIs "string" . }}{{ . | quote }}{{ else if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end -}}
