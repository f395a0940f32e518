# Three nodes with a volume each, their archive, and the proxy. Create the four secrets once, in a file that compose reads:
#   (umask 077; for name in SERVER_REQUIREPASS CLUSTER_SECRET HTTP_TOKEN GRAFANA_PASSWORD; do
#       echo "IRONKV_$name=$(openssl rand -hex 32)"; done > deploy/docker/.env)
#   docker compose -f deploy/docker/compose.yaml up -d
#   docker compose -f deploy/docker/compose.yaml run --rm ctl status
#
# The application's URL is redis://:PASSWORD@127.0.0.1:6379. That is the proxy, which hides failovers. Web processes use its
# port 6380, on which requests fail in an outage instead of waiting. If Redis runs on this machine, add
# IRONKV_PROXY_PORT=6390 to .env. IRONKV_FAIL_FAST_PORT changes the second port. An application in a container joins the
# network ironkv_default, and connects to redis://:PASSWORD@ironkv:6379 (docs/install.md#containers).
#
# The nodes have the ports 7000, 7002 and 7004 on this host, and 8379, 8381 and 8383 for HTTP. The
# console asks for the token. `--profile monitoring` adds Prometheus on 9090 and Grafana on 3000 (user admin), with the
# dashboard of deploy/grafana and the alerts of deploy/prometheus.
#
# The nodes upload every write to the volume `archive`. This lets you undo a mistake, but not the loss of this machine.
# To upload to a bucket, add IRONKV_ARCHIVE_URL=s3://BUCKET/PREFIX and the AWS_ variables below to .env (docs/backup.md).
#   docker compose -f deploy/docker/compose.yaml run --rm ctl archive list file:///archive
name: ironkv

x-node: &node
  image: ironkv
  pull_policy: never
  command: ["--config", "/etc/ironkv/cluster.toml"]
  restart: unless-stopped
  stop_grace_period: 30s
  ulimits:
    nofile: 65536
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-bucket: &bucket # without a value, a variable is passed on only if it is set
  AWS_ACCESS_KEY_ID:
  AWS_SECRET_ACCESS_KEY:
  AWS_SESSION_TOKEN:
  AWS_REGION:
  AWS_DEFAULT_REGION:
  AWS_ENDPOINT_URL_S3:
  AWS_ENDPOINT_URL:
  AWS_ENDPOINT:

x-environment: &environment
  <<: *bucket
  IRONKV_ARCHIVE_URL: ${IRONKV_ARCHIVE_URL:-file:///archive}
  TMPDIR: /data # the uploader keeps a snapshot there for a moment, and /tmp is a tmpfs
  IRONKV_SERVER_REQUIREPASS: ${IRONKV_SERVER_REQUIREPASS:?choose a password for clients}
  IRONKV_CLUSTER_SECRET: ${IRONKV_CLUSTER_SECRET:?choose a secret for the nodes, 16 characters or more}
  IRONKV_HTTP_TOKEN: ${IRONKV_HTTP_TOKEN:?choose a token for the console}
  IRONKV_CLUSTER_HOLD_FEATURE_LEVEL: # passed on if .env has it, to keep an upgrade reversible
  IRONKV_LOG_FORMAT: json
  IRONKV_NODE_START_COMMAND: "docker compose -f deploy/docker/compose.yaml up -d {id}"

services:
  node1:
    <<: *node
    build: # once, for all nodes
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    hostname: node1
    environment:
      <<: *environment
      IRONKV_NODE_ID: node1
    volumes: ["node1:/data", "archive:/archive", "./cluster.toml:/etc/ironkv/cluster.toml:ro"]
    ports: ["127.0.0.1:7000:6379", "127.0.0.1:8379:8379"]
  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      IRONKV_NODE_ID: node2
      IRONKV_HTTP_PORT: "8381"
    volumes: ["node2:/data", "archive:/archive", "./cluster.toml:/etc/ironkv/cluster.toml:ro"]
    ports: ["127.0.0.1:7002:6379", "127.0.0.1:8381:8381"]
  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      IRONKV_NODE_ID: node3
      IRONKV_HTTP_PORT: "8383"
    volumes: ["node3:/data", "archive:/archive", "./cluster.toml:/etc/ironkv/cluster.toml:ro"]
    ports: ["127.0.0.1:7004:6379", "127.0.0.1:8383:8383"]

  # Empty nodes wait for this command. It runs only once, so nodes that have all lost their volumes wait for a restore.
  found:
    <<: *node
    restart: "no"
    entrypoint: ["sh", "-ec"]
    command: ["test -e /data/founded || ironkv members found --host=node1; touch /data/founded"]
    environment:
      IRONKV_PASSWORD: ${IRONKV_SERVER_REQUIREPASS:?choose a password for clients}
    healthcheck: {disable: true}
    volumes: ["founded:/data"]

  proxy:
    <<: *node
    hostname: proxy
    depends_on: # all of them here, because Podman 4.3 cannot follow a chain of dependencies
      node1: {condition: service_started}
      node2: {condition: service_started}
      node3: {condition: service_started}
      found: {condition: service_completed_successfully}
    entrypoint: ["ironkv", "proxy"]
    command:
      - --bind=0.0.0.0
      - --fail-fast-port=6380
      - --http-bind=0.0.0.0
      - --http-port=8378
      - node1:6379
      - node2:6379
      - node3:6379
    networks:
      default: {aliases: [ironkv]}
    ports:
      - "127.0.0.1:${IRONKV_PROXY_PORT:-6379}:6379"
      - "127.0.0.1:${IRONKV_FAIL_FAST_PORT:-6380}:6380"
      - "127.0.0.1:8378:8378"
    environment:
      IRONKV_HTTP_PORT: "8378" # for the health check of the image

  # The program `ironkv` in the network of the containers, where the names of the nodes are valid.
  ctl:
    image: ironkv
    pull_policy: never
    profiles: [tools]
    entrypoint: ["ironkv"]
    environment:
      <<: *bucket
      IRONKV_ENDPOINTS: node1:6379,node2:6379,node3:6379 # the nodes also answer in an outage
      IRONKV_PASSWORD: ${IRONKV_SERVER_REQUIREPASS:?choose a password for clients}
    volumes: ["archive:/archive"]

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    restart: unless-stopped
    volumes:
      - "./monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro"
      - "../prometheus/ironkv-alerts.yml:/etc/prometheus/ironkv-alerts.yml:ro"
      - "prometheus:/prometheus"
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    image: grafana/grafana:12.0.2
    profiles: [monitoring]
    restart: unless-stopped
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${IRONKV_GRAFANA_PASSWORD:?choose a password for Grafana}
    volumes:
      - "./monitoring/datasource.yaml:/etc/grafana/provisioning/datasources/ironkv.yaml:ro"
      - "./monitoring/dashboards.yaml:/etc/grafana/provisioning/dashboards/ironkv.yaml:ro"
      - "../grafana/ironkv.json:/var/lib/grafana/dashboards/ironkv.json:ro"
      - "grafana:/var/lib/grafana"
    ports: ["127.0.0.1:3000:3000"]

volumes:
  node1:
  node2:
  node3:
  founded:
  archive:
  prometheus:
  grafana:
