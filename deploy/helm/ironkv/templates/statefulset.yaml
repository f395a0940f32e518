{{- define "ironkv.statefulSet" -}}
{{- $name := include "ironkv.shardName" . -}}
{{- $image := include "ironkv.image" . -}}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled -}}
{{- /* Without access to Kubernetes, as in `helm template`, the present number is unknown. */ -}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $now := int (dig "spec" "replicas" 0 $present) -}}
{{- $replicas := int .Values.replicas -}}
{{- if and (lt $replicas $now) (ne $replicas (int .Values.shrinkTo)) -}}
{{- fail (printf "first remove the last %d nodes from the cluster, %s-%d first: `ironkv members remove`. Otherwise they stay members, and the others could lose their majority. Then add --set shrinkTo=%d" (sub $now $replicas) $name (sub $now 1) $replicas) -}}
{{- end -}}
{{- $size := toString .Values.persistence.size -}}
{{- if ne $size (dig "metadata" "annotations" "ironkv/volume-size" $size $present) -}}
{{- fail (printf "Kubernetes cannot change the volumes of a StatefulSet. Enlarge each claim with `kubectl patch pvc`, run `kubectl -n %s delete statefulset %s --cascade=orphan`, which keeps the pods running, and repeat this upgrade (docs/guides/kubernetes.md)" .Release.Namespace $name) -}}
{{- end -}}
{{- $restores := (.Values.restore | default dict).from -}}
{{- /* A job restores all shards together, before they have pods. */ -}}
{{- if and $restores (ne (include "ironkv.shards" .) "1") -}}
{{- $restores = "" -}}
{{- $replicas = 0 -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "ironkv.labels" . | nindent 4 }}
  annotations: {ironkv/volume-size: {{ quote $size }}
  {{- if gt .shard 1 }}, ironkv/cluster-name: {{ (include "ironkv.sections" . | fromJson).cluster.name | quote }}{{ end }}}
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
  template:
    metadata:
      labels: {{- include "ironkv.labels" . | nindent 8 }}
      annotations:
        # The checksum omits the list of nodes, so that adding a node does not restart the others.
        checksum/config: {{ include "ironkv.sections" . | sha256sum }}
        {{- with include "ironkv.clusterSecrets" . }}
        checksum/secret: {{ include "ironkv.secretData" $ | sha256sum }}
        ironkv/cluster-secrets: {{ quote . }}
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node needs about two seconds to hand the leadership over and send pending replies. The rest allows for a slow disk.
      terminationGracePeriodSeconds: 30
      securityContext: {{- include "ironkv.podSecurityContext" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ .Values.topologyKey }}
              labelSelector:
                matchLabels: {{- include "ironkv.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ .Values.topologyKey }}
                labelSelector:
                  matchLabels: {{- include "ironkv.selector" . | nindent 20 }}
          {{- end }}
      {{- if gt .shard 1 }}
      # Pods with the same number avoid each other, and so do the leaders.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{- include "ironkv.allNodes" . | nindent 12 }}
          matchLabelKeys: [apps.kubernetes.io/pod-index]
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if $restores }}
      {{- with .Values.archive.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      initContainers:
        - {{ include "ironkv.restoreContainer" . | indent 10 | trim }}
      {{- end }}
      containers:
        - name: ironkv
          image: {{ $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["--config", "/etc/ironkv/nodes/$(IRONKV_NODE_ID).toml"]
          env:
            - name: IRONKV_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: IRONKV_SERVER_REQUIREPASS
              valueFrom: {secretKeyRef: {name: {{ include "ironkv.secret" . }}, key: password}}
            - name: IRONKV_HTTP_TOKEN
              valueFrom: {secretKeyRef: {name: {{ include "ironkv.secret" . }}, key: http-token}}
            {{- range $variable, $key := dict "CLUSTER_PREVIOUS_SECRET" "cluster-secret" "SERVER_PREVIOUS_REQUIREPASS" "password" "HTTP_PREVIOUS_TOKEN" "http-token" }}
            - name: IRONKV_{{ $variable }}
              valueFrom: {secretKeyRef: {name: {{ include "ironkv.secret" $ }}, key: previous-{{ $key }}, optional: true}}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: cluster, containerPort: 6380}
            - {name: http, containerPort: 8379}
          # The service must learn that this pod is terminating before the node refuses new connections.
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}}
          # A node checks the data files before it opens a port. A restart would only repeat that check, so allow a day.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 43200
          # Succeeds during recovery, without a majority and with a full disk, because a restart would not help.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "ironkv.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/ironkv/nodes, readOnly: true}
            - {name: secret, mountPath: /etc/ironkv/secret, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/ironkv/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        - name: secret
          secret:
            secretName: {{ include "ironkv.secret" . }}
            items: [{key: cluster-secret, path: cluster-secret}]
            defaultMode: 0440
        {{- if .Values.tls.enabled }}
        - {{ include "ironkv.tlsVolume" . }}
        {{- end }}
        {{- if $restores }}
        {{- include "ironkv.restoreVolumes" . | nindent 8 }}
        {{- end }}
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
