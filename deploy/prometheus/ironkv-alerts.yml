# Alert rules for IronKV: docs/guides/monitoring.md#alerts. ironkv-alerts-test.yml tests them.
#
# The thresholds are not here. Each node runs the checks of `ironkv doctor` for the whole cluster, and exports their
# findings. So the alerts agree with the doctor and the console, and cover the checks of later versions, too.
# Scrape all nodes of one cluster, with all its shards, in one job.
groups:
  - name: ironkv
    rules:
      - alert: IronKVClusterError
        expr: max by (job, subject, shard, node) (ironkv_findings{level="error"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "error: {{ $labels.subject }}{{ with $labels.shard }} in {{ . }}{{ end }}{{ with $labels.node }} ({{ . }}){{ end }}"
          description: "`ironkv doctor` and the console say what is wrong, and what to do."
      - alert: IronKVClusterWarning
        expr: max by (job, subject, shard, node) (ironkv_findings{level="warning"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "warning: {{ $labels.subject }}{{ with $labels.shard }} in {{ . }}{{ end }}{{ with $labels.node }} ({{ . }}){{ end }}"
          description: "`ironkv doctor` and the console say what is wrong, and what to do."
      # The next two rules cover what no node can report: that Prometheus does not get the findings.
      - alert: IronKVNodeDown
        expr: up{job="ironkv"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          description: "The node is down or hangs, or Prometheus lacks the address or the token of its HTTP port."
      - alert: IronKVClusterUnreachable
        expr: absent(ironkv_health)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node reports the health of the cluster"
          description: "All nodes are down, or Prometheus cannot reach them."
