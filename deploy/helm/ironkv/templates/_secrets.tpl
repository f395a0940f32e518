{{/*
Data of the Secret as it will be after this upgrade, as JSON. If a value changes, the old one stays as `previous-KEY`,
which the nodes accept as well. The result is kept in .Values, so that all templates see the same random values.
*/}}
{{- define "ironkv.secretData" -}}
{{- $auth := .Values.auth -}}
{{- if not (hasKey $auth "_data") -}}
  {{- $there := (lookup "v1" "Secret" .Release.Namespace (include "ironkv.secret" .)).data | default dict -}}
  {{- $data := ternary dict $there (empty $auth.existingSecret) -}}
  {{- if not $auth.existingSecret -}}
    {{- if and $auth.clusterSecret (lt (len (trim $auth.clusterSecret)) 16) -}}
      {{- fail "auth.clusterSecret must have at least 16 characters: create one with `openssl rand -hex 32`" -}}
    {{- end -}}
    {{- range $key, $given := dict "password" $auth.password "cluster-secret" $auth.clusterSecret "http-token" $auth.httpToken -}}
      {{- $old := get $there $key -}}
      {{- $previous := get $there (print "previous-" $key) -}}
      {{- $value := $given | default "" | b64enc | default $old -}}
      {{- if and $old (ne $value $old) -}}
        {{- if $auth.dropPrevious -}}
          {{- fail (printf "the running pods do not know the new %s, and need the old one until all have restarted: add --set auth.dropPrevious=false" $key) -}}
        {{- else if and $previous (ne $previous $value) -}}
          {{- fail (printf "the last rotation of the %s is not finished: first upgrade with --set auth.dropPrevious=true, without the new value" $key) -}}
        {{- end -}}
        {{- $previous = $old -}}
      {{- else if and $previous $auth.dropPrevious -}}
        {{- include "ironkv.mustBeRolledOut" $ -}}
        {{- $previous = "" -}}
      {{- end -}}
      {{- $_ := set $data $key (or $value (include "ironkv.randomSecret" $)) -}}
      {{- with $previous }}{{ $_ := set $data (print "previous-" $key) . }}{{ end -}}
    {{- end -}}
    {{- /* The password of a user stays if auth.users loses that user, because the old pods still need it. */ -}}
    {{- range $key, $value := $there -}}
      {{- if hasPrefix "password-" $key }}{{ $_ := set $data $key $value }}{{ end -}}
    {{- end -}}
    {{- range $user, $_ := $auth.users -}}
      {{- $key := print "password-" $user -}}
      {{- $_ := set $data $key (or (get $there $key) (include "ironkv.randomSecret" $)) -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $auth "_data" $data -}}
{{- end -}}
{{- toJson $auth._data -}}
{{- end -}}

{{- define "ironkv.randomSecret" -}}
{{- /* A list is empty only without access to Kubernetes, as in `helm template`. Each run would then change the values. */ -}}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") -}}
  {{- fail "`helm template` cannot keep random passwords: create a Secret and set auth.existingSecret (values.yaml names its keys). To only check the chart, use --dry-run=server" -}}
{{- end -}}
{{- randAlphaNum 32 | b64enc -}}
{{- end -}}

{{/* Variables of a node that define auth.users. Each password has its own, so that no part of it is read as a rule. */}}
{{- define "ironkv.userVariables" -}}
{{- $lines := list -}}
{{- range $user, $rules := .Values.auth.users }}
- name: IRONKV_USER_PASSWORD_{{ $user | upper | replace "-" "_" }}
  valueFrom: {secretKeyRef: {name: {{ include "ironkv.secret" $ }}, key: password-{{ $user }}}}
{{- $lines = append $lines (printf "%s on %s" $user $rules) }}
{{- end }}
{{- with $lines }}
- {name: IRONKV_SERVER_USERS, value: {{ join "\n" . | quote }}}
{{- end }}
{{- end -}}

{{- define "ironkv.mustBeRolledOut" -}}
{{- range prepend (include "ironkv.furtherShards" . | fromJsonArray) (include "ironkv.fullname" .) -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace . -}}
  {{- $isSeen := ge (int (dig "status" "observedGeneration" 0 .)) (int (dig "metadata" "generation" 0 .)) -}}
  {{- if not (and $isSeen (eq (int (dig "status" "updatedReplicas" 0 .)) (int .spec.replicas))) -}}
    {{- fail (printf "some pods may still need the previous secrets: wait for `kubectl -n %s rollout status statefulset/%s`" .metadata.namespace .metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Short fingerprints of the cluster secrets that the pods will accept, the current one first. Rendering fails if such a pod could
not connect to the running ones, which can happen with auth.existingSecret.
*/}}
{{- define "ironkv.clusterSecrets" -}}
{{- $data := include "ironkv.secretData" . | fromJson -}}
{{- $wanted := list -}}
{{- range compact (list (get $data "cluster-secret") (get $data "previous-cluster-secret")) -}}
  {{- $wanted = append $wanted (b64dec . | trim | sha256sum | trunc 6) -}}
{{- end -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ironkv.fullname" .) -}}
{{- $running := dig "spec" "template" "metadata" "annotations" "ironkv/cluster-secrets" "" $set | splitList " " | compact -}}
{{- if and $wanted $running (not (has (last $running) $wanted)) -}}
  {{- if not (has (first $running) $wanted) -}}
    {{- fail (printf "the running pods have another cluster secret, and would lock out each pod that restarts: put their secret into the key previous-cluster-secret of the Secret %s" (include "ironkv.secret" .)) -}}
  {{- end -}}
  {{- include "ironkv.mustBeRolledOut" . -}}
{{- end -}}
{{- join " " $wanted -}}
{{- end -}}

{{/*
Reference to a secret such as `password` for the chart's own clients, given as (list $ KEY). While there is a previous
value, every pod accepts that one, but maybe not the new one yet.
*/}}
{{- define "ironkv.clientSecret" -}}
{{- $previous := print "previous-" (last .) -}}
{{- $isRotating := hasKey (include "ironkv.secretData" (first .) | fromJson) $previous -}}
{name: {{ include "ironkv.secret" (first .) }}, key: {{ ternary $previous (last .) $isRotating }}}
{{- end -}}

{{/* Volume with tls.crt, tls.key and ca.crt. */}}
{{- define "ironkv.tlsVolume" -}}
{{- $secret := include "ironkv.tlsSecret" . -}}
{{- with .Values.tls.caConfigMap -}}
{name: tls, projected: {defaultMode: 0440, sources: [{secret: {name: {{ $secret }}, items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]}}, {configMap: {name: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}}]}}
{{- else -}}
{name: tls, secret: {secretName: {{ $secret }}, defaultMode: 0440}}
{{- end -}}
{{- end -}}
