# Prometheus for the cluster of start_cluster.sh, with its data beside that of the nodes:
#   prometheus --config.file=deploy/prometheus/local-cluster.yml --storage.tsdb.path=data/prometheus
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - ironkv-alerts.yml

scrape_configs:
  - job_name: ironkv
    static_configs:
      - targets: ["127.0.0.1:8379", "127.0.0.1:8381", "127.0.0.1:8383"]
