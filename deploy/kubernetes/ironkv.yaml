# Written from deploy/helm/ironkv by `python -m tests.deploy.chart`; values: values.yaml beside this file.
#
#   kubectl create namespace ironkv
#   kubectl -n ironkv create secret generic ironkv --from-literal=password="$(openssl rand -hex 32)" \
#     --from-literal=cluster-secret="$(openssl rand -hex 32)" \
#     --from-literal=http-token="$(openssl rand -hex 32)"
#   sed "s,registry.example,YOUR-REGISTRY," deploy/kubernetes/ironkv.yaml | kubectl apply -f -
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: ironkv-backup
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
  # Helm keeps the backups when it deletes the release.
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: ironkv-backup
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels:
            app.kubernetes.io/instance: ironkv
            app.kubernetes.io/name: ironkv-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 10001
            runAsNonRoot: true
            runAsUser: 10001
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: registry.example/ironkv:1.0.0-rc.3
              imagePullPolicy: IfNotPresent
              env:
                - name: IRONKV_PASSWORD
                  valueFrom: {secretKeyRef: {name: ironkv, key: password}}
              command:
                - sh
                - -euc
                - |
                  trap 'exit 1' TERM
                  back_up() {
                    file=/backup/ironkv-$(date -u +%Y%m%dT%H%M%SZ).backup
                    ironkv backup "$file" --leader --host ironkv.ironkv.svc
                  }
                  back_up
                  ironkv backup "$file" --verify
                  find /backup -maxdepth 1 -name 'ironkv-*.backup' ! -path "$file" -mtime +14 -delete
              resources:
                requests:
                  cpu: 100m
                  memory: 256Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - {name: backup, persistentVolumeClaim: {claimName: ironkv-backup}}
            - {name: tmp, emptyDir: {}}
---
# Makes the first backup, and does nothing if the volume has one.
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a job cannot change, so another pod needs another name.
  name: ironkv-first-backup-189996
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
    ironkv/job: first-backup
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: ironkv
        app.kubernetes.io/name: ironkv-backup
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: backup
          image: registry.example/ironkv:1.0.0-rc.3
          imagePullPolicy: IfNotPresent
          env:
            - name: IRONKV_PASSWORD
              valueFrom: {secretKeyRef: {name: ironkv, key: password}}
          command:
            - sh
            - -euc
            - |
              trap 'exit 1' TERM
              back_up() {
                file=/backup/ironkv-$(date -u +%Y%m%dT%H%M%SZ).backup
                ironkv backup "$file" --leader --host ironkv.ironkv.svc
              }
              set -- /backup/ironkv-*.backup
              if [ -e "$1" ]; then echo "the volume has a backup already"; exit; fi
              until back_up; do echo "trying again in 5 seconds"; sleep 5; done
              ironkv backup "$file" --verify
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: backup, mountPath: /backup}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: backup, persistentVolumeClaim: {claimName: ironkv-backup}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ironkv-members
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
data:
  ironkv-0.toml: |
    # The place of pod ironkv-0 in the cluster. The other settings are arguments in the StatefulSet.
    [cluster]

    [[cluster.nodes]]
    id = "ironkv-0"
    host = "ironkv-0.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379

    [[cluster.nodes]]
    id = "ironkv-1"
    host = "ironkv-1.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379

    [[cluster.nodes]]
    id = "ironkv-2"
    host = "ironkv-2.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379
  ironkv-1.toml: |
    # The place of pod ironkv-1 in the cluster. The other settings are arguments in the StatefulSet.
    [cluster]

    [[cluster.nodes]]
    id = "ironkv-0"
    host = "ironkv-0.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379

    [[cluster.nodes]]
    id = "ironkv-1"
    host = "ironkv-1.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379

    [[cluster.nodes]]
    id = "ironkv-2"
    host = "ironkv-2.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379
  ironkv-2.toml: |
    # The place of pod ironkv-2 in the cluster. The other settings are arguments in the StatefulSet.
    [cluster]

    [[cluster.nodes]]
    id = "ironkv-0"
    host = "ironkv-0.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379

    [[cluster.nodes]]
    id = "ironkv-1"
    host = "ironkv-1.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379

    [[cluster.nodes]]
    id = "ironkv-2"
    host = "ironkv-2.ironkv-nodes.ironkv.svc"
    port = 6379
    cluster_port = 6380
    http_port = 8379
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ironkv-found
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ironkv-found
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
rules:
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, patch]
    resourceNames:
      - ironkv-members
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ironkv-found
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ironkv-found}
subjects: [{kind: ServiceAccount, name: ironkv-found, namespace: ironkv}]
---
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a job cannot change, so another pod needs another name.
  name: ironkv-found-e859d7
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
    ironkv/job: found
