{{- /*
Fails if a rollout would stop the writes, given as (list $ STATEFULSET). Kubernetes replaces the pod with the highest number
first, even if another pod is down, and ignores the PodDisruptionBudget. It then waits until that pod is ready.
*/ -}}
{{- define "ironkv.mustSurviveRollout" -}}
{{- $set := last . -}}
{{- with first . -}}
{{- $name := include "ironkv.shardName" . -}}
{{- $count := int (dig "spec" "replicas" 0 $set) -}}
{{- $ready := int (dig "status" "readyReplicas" 0 $set) -}}
{{- $isBareMajority := and (lt $ready $count) (eq $ready (div $count 2 | add1 | int)) -}}
{{- if and $isBareMajority (ne (int .Values.allowDowntimeInRevision) .Release.Revision) -}}
  {{- $last := printf "%s-%d" $name (sub $count 1) -}}
  {{- range dig "status" "conditions" list (lookup "v1" "Pod" .Release.Namespace $last) -}}
    {{- if and (eq .type "Ready") (eq .status "True") -}}
      {{- fail (printf "only %d of %d pods of %s are ready, so writes would stop while this upgrade restarts %s. Wait until all pods are ready. If this upgrade is what repairs them, add --set allowDowntimeInRevision=%d" $ready $count $name $last (first $).Release.Revision) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
Fails if the upgrade turns TLS on or off under running pods, given as (list $ STATEFULSET). The first new node could not
connect to the others, so the rollout would stop there. The new proxies would reach only that node, and serve nothing.
*/ -}}
{{- define "ironkv.mustKeepTls" -}}
{{- $set := last . -}}
{{- with first . -}}
{{- if and (dig "status" "readyReplicas" 0 $set) (ne (int .Values.allowDowntimeInRevision) .Release.Revision) -}}
  {{- $hasTls := eq (first $set.spec.template.spec.containers).readinessProbe.httpGet.scheme "HTTPS" -}}
  {{- if ne $hasTls .Values.tls.enabled -}}
    {{- fail (printf "this upgrade would change tls.enabled to %t, but nodes with and without TLS cannot connect to each other. If you have forgotten your values, pass them again. To make the change, which stops the service until you have replaced all pods, add --set allowDowntimeInRevision=%d, and then run: %s" .Values.tls.enabled .Release.Revision (include "ironkv.replaceAllNodes" .)) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "ironkv.statefulSet" -}}
{{- $name := include "ironkv.shardName" . -}}
{{- /* Without access to Kubernetes, as in `helm template`, the present number is unknown. */ -}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $now := int (dig "spec" "replicas" 0 $present) -}}
{{- $replicas := int .Values.replicas -}}
{{- if and (lt $replicas $now) (ne $replicas (int .Values.shrinkTo)) -}}
{{- fail (printf "first remove the last %d nodes from the cluster, %s-%d first: `ironkv members remove`. Otherwise they stay members, and the others could lose their majority. Then add --set shrinkTo=%d" (sub $now $replicas) $name (sub $now 1) $replicas) -}}
{{- end -}}
{{- if and .Values.shrinkTo (gt $replicas $now) (gt $replicas (int .Values.shrinkTo)) $now -}}
{{- fail "shrinkTo is left over from an earlier upgrade, and would later let you delete the pods of members: add --set shrinkTo=0" -}}
{{- end -}}
{{- $size := toString .Values.persistence.size -}}
{{- if ne $size (dig "metadata" "annotations" "ironkv/volume-size" $size $present) -}}
{{- fail (printf "Kubernetes cannot change the volumes of a StatefulSet. Enlarge each claim with `kubectl patch pvc`, run `kubectl -n %s delete statefulset %s --cascade=orphan`, which keeps the pods running, and repeat this upgrade (docs/kubernetes.md)" .Release.Namespace $name) -}}
{{- end -}}
{{- $pod := include "ironkv.nodePod" . -}}
{{- $checksum := fromYaml $pod | toJson | sha256sum | trunc 12 -}}
{{- if ne $checksum (dig "metadata" "annotations" "ironkv/pod-checksum" "" $present) -}}
{{- include "ironkv.mustKeepTls" (list . $present) -}}
{{- include "ironkv.mustSurviveRollout" (list . $present) -}}
{{- end -}}
{{- /* A job restores all shards together, before they have pods. */ -}}
{{- if and .Values.restore.from (ne (include "ironkv.shards" .) "1") -}}
{{- $replicas = 0 -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  annotations:
    ironkv/volume-size: {{ quote $size }}
    ironkv/pod-checksum: {{ quote $checksum }}
    {{- if gt .shard 1 }}
    ironkv/cluster-name: {{ (include "ironkv.sections" . | fromJson).cluster.name | quote }}
    {{- end }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $replicas }}
  # A node is ready only when there is a leader, so pods must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # Seconds that a new pod must serve before the next one stops. By then, the leadership is stable, and
  # the proxies have reconnected thousands of subscribers.
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "ironkv.selector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
{{- end -}}
{{ include "ironkv.forEachShard" (list . "ironkv.statefulSet") }}
