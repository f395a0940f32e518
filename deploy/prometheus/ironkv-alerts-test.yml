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
              summary: "Health check reports an error: nodes in s2 (n3)"
              description: "Run `ironkv doctor` or open the console to see the problem and its remedy."

  - name: an internal error fires one alert, which names the node, the exception and the remedy
    interval: 10s
    input_series:
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="error", subject="internal error", node="n2", exception="Budget._renew (KeyError)"}', values: "1x10"}
      - {series: 'ironkv_findings{job="ironkv", instance="b", level="error", subject="internal error", node="n2", exception="Budget._renew (KeyError)"}', values: "1x10"}
    alert_rule_test:
      - {eval_time: 40s, alertname: IronKVClusterError, exp_alerts: []}
      - eval_time: 40s
        alertname: IronKVRestartNeeded
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv, subject: internal error, node: n2, exception: Budget._renew (KeyError)}
            exp_annotations:
              summary: n2 needs a restart after an internal error in Budget._renew (KeyError)
              description: >-
                No acknowledged write is lost, but a part of this node or proxy may have stopped. Restart it, and report the traceback in
                its log as a bug. Restart several nodes one at a time.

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
              summary: "Health check reports a warning: versions"
              description: "Run `ironkv doctor` or open the console to see the problem and its remedy."

  - name: a busy node and a busy proxy each fire one alert with a remedy, and not also the general warning
    interval: 10s
    input_series:
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="warning", subject="cpu", shard="s2", node="n1"}', values: "1x40"}
      - {series: 'ironkv_findings{job="ironkv", instance="b", level="warning", subject="cpu", shard="s2", node="n1"}', values: "1x40"}
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="warning", subject="cpu", node="app1:7379"}', values: "1x40"}
    alert_rule_test:
      - {eval_time: 30s, alertname: IronKVHighCPU, exp_alerts: []}
      - {eval_time: 6m, alertname: IronKVClusterWarning, exp_alerts: []}
      - eval_time: 2m
        alertname: IronKVHighCPU
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, subject: cpu, shard: s2, node: n1}
            exp_annotations:
              summary: n1 in s2 has used more than 70 % of a CPU core for five minutes
              description: &cpu_remedy >-
                A node or a proxy serves all clients on one core, so latency rises steeply near 100 %. For a node, find the
                expensive commands with INFO commandstats, send commands in pipelines, or use a faster CPU or more shards.
                For a proxy, start more proxies and spread the clients over them.
          - exp_labels: {severity: warning, job: ironkv, subject: cpu, node: "app1:7379"}
            exp_annotations:
              summary: app1:7379 has used more than 70 % of a CPU core for five minutes
              description: *cpu_remedy

  - name: a stuck queue, a growing backlog and failing jobs each fire their own alert, and not also the general warning
    interval: 10s
    input_series:
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="warning", subject="stuck queue"}', values: "2x40"}
      - {series: 'ironkv_findings{job="ironkv", instance="b", level="warning", subject="stuck queue"}', values: "2x40"}
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="warning", subject="filling queue", shard="s2"}', values: "1x40"}
      - {series: 'ironkv_findings{job="ironkv", instance="a", level="warning", subject="failing jobs"}', values: "1x40"}
    alert_rule_test:
      - eval_time: 2m
        alertname: IronKVQueueFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv}
            exp_annotations:
              summary: The jobs of a queue fail much faster than before
              description: "Run `ironkv doctor` to see which queue it is. Look for the cause in the workers' logs, or in the last deploy."
      - {eval_time: 6m, alertname: IronKVClusterWarning, exp_alerts: []}
      - {eval_time: 2m, alertname: IronKVQueueFilling, exp_alerts: []}
      - eval_time: 2m
        alertname: IronKVQueueStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv}
            exp_annotations:
              summary: Jobs wait in a queue, and no worker has taken one for five minutes
              description: "Run `ironkv queues` to see which queue is stuck, and start or restart its workers."
      - eval_time: 6m
        alertname: IronKVQueueFilling
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, shard: s2}
            exp_annotations:
              summary: The backlog is so large that new jobs are refused, or will be within four hours
              description: "Run `ironkv doctor` to see what fills the store. If it is a queue, start or add workers. Otherwise delete other data, or raise the limit."

  - name: only the clusters whose backups have stopped fire, 26 hours after the newest backup that any node knows
    interval: 5m
    input_series:
      - {series: 'ironkv_last_backup_timestamp_seconds{job="stopped", instance="a"}', values: "1x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="stopped", instance="b"}', values: "3600x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="stopped", instance="c"}', values: "0x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="daily", instance="d"}', values: "1x288 86400x52"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="never", instance="e"}', values: "0x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="archived", instance="f"}', values: "1x340"}
      - {series: 'ironkv_archive_lag_seconds{job="archived", instance="f", archive="s3://backups"}', values: "0x340"}
      # With shards, the oldest shard counts, but new and removed shards do not.
      - {series: 'ironkv_last_backup_timestamp_seconds{job="failing", instance="a"}', values: "1x288 86400x52"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="failing", instance="b"}', values: "3600x340"}
      - {series: 'ironkv_shard_in_map{job="failing", instance="a", shard="s1"}', values: "1x340"}
      - {series: 'ironkv_shard_in_map{job="failing", instance="b", shard="s2"}', values: "1x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="sharded", instance="a"}', values: "1x288 86400x52"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="sharded", instance="cut off"}', values: "1x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="sharded", instance="loading"}', values: "1x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="sharded", instance="removed"}', values: "1x340"}
      - {series: 'ironkv_last_backup_timestamp_seconds{job="sharded", instance="new"}', values: "0x340"}
      - {series: 'ironkv_shard_in_map{job="sharded", instance="a", shard="s1"}', values: "1x340"}
      - {series: 'ironkv_shard_in_map{job="sharded", instance="cut off", shard="s1"}', values: "1x340"}
      - {series: 'ironkv_shard_in_map{job="sharded", instance="removed", shard="s2"}', values: "0x340"}
      - {series: 'ironkv_shard_in_map{job="sharded", instance="new", shard="s3"}', values: "1x340"}
    alert_rule_test:
      - {eval_time: 26h50m, alertname: IronKVBackupOverdue, exp_alerts: []}
      - eval_time: 27h30m
        alertname: IronKVBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: stopped}
            exp_annotations: &overdue
              summary: The last backup was taken more than 26 hours ago
              description: Check the timer or the CronJob that runs `ironkv backup`, and read the log of its last run.
          - exp_labels: {severity: warning, job: failing}
            exp_annotations: *overdue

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
              summary: Prometheus cannot scrape a
              description: The node is down or hangs, or Prometheus has the wrong address or TLS settings for its HTTP port.
      - eval_time: 3m
        alertname: IronKVClusterUnreachable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus gets no metrics from any node
              description: All nodes are down, or Prometheus cannot reach them.

  - name: the Prometheus operator names the job after the Service
    interval: 10s
    input_series:
      - {series: 'up{job="shop-ironkv-nodes", service="kv", instance="a"}', values: "1x5 0x30"}
      - {series: 'ironkv_health{job="shop-ironkv-nodes", service="kv", instance="a"}', values: "0x5 stale"}
      - {series: 'up{job="shop-ironkv-nodes", service="kv", instance="never seen"}', values: "0x35"}
      # A job that scrapes all annotated pods also has those of other programs.
      - {series: 'ironkv_health{job="kubernetes-pods", instance="kv"}', values: "0x35"}
      - {series: 'up{job="kubernetes-pods", instance="web"}', values: "0x35"}
      - {series: 'up{job="postgres", instance="b"}', values: "0x35"}
    alert_rule_test:
      - eval_time: 3m
        alertname: IronKVNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: shop-ironkv-nodes, service: kv, instance: a}
            exp_annotations:
              summary: Prometheus cannot scrape a
              description: &unreachable The node is down or hangs, or Prometheus has the wrong address or TLS settings for its HTTP port.
          - exp_labels: {severity: warning, job: shop-ironkv-nodes, service: kv, instance: never seen}
            exp_annotations:
              summary: Prometheus cannot scrape never seen
              description: *unreachable