spec:
  backoffLimit: 10
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: ironkv
        app.kubernetes.io/name: ironkv-found
    spec:
      automountServiceAccountToken: true
      containers:
      - command:
        - sh
        - -euc
        - |
          trap 'exit 1' TERM
          service=ironkv.ironkv.svc
          ask() { ironkv "$@" --host="$service"; }
          founded() { # GET prints whether the ConfigMap of $2 has the annotation, and PATCH sets it
            python3 -c '
          import json, os, ssl, sys, urllib.request
          method, name = sys.argv[1:]
          account = "/var/run/secrets/kubernetes.io/serviceaccount/"
          host = os.environ["KUBERNETES_SERVICE_HOST"]
          server = ("[%s]:" if ":" in host else "%s:") % host + os.environ["KUBERNETES_SERVICE_PORT"]
          request = urllib.request.Request(
              f"https://{server}/api/v1/namespaces/ironkv/configmaps/{name}-members",
              json.dumps({"metadata": {"annotations": {"ironkv/founded": "true"} } }).encode() if method == "PATCH" else None,
              {"Authorization": "Bearer " + open(account + "token").read(), "Content-Type": "application/merge-patch+json"},
              method=method,
          )
          context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
          context.load_verify_locations(account + "ca.crt")
          direct = urllib.request.ProxyHandler({})  # Python ignores ranges in NO_PROXY, and would use HTTPS_PROXY
          answer = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=context)).open(request, timeout=30)
          print(json.load(answer)["metadata"].get("annotations", {}).get("ironkv/founded", "false"))' "$@"
          }
          has_leader() { case $(ask members --json) in *'"role": "leader"'*) ;; *) return 1 ;; esac; }
          first=ironkv
          for name in $first ; do
            is_founded=$(founded GET "$name")
            if [ "$is_founded" = true ]; then continue; fi
            service=$name-0.$name-nodes.ironkv.svc
            until has_leader; do
              if ask members found; then break; fi
              sleep 5
            done
            founded PATCH "$name"
          done
        env:
        - name: IRONKV_PASSWORD
          valueFrom:
            secretKeyRef:
              key: password
              name: ironkv
        image: registry.example/ironkv:1.0.0-rc.3
        imagePullPolicy: IfNotPresent
        name: script
        resources:
          requests:
            cpu: 10m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      enableServiceLinks: false
      restartPolicy: Never
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: ironkv-found
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ironkv
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: ironkv
      app.kubernetes.io/instance: "ironkv"
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: redis}, {port: http}]
    - ports: [{port: cluster}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: ironkv
              app.kubernetes.io/instance: "ironkv"
---
# One node at a time, because the loss of two of three nodes would stop the cluster.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ironkv
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ironkv
      app.kubernetes.io/instance: "ironkv"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ironkv-proxy
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  replicas: 2
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {"app.kubernetes.io/instance":"ironkv","app.kubernetes.io/name":"ironkv-proxy"}
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: ironkv
        app.kubernetes.io/name: ironkv-proxy
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Keep the proxies away from the nodes and from each other, so that one failed machine takes down only one of them.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: ironkv
                    app.kubernetes.io/instance: "ironkv"
            - weight: 50
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {"app.kubernetes.io/instance":"ironkv","app.kubernetes.io/name":"ironkv-proxy"}
      containers:
        - name: proxy
          image: registry.example/ironkv:1.0.0-rc.3
          imagePullPolicy: IfNotPresent
          command: [ironkv, proxy]
          args:
            - --bind=0.0.0.0
            - --http-bind=0.0.0.0
            - --http-port=8379
            - --log-format=json
            - --fail-fast-port=6380
            # Only the founders, so that a change of `replicas` does not restart the proxy. It learns the other members.
            # The service leads to a node while the founders are down, as the only founder of a restored release may be.
            # With the addresses of the second shard, the proxy can also start while the first shard is down.
            - ironkv-0.ironkv-nodes.ironkv.svc:6379
            - ironkv-1.ironkv-nodes.ironkv.svc:6379
            - ironkv-2.ironkv-nodes.ironkv.svc:6379
            - ironkv.ironkv.svc:6379
          ports:
            - {name: redis, containerPort: 6379}
            - {name: redis-fail-fast, containerPort: 6380}
            - {name: http, containerPort: 8379}
          # The service must learn that this pod is terminating before the proxy refuses new connections.
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}}
          livenessProbe:
            httpGet: {path: /livez, port: http}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
