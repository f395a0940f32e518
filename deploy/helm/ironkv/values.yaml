# All values of this chart. deploy/kubernetes/ironkv.yaml is this chart, rendered for `kubectl apply`.
# Helm refuses any other value, by values.schema.json. `python -m tests.deploy.chart` writes both files from this one.

image:
  # The image, such as registry.example/ironkv. The chart of a release names the image of that release here. With the chart
  # in a checkout, build the image with `tools/release`, push it to your registry, and set this value.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Number of nodes. 3 nodes survive the loss of one, 5 the loss of two. If you raise it, the new nodes join the cluster.
# Before you lower it, remove the last nodes with `ironkv members remove` (docs/kubernetes.md).
replicas: 3
# When you lower `replicas`, set this to the new number to confirm that you have removed the other nodes from the
# cluster. Otherwise the chart refuses the upgrade.
shrinkTo: 0
# The chart refuses an upgrade that would stop the writes, because a pod is down or tls.enabled changes. To upgrade anyway,
# set this to the number in the error message. It is that of the new revision, so it has no effect on later upgrades.
allowDowntimeInRevision: 0

# Number of nodes that form the cluster at the first installation. Nodes that you add later join them. Never change it
# for an existing release. For a single node, set this and `replicas` to 1. You may raise `replicas` once that node is ready.
founders: 3

# Number of shards, each with `replicas` nodes. More than one needs onFollowerWrite=redirect. If you raise
# it, a job moves slots to the new shards. Before you lower it, run `ironkv shards remove` (ironkv/modules/shards/README.md).
# Shards are experimental: their commands and settings may change in a minor version.
shards: 1

# Name of the cluster. A data directory belongs to one cluster.
clusterName: ironkv
# Default: the release's name, followed by the chart's name unless the release's name already contains it.
fullnameOverride: ""
# DNS domain of the Kubernetes cluster, for the names in the certificate.
clusterDomain: cluster.local
# Labels of all objects and all pods.
commonLabels: {}

# What a follower does with a write (server.on_follower_write). With `forward`, clients need not look for the leader, and
# the service below connects them to any ready node. Others: redirect (for Redis Cluster clients), readonly (for Sentinel
# clients), reject.
onFollowerWrite: forward

# More settings, as in config/default.toml, with one map for each section. They become arguments of the nodes. A change of
# raft.election_timeout_ms needs three upgrades (docs/upgrade.md#changing-the-election-timeout).
#   settings:
#     server: {timeout: 300}
#     limits: {maxclients: 20000}
settings: {}

auth:
  # An existing Secret with the keys `password` (clients), `cluster-secret` (nodes, at least 16 characters) and
  # `http-token` (console). Default: the chart creates one with random values, and keeps it at upgrades.
  # `helm template` and Argo CD cannot do that, so they need your own Secret.
  existingSecret: ""
  # Values for the Secret that the chart creates. Default: random values. To rotate one, upgrade with the new value. The
  # pods then restart, and accept the old value as well. A password that was set with ACL SETUSER default or
  # CONFIG SET requirepass overrides `password` until the next rotation (docs/kubernetes.md).
  password: ""
  clusterSecret: ""
  httpToken: ""
  # Set this to complete a rotation. It removes the old values, once all clients have the new ones (docs/kubernetes.md).
  dropPrevious: false
  # The ACL users besides `default`, each with its rules. The password of the user `shop` is under the key
  # `password-shop` of the Secret, and is random unless you use existingSecret (docs/kubernetes.md).
  #   users:
  #     shop: "~* &* +@all -@admin"
  users: {}

tls:
  # TLS for clients, between nodes, and for the HTTP port. No port then accepts unencrypted connections.
  enabled: false
  # A Secret of type kubernetes.io/tls with ca.crt. Its certificate must be valid for *.<fullname>-nodes.<namespace>.svc
  # and for <fullname>.<namespace>.svc, the name for clients and for nodes that join. Default: <fullname>-tls.
  # Each further shard needs the same two names, with <fullname>-shard2 and so on.
  existingSecret: ""
  # A ConfigMap whose key ca.crt replaces that of the Secret, such as a bundle of trust-manager. It can hold two
  # authorities while you change from one to the other.
  caConfigMap: ""
  # Client certificates: no, optional or yes.
  authClients: "no"
  certManager:
    # Let cert-manager create this Secret.
    enabled: false
    # {name: ..., kind: Issuer or ClusterIssuer}
    issuerRef: {}

persistence:
  # Size for the journal and snapshots of one node. Use local or block storage, because LMDB does not work on NFS.
  # docs/kubernetes.md shows how to enlarge it.
  size: 20Gi
  # Default: the default class of the Kubernetes cluster.
  storageClass: ""

