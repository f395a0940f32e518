# Prometheus for the three nodes of compose.yaml.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - ironkv-alerts.yml

scrape_configs:
  - job_name: ironkv
    static_configs:
      - targets: ["node1:8379", "node2:8381", "node3:8383"]