---
apiVersion: v1
kind: Service
metadata:
  name: ironkv-proxy
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  selector: {"app.kubernetes.io/instance":"ironkv","app.kubernetes.io/name":"ironkv-proxy"}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: redis-fail-fast, port: 6380, targetPort: redis-fail-fast}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ironkv-proxy
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {"app.kubernetes.io/instance":"ironkv","app.kubernetes.io/name":"ironkv-proxy"}
---
apiVersion: v1
kind: Service
metadata:
  name: ironkv
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/instance: "ironkv"
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Names of the nodes, including nodes that are not ready: nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: ironkv-nodes
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
    ironkv/scrape: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/instance: "ironkv"
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: cluster, port: 6380, targetPort: cluster}
    - {name: http, port: 8379, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ironkv
  namespace: ironkv
  labels:
    app.kubernetes.io/instance: ironkv
    app.kubernetes.io/name: ironkv
    app.kubernetes.io/version: 1.0.0-rc.3
  annotations:
    ironkv/volume-size: "20Gi"
    ironkv/pod-checksum: "c2fb16be298c"
spec:
  serviceName: ironkv-nodes
  replicas: 3
  # A node is ready only when there is a leader, so pods must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # Seconds that a new pod must serve before the next one stops. By then, the leadership is stable, and
  # the proxies have reconnected thousands of subscribers.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: ironkv
      app.kubernetes.io/instance: "ironkv"
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: ironkv
        app.kubernetes.io/name: ironkv
      annotations:
        kubectl.kubernetes.io/default-container: ironkv
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node needs about two seconds to hand the leadership over and send pending replies. The rest allows for a slow disk.
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/instance: ironkv
                app.kubernetes.io/name: ironkv
            topologyKey: kubernetes.io/hostname
      containers:
        - name: ironkv
          image: registry.example/ironkv:1.0.0-rc.3
          imagePullPolicy: IfNotPresent
          args:
            - --config=/etc/ironkv/nodes/$(IRONKV_NODE_ID).toml
            - "--audit.file=audit.log"
            - "--cluster.enabled=true"
            - "--cluster.name=ironkv"
            - "--cluster.secret_file=/etc/ironkv/secret/cluster-secret"
            - "--http.bind=0.0.0.0"
            - "--http.port=8379"
            - "--http.tls=false"
            - "--log.format=json"
            - "--node.start_command=kubectl -n ironkv delete pod {id}"
            - "--server.bind=0.0.0.0"
            - "--server.on_follower_write=forward"
            - "--server.port=6379"
          env:
            - name: IRONKV_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: IRONKV_SERVER_REQUIREPASS
              valueFrom: {secretKeyRef: {name: ironkv, key: password}}
            - name: IRONKV_HTTP_TOKEN
              valueFrom: {secretKeyRef: {name: ironkv, key: http-token}}
            - name: IRONKV_CLUSTER_PREVIOUS_SECRET
              valueFrom: {secretKeyRef: {name: ironkv, key: previous-cluster-secret, optional: true}}
            - name: IRONKV_HTTP_PREVIOUS_TOKEN
              valueFrom: {secretKeyRef: {name: ironkv, key: previous-http-token, optional: true}}
            - name: IRONKV_SERVER_PREVIOUS_REQUIREPASS
              valueFrom: {secretKeyRef: {name: ironkv, key: previous-password, optional: true}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: cluster, containerPort: 6380}
            - {name: http, containerPort: 8379}
          # The service must learn that this pod is terminating before the node refuses new connections.
          lifecycle: {preStop: {exec: {command: [sleep, "3"]}}}
          # A node checks the data files before it opens a port. A restart would only repeat that check, so allow a day.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTP}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 43200
          # Succeeds during recovery, without a majority and with a full disk, because a restart would not help.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: "/readyz?min_ready_s=30", port: http, scheme: HTTP}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: "1"
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/ironkv/nodes, readOnly: true}
            - {name: secret, mountPath: /etc/ironkv/secret, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: ironkv-members}}
        - name: secret
          secret:
            secretName: ironkv
            items: [{key: cluster-secret, path: cluster-secret}]
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
