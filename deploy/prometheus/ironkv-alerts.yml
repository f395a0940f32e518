# Alert rules for IronKV: docs/monitoring.md#alerts. ironkv-alerts-test.yml tests them.
#
# Only the age of a backup has its threshold here. Each node runs the checks of `ironkv doctor` for the whole cluster, and exports their
# findings. So the alerts agree with the doctor and the console, and cover the checks of later versions, too.
# Scrape all nodes of one cluster, with all its shards, in one job.
groups:
  - name: ironkv
    rules:
      - alert: IronKVClusterError
        expr: max by (job, subject, shard, node) (ironkv_findings{level="error", subject!="internal error"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Health check reports an error: {{ $labels.subject }}{{ with $labels.shard }} in {{ . }}{{ end }}{{ with $labels.node }} ({{ . }}){{ end }}"
          description: "Run `ironkv doctor` or open the console to see the problem and its remedy."
      - alert: IronKVRestartNeeded
        expr: max by (job, subject, shard, node, exception) (ironkv_findings{level="error", subject="internal error"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }}{{ with $labels.shard }} in {{ . }}{{ end }} needs a restart after an internal error in {{ $labels.exception }}"
          description: >-
            No acknowledged write is lost, but a part of this node or proxy may have stopped. Restart it, and report the traceback in
            its log as a bug. Restart several nodes one at a time.
      - alert: IronKVClusterWarning
        expr: max by (job, subject, shard, node) (ironkv_findings{level="warning", subject!~"cpu|stuck queue|filling queue|failing jobs"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Health check reports a warning: {{ $labels.subject }}{{ with $labels.shard }} in {{ . }}{{ end }}{{ with $labels.node }} ({{ . }}){{ end }}"
          description: "Run `ironkv doctor` or open the console to see the problem and its remedy."
      # The doctor warns about a node or a proxy that has averaged more than 70 % of one core for five minutes.
      - alert: IronKVHighCPU
        expr: max by (job, subject, shard, node) (ironkv_findings{level="warning", subject="cpu"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }}{{ with $labels.shard }} in {{ . }}{{ end }} has used more than 70 % of a CPU core for five minutes"
          description: >-
            A node or a proxy serves all clients on one core, so latency rises steeply near 100 %. For a node, find the
            expensive commands with INFO commandstats, send commands in pipelines, or use a faster CPU or more shards.
            For a proxy, start more proxies and spread the clients over them.
      # These three are problems of the application. They need no login, and name no queue.
      - alert: IronKVQueueStuck
        expr: max by (job, shard) (ironkv_findings{level="warning", subject="stuck queue"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Jobs wait in a queue, and no worker has taken one for five minutes"
          description: "Run `ironkv queues` to see which queue is stuck, and start or restart its workers."
      - alert: IronKVQueueFilling
        expr: max by (job, shard) (ironkv_findings{level="warning", subject="filling queue"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backlog is so large that new jobs are refused, or will be within four hours"
          description: "Run `ironkv doctor` to see what fills the store. If it is a queue, start or add workers. Otherwise delete other data, or raise the limit."
      - alert: IronKVQueueFailing
        expr: max by (job, shard) (ironkv_findings{level="warning", subject="failing jobs"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The jobs of a queue fail much faster than before"
          description: "Run `ironkv doctor` to see which queue it is. Look for the cause in the workers' logs, or in the last deploy."
      # 26 hours suit a daily backup. The rule is silent if no backup was ever taken. It is also silent for a cluster with
      # an archive, whose irregular snapshots count as backups, and whose failures fire IronKVClusterError.
      # With shards, the oldest shard counts: a backup that fails on one shard has usually read all the other shards.
      - alert: IronKVBackupOverdue
        expr: >-
          time() - min by (job) (
            max by (job, shard) (
              (ironkv_last_backup_timestamp_seconds > 0) * on (job, instance) group_left (shard) (ironkv_shard_in_map == 1)
              or
              (ironkv_last_backup_timestamp_seconds > 0) unless on (job) ironkv_shard_in_map
            )
          ) > 26 * 3600
          unless on (job) ironkv_archive_lag_seconds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The last backup was taken more than 26 hours ago"
          description: "Check the timer or the CronJob that runs `ironkv backup`, and read the log of its last run."
      # The next two rules cover what no node can report: that Prometheus does not get the findings.
      # In a job with another name, which may also scrape other programs, a node is known by its own metrics or by those of its Service.
      - alert: IronKVNodeDown
        expr: >
          up{job="ironkv"} == 0
          or (up == 0 and on (job, instance) last_over_time(ironkv_health[1d]))
          or (up{service!=""} == 0 and on (job, namespace, service) last_over_time(ironkv_health[1d]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "The node is down or hangs, or Prometheus has the wrong address or TLS settings for its HTTP port."
      - alert: IronKVClusterUnreachable
        expr: absent(ironkv_health)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Prometheus gets no metrics from any node"
          description: "All nodes are down, or Prometheus cannot reach them."
