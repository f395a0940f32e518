# promtool test rules deploy/prometheus/ironkv-alerts-test.yml
# tests/health/ also runs the rules on the metrics of real clusters in many sick states.
rule_files: [ironkv-alerts.yml]
evaluation_interval: 10s

tests:
  - name: an election is no error, but a node that stays down is, and all nodes that report it cause one alert
    interval: 10s
    input_series:
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="error", subject="leader"}', values: "1 1 stale"}
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="error", subject="nodes", shard="s2", node="n3"}', values: "1x10"}
      - {series: 'ironkv_findings{job="ironkv", instance="b", level="error", subject="nodes", shard="s2", node="n3"}', values: "1x10"}
    alert_rule_test:
      - {eval_time: 20s, alertname: IronKVClusterError, exp_alerts: []}
      - eval_time: 40s
        alertname: IronKVClusterError
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv, subject: nodes, shard: s2, node: n3}
            exp_annotations:
              summary: "error: nodes in s2 (n3)"
              description: "`ironkv doctor` and the console say what is wrong, and what to do."

  - name: a warning fires after five minutes, and advice never does
    interval: 10s
    input_series:
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="warning", subject="versions"}', values: "1x40"}
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="advice", subject="nodes"}', values: "1x40"}
    alert_rule_test:
      - {eval_time: 4m, alertname: IronKVClusterWarning, exp_alerts: []}
      - {eval_time: 6m, alertname: IronKVClusterError, exp_alerts: []}
      - eval_time: 6m
        alertname: IronKVClusterWarning
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, subject: versions}
            exp_annotations:
              summary: "warning: versions"
              description: "`ironkv doctor` and the console say what is wrong, and what to do."

  - name: the last node goes away
    interval: 10s
    input_series:
      - {series: 'up{job="ironkv", instance="a"}', values: "1x5 0x30"}
      - {series: 'ironkv_health{job="ironkv", instance="a"}', values: "0x5 stale"}
    alert_rule_test:
      - {eval_time: 70s, alertname: IronKVNodeDown, exp_alerts: []}
      - {eval_time: 70s, alertname: IronKVClusterUnreachable, exp_alerts: []}
      - eval_time: 3m
        alertname: IronKVNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, instance: a}
            exp_annotations:
              summary: a does not answer Prometheus
              description: The node is down or hangs, or Prometheus lacks the address or the token of its HTTP port.
      - eval_time: 3m
        alertname: IronKVClusterUnreachable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: no node reports the health of the cluster
              description: All nodes are down, or Prometheus cannot reach them.
