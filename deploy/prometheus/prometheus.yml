# Prometheus for a cluster with TLS, as `ironkv init` sets it up (docs/production.md).
# File names are relative to this file. For the cluster of start_cluster.sh, use local-cluster.yml.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - ironkv-alerts.yml

scrape_configs:
  - job_name: ironkv
    # Without http.tls on the nodes, remove scheme and tls_config.
    scheme: https
    tls_config:
      ca_file: ironkv-ca.pem
    # This login adds the metrics of single queues. The alerts need none, so remove it if there is no such user.
    basic_auth:
      username: monitor
      password_file: ironkv-monitor.secret
    static_configs:
      # The HTTP ports of all nodes. Each certificate must be valid for the host name that is used here.
      - targets: ["node1:8379", "node2:8379", "node3:8379"]
