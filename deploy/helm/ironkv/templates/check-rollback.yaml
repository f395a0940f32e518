{{- /*
`helm rollback` applies an old revision without rendering it, so it skips the check of `shrinkTo`. A rollback from five
nodes to three would leave three of five members, and the next failure would stop the writes. But Helm runs the hooks of
that old revision first. Without access to Kubernetes, as in `helm template`, the hook would become an ordinary job.
*/ -}}
{{- define "ironkv.checkMembers" -}}
for name in {{ prepend (include "ironkv.furtherShards" . | fromJsonArray) (include "ironkv.fullname" .) | join " " }}; do
  service=$name.{{ .Release.Namespace }}.svc
  members=$(ask members --json) || continue # the rollback may be what repairs the cluster
  for number in {{ untilStep (int .Values.replicas) (add .Values.replicas 9 | int) 1 | join " " }}; do
    case $members in *"\"id\": \"$name-$number\""*)
      echo "$name-$number is a member of the cluster, but this revision has replicas={{ int .Values.replicas }}, so nothing was changed."
      echo "Helm now counts this rollback as pending. To end it, run 'helm rollback {{ .Release.Name }} -n {{ .Release.Namespace }}' without a number, which keeps the present revision."
      echo "Then upgrade with the old values and the present replicas (docs/kubernetes.md#roll-back)"; exit 1 ;;
    esac
  done
done
{{- end -}}
{{- if lookup "v1" "Service" .Release.Namespace "" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "ironkv.fullname" . }}-check-rollback
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  {{- $password := printf "{name: %s, key: password}" (include "ironkv.secret" .) }}
  template: {{- include "ironkv.scriptPod" (list . (include "ironkv.checkMembers" .) $password) | nindent 4 }}
{{- end }}
