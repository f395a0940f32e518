# Alert rules for IronKV. docs/guides/monitoring.md#alerts says what to do about each. ironkv-alerts-test.yml tests them.
groups:
  - name: ironkv
    rules:
      - alert: IronKVNodeDown
        expr: up{job="ironkv"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "While a majority is up, everything is served; the next loss may end that."
      - alert: IronKVNoLeader
        expr: max by (job) (ironkv_raft_has_leader) == 0 or absent(ironkv_raft_has_leader)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "no node knows a leader: nothing can be written"
          description: "Too few nodes are up, or they do not reach each other."
      - alert: IronKVLeaderUnsteady
        expr: max by (job) (increase(ironkv_raft_leader_changes_total[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "the leader has changed {{ $value | humanize }} times in ten minutes"
          description: "Disks or machines that stall, or a network that loses connections."
      - alert: IronKVFollowerLags
        expr: ironkv_follower_lag_entries > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} lacks {{ $value | humanize }} entries"
          description: "It counts for no majority until it has caught up."
      - alert: IronKVStandbyLags
        expr: ironkv_standby_lag_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the standby {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "These writes would be lost with the first region."
      - alert: IronKVWritesRefused
        expr: ironkv_writes_refused == 1 or ironkv_journal_waits == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room: commands that add data are refused"
          description: "The disk is nearly full, or disk.quota or maxmemory is reached."
      - alert: IronKVJournalFillsUp
        expr: (ironkv_journal_bytes - ironkv_journal_free_bytes) / ironkv_journal_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the journal has reached {{ $value | humanizePercentage }} of its limit"
          description: "Snapshots do not trim it, or journal.map_size is too small."
      - alert: IronKVDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(ironkv_journal_write_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: one journal write in a hundred takes {{ $value | humanizeDuration }}"
          description: "Every write waits for that. Something else may use the disk."
      - alert: IronKVCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(ironkv_commit_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "one commit in a hundred takes {{ $value | humanizeDuration }}"
          description: "The disks of a majority, or the network between the nodes."
      - alert: IronKVLoopStalls
        expr: histogram_quantile(0.999, sum by (job, instance, le) (rate(ironkv_loop_late_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its loop is held up for {{ $value | humanizeDuration }}"
          description: "Heavy commands (SLOWLOG GET names them), or a machine without time."
      - alert: IronKVSnapshotFails
        expr: ironkv_snapshot_failed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the last snapshot failed"
          description: "The journal cannot be trimmed until one succeeds. The log says why."
      - alert: IronKVArchiveLags
        expr: max by (job, archive) (ironkv_archive_lag_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.archive }} lacks the writes of the last {{ $value | humanizeDuration }}"
          description: "`ironkv archive` does not run, or cannot reach the bucket. Its log says why."
      - alert: IronKVArchiveHasGap
        expr: time() - max by (job, archive) (ironkv_archive_gap_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.archive }} fell too far behind, and began again with a snapshot"
          description: "Points inside the gap cannot be restored. `ironkv archive list` shows it."
      - alert: IronKVReplicasDiffer
        expr: ironkv_replicas_differing > 0 or increase(ironkv_replica_differences_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found replicas that hold different data"
          description: "A node that differs from the majority fetches the state again. The log names the nodes."
      - alert: IronKVClientsNearLimit
        expr: ironkv_clients_connected / ironkv_clients_limit > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of maxclients are connected"
          description: "Beyond it clients are refused."
      - alert: IronKVConnectionsRejected
        expr: increase(ironkv_connections_rejected_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused {{ $value | humanize }} clients"
          description: "maxclients is reached."
      - alert: IronKVCertificateExpires
        expr: ironkv_tls_expiry_timestamp_seconds - time() < clamp_max(ironkv_tls_lifetime_seconds / 5, 14 * 86400)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its {{ $labels.of }} expires in {{ $value | humanizeDuration }}"
          description: "From then on, new connections fail. Replace the files; the node loads them by itself."
      - alert: IronKVCertificateRefused
        expr: ironkv_tls_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses its new TLS files and keeps the old certificate"
          description: "The node may not start with these files. The log and `ironkv doctor` say why."
  # Only a cluster with shards has these metrics. All its nodes must be in one job.
  - name: ironkv-shards
    rules:
      - alert: IronKVShardDown
        expr: max by (job, shard) (ironkv_shard_up) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.shard }} has no leader: its slots are not served"
          description: "Too few of its nodes are up, they do not reach each other, or all have lost their disks. Run `ironkv doctor`."
      - alert: IronKVSlotsFrozen
        expr: max by (job, shard) (ironkv_shard_held_seconds and on (job, instance) ironkv_raft_has_leader == 1) > 10
        labels: {severity: critical}
        annotations:
          summary: "moving slots of {{ $labels.shard }} have been frozen for {{ $value | humanizeDuration }}"
          description: "Their requests get TRYAGAIN until the source, the target and the first shard have leaders."
      - alert: IronKVMoveBlocked
        expr: max by (job, shard) (ironkv_shard_move_blocked) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a move of slots from {{ $labels.shard }} does not advance"
          description: "`ironkv shards status` names the obstacle."
      - alert: IronKVShardMapLags
        expr: max by (job, shard) (ironkv_shard_map_version and ironkv_shard_in_map == 1) < on (job) group_left max by (job) (ironkv_shard_map_version offset 1m)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.shard }} has an old map of the slots"
          description: "It cannot write, or the first shard does not reach its cluster ports."
      - alert: IronKVShardNotInMap
        expr: max by (job, shard) (ironkv_shard_in_map) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.shard }} runs, but is not in the map"
          description: "Stop its nodes if it was removed. Otherwise run `ironkv shards add` again."
      - alert: IronKVShardNotArchived
        expr: (max by (job, shard) (ironkv_shard_in_map) == 1 unless max by (job, shard) (ironkv_shard_in_map and on (job, instance) ironkv_archive_lag_seconds)) and on (job) ironkv_archive_lag_seconds
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "other shards have an archive, but {{ $labels.shard }} has none"
          description: "The cluster cannot be restored from the archive. The log of `ironkv archive` says why."