resources:
  # A node uses one core. It holds all data in memory, and during a snapshot a second copy of changed data. maxmemory is
  # half of limits.memory minus 64Mi, unless settings.limits.maxmemory is set.
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 4Gi}

# "required" never puts two nodes on one machine, because losing both could stop the cluster. "preferred" is for a laptop.
antiAffinity: required
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
# More rules for the nodes. A podAntiAffinity here replaces that of antiAffinity. All jobs and the uploader of the archive
# follow the nodeAffinity, nodeSelector and tolerations.
affinity: {}
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# More containers and volumes in the pod of each node, as in the spec of a pod.
extraContainers: []
extraVolumes: []

# For all pods and containers of the chart. The defaults pass the restricted Pod Security Standard. Set a key to null to
# remove it, such as runAsUser, runAsGroup and fsGroup on OpenShift.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

service:
  # The service for clients that do not use the proxy. It connects them to any ready node. Give these clients a
  # timeout without retries, so that they leave a node that is cut off (docs/clients.md#when-the-leader-fails).
  type: ClusterIP
  annotations: {}

proxy:
  # A Deployment of `ironkv proxy` behind the service <fullname>-proxy. The clients stay connected when a node fails. A
  # sidecar in the application's pod is better still (docs/proxy.md). With TLS, the certificate must also be valid
  # for <fullname>-proxy.<namespace>.svc.
  enabled: true
  replicas: 2
  # A second port of that service for web processes, beside 6379. In an outage, requests get CLUSTERDOWN there instead
  # of waiting (docs/proxy.md). 0: none.
  failFastPort: 6380
  # More options, such as --maxclients=20000.
  extraArgs: []
  resources:
    # The limit allows for 512 MB of client buffers (--maxmemory-clients).
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 1Gi}
  nodeSelector: {}
  tolerations: []
  # A podAntiAffinity here replaces the default, which prefers machines without nodes and without other proxies.
  affinity: {}
  podLabels: {}
  podAnnotations: {}

# Only this chart's pods can reach the cluster port. Clients can reach the other two ports. This needs a network plugin
# that enforces policies.
networkPolicy:
  enabled: true

backup:
  # A CronJob that writes backups of the leader to a separate volume. A Job makes the first backup immediately.
  enabled: false
  schedule: "17 3 * * *"
  # Days after which backups are deleted. The newest backup always stays.
  keepDays: 14
  # Load each backup once to check it. This needs as much memory as the data.
  verify: true
  size: 20Gi
  storageClass: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}

archive:
  # Continuous backup to s3://BUCKET/PREFIX, gs://... or az://... (docs/backup.md). Empty: none. A restored
  # cluster can keep the URL. A change restarts the nodes, which report an error if nothing is uploaded there.
  url: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # More variables, such as {AWS_REGION: eu-west-1} or AWS_ENDPOINT_URL.
  env: {}
  # An existing ServiceAccount, if your cloud grants access to the bucket through ServiceAccounts.
  serviceAccountName: ""
  # Public keys of age (age1...). If there is at least one, the archive is encrypted.
  recipients: []
  # Number of days for which you can restore any point in time. 0 keeps everything for ever.
  keepDays: 7
  snapshotEverySeconds: 86400
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  verify:
    # A CronJob that runs `ironkv archive verify`.
    enabled: false
    schedule: "43 4 * * *"
    # Verify only the writes since the second newest snapshot, instead of replaying all days that the archive keeps.
    latest: false
    # For an encrypted archive: a Secret whose key `identity` has the private key. Only this job gets it.
    identitySecret: ""
    # It needs as much memory as a node. Default: the resources of a node.
    resources: {}

restore:
  # Start a new cluster with the data of a backup. Give the name of a file in the volume `claim`, or the URL of an archive,
  # for which the credentials under `archive` are used. A restore needs founders=1, replicas=1 and a clusterName that
  # differs from the backup's. A sharded cluster must keep the clusterName instead (ironkv/modules/shards/README.md).
  from: ""
  # Default: <fullname>-backup, the volume of the backups above.
  claim: ""
  # For an archive: the last entry or time to restore. Default: the newest.
  at: ""
  # If several clusters have written to the archive, for example the original and a restored one: the id of the history
  # to restore, as a string. `ironkv archive list` shows the ids.
  history: ""
  # For an encrypted source: a Secret whose key `identity` has the private key.
  identitySecret: ""

serviceMonitor:
  # Create a ServiceMonitor for the Prometheus operator.
  enabled: false
  interval: 10s
  # Labels by which your Prometheus selects it.
  labels: {}
