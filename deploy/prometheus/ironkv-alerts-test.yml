# promtool test rules deploy/prometheus/ironkv-alerts-test.yml
rule_files: [ironkv-alerts.yml]
evaluation_interval: 10s

tests:
  - name: a node is away
    interval: 10s
    input_series:
      - {series: 'up{job="ironkv", instance="a"}', values: "1x30"}
      - {series: 'up{job="ironkv", instance="b"}', values: "1x5 0x30"}
    alert_rule_test:
      - {eval_time: 90s, alertname: IronKVNodeDown, exp_alerts: []}
      - eval_time: 3m
        alertname: IronKVNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, instance: b}
            exp_annotations:
              summary: b does not answer
              description: While a majority is up, everything is served; the next loss may end that.

  - name: no leader
    interval: 5s
    input_series:
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="a"}', values: "1x6 0x20"}
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="b"}', values: "1x6 0x4 1x16"}
    alert_rule_test:
      - {eval_time: 40s, alertname: IronKVNoLeader, exp_alerts: []}
      - {eval_time: 100s, alertname: IronKVNoLeader, exp_alerts: []}

  - name: no leader for long
    interval: 5s
    input_series:
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="a"}', values: "0x30"}
    alert_rule_test:
      - eval_time: 60s
        alertname: IronKVNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv}
            exp_annotations:
              summary: "no node knows a leader: nothing can be written"
              description: Too few nodes are up, or they do not reach each other.

  - name: a slow disk and slow commits
    interval: 10s
    input_series:
      - {series: 'ironkv_journal_write_seconds_bucket{job="ironkv", instance="a", le="0.065535"}', values: "0+9x100"}
      - {series: 'ironkv_journal_write_seconds_bucket{job="ironkv", instance="a", le="0.262143"}', values: "0+10x100"}
      - {series: 'ironkv_journal_write_seconds_bucket{job="ironkv", instance="a", le="+Inf"}', values: "0+10x100"}
      - {series: 'ironkv_commit_seconds_bucket{job="ironkv", instance="a", le="0.016383"}', values: "0+10x100"}
      - {series: 'ironkv_commit_seconds_bucket{job="ironkv", instance="a", le="+Inf"}', values: "0+10x100"}
    promql_expr_test:
      - expr: count(ALERTS{alertname="IronKVDiskSlow", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: "{}", value: 1}]
      - expr: count(ALERTS{alertname="IronKVCommitsSlow"})
        eval_time: 12m
        exp_samples: []

  - name: what one figure tells
    interval: 10s
    input_series:
      - {series: 'ironkv_raft_leader_changes_total{job="ironkv", instance="a"}', values: "0+1x100"}
      - {series: 'ironkv_follower_lag_entries{job="ironkv", instance="a", peer="c"}', values: "20000x100"}
      - {series: 'ironkv_writes_refused{job="ironkv", instance="a"}', values: "1x100"}
      - {series: 'ironkv_journal_bytes{job="ironkv", instance="a"}', values: "90x100"}
      - {series: 'ironkv_journal_free_bytes{job="ironkv", instance="a"}', values: "5x100"}
      - {series: 'ironkv_journal_limit_bytes{job="ironkv", instance="a"}', values: "100x100"}
      - {series: 'ironkv_loop_late_seconds_bucket{job="ironkv", instance="a", le="0.262143"}', values: "0+5x100"}
      - {series: 'ironkv_loop_late_seconds_bucket{job="ironkv", instance="a", le="0.524287"}', values: "0+10x100"}
      - {series: 'ironkv_loop_late_seconds_bucket{job="ironkv", instance="a", le="+Inf"}', values: "0+10x100"}
      - {series: 'ironkv_snapshot_failed{job="ironkv", instance="a"}', values: "1x100"}
      - {series: 'ironkv_replicas_differing{job="ironkv", instance="a"}', values: "1x100"}
      - {series: 'ironkv_clients_connected{job="ironkv", instance="a"}', values: "95x100"}
      - {series: 'ironkv_clients_limit{job="ironkv", instance="a"}', values: "100x100"}
      - {series: 'ironkv_connections_rejected_total{job="ironkv", instance="a"}', values: "0+1x100"}
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="a"}', values: "1x100"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="IronKVLeaderUnsteady"}', value: 1}
          - {labels: '{alertname="IronKVFollowerLags"}', value: 1}
          - {labels: '{alertname="IronKVWritesRefused"}', value: 1}
          - {labels: '{alertname="IronKVJournalFillsUp"}', value: 1}
          - {labels: '{alertname="IronKVLoopStalls"}', value: 1}
          - {labels: '{alertname="IronKVSnapshotFails"}', value: 1}
          - {labels: '{alertname="IronKVReplicasDiffer"}', value: 1}
          - {labels: '{alertname="IronKVClientsNearLimit"}', value: 1}
          - {labels: '{alertname="IronKVConnectionsRejected"}', value: 1}

  - name: an archive that lags, and one that had a gap
    interval: 10s
    input_series:
      - {series: 'ironkv_archive_lag_seconds{job="ironkv", instance="a", archive="s3://b/dead"}', values: "0+10x500"}
      - {series: 'ironkv_archive_lag_seconds{job="ironkv", instance="a", archive="s3://b/gap"}', values: "1x500"}
      - {series: 'ironkv_archive_gap_timestamp_seconds{job="ironkv", instance="a", archive="s3://b/dead"}', values: "0x500"}
      - {series: 'ironkv_archive_gap_timestamp_seconds{job="ironkv", instance="a", archive="s3://b/gap"}', values: "60x500"}
    promql_expr_test:
      - expr: count by (alertname, archive) (ALERTS{alertname=~"IronKVArchive.*", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="IronKVArchiveLags", archive="s3://b/dead"}', value: 1}
          - {labels: '{alertname="IronKVArchiveHasGap", archive="s3://b/gap"}', value: 1}
      - {expr: 'ALERTS{alertname="IronKVArchiveHasGap"}', eval_time: 70m, exp_samples: []}

  - name: a healthy cluster is quiet
    interval: 10s
    input_series:
      - {series: 'up{job="ironkv", instance="a"}', values: "1x100"}
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="a"}', values: "1x100"}
      - {series: 'ironkv_raft_leader_changes_total{job="ironkv", instance="a"}', values: "1x100"}
      - {series: 'ironkv_follower_lag_entries{job="ironkv", instance="a", peer="c"}', values: "10x100"}
      - {series: 'ironkv_writes_refused{job="ironkv", instance="a"}', values: "0x100"}
      - {series: 'ironkv_journal_waits{job="ironkv", instance="a"}', values: "0x100"}
      - {series: 'ironkv_snapshot_failed{job="ironkv", instance="a"}', values: "0x100"}
      - {series: 'ironkv_replicas_differing{job="ironkv", instance="a"}', values: "0x100"}
      - {series: 'ironkv_replica_differences_total{job="ironkv", instance="a"}', values: "3x100"}
      - {series: 'ironkv_connections_rejected_total{job="ironkv", instance="a"}', values: "3x100"}
    promql_expr_test:
      - {expr: count(ALERTS), eval_time: 12m, exp_samples: []}

  - name: a certificate of 90 days is overdue, one of a day is not, and new files are refused
    interval: 1m
    input_series:
      - {series: 'ironkv_tls_expiry_timestamp_seconds{instance="a", of="certificate"}', values: "865000x10"}
      - {series: 'ironkv_tls_lifetime_seconds{instance="a", of="certificate"}', values: "7776000x10"}
      - {series: 'ironkv_tls_expiry_timestamp_seconds{instance="b", of="certificate"}', values: "30000x10"}
      - {series: 'ironkv_tls_lifetime_seconds{instance="b", of="certificate"}', values: "86400x10"}
      - {series: 'ironkv_tls_reload_failed{instance="a"}', values: "1x10"}
    alert_rule_test:
      - eval_time: 400s
        alertname: IronKVCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, of: certificate}
            exp_annotations:
              summary: "a: its certificate expires in 10d 0h 10m 0s"
              description: From then on, new connections fail. Replace the files; the node loads them by itself.
      - eval_time: 400s
        alertname: IronKVCertificateRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a refuses its new TLS files and keeps the old certificate
              description: The node may not start with these files. The log and `ironkv doctor` say why.

  - name: all nodes of one shard are gone, and one node does not hear another shard
    interval: 10s
    input_series:
      - {series: 'ironkv_shard_up{job="ironkv", instance="a", shard="s1"}', values: "1x30"}
      - {series: 'ironkv_shard_up{job="ironkv", instance="b", shard="s1"}', values: "0x30"}
      - {series: 'ironkv_shard_up{job="ironkv", instance="a", shard="s2"}', values: "1x5 0x25"}
    alert_rule_test:
      - {eval_time: 60s, alertname: IronKVShardDown, exp_alerts: []}
      - eval_time: 2m
        alertname: IronKVShardDown
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv, shard: s2}
            exp_annotations:
              summary: "s2 has no leader: its slots are not served"
              description: "Too few of its nodes are up, they do not reach each other, or all have lost their disks. Run `ironkv doctor`."

  - name: slots stay frozen, and a follower that was cut off during a hand-over does not count
    interval: 10s
    input_series:
      - {series: 'ironkv_shard_held_seconds{job="ironkv", instance="a", shard="s1"}', values: "0 0.05 0 0+10x10"}
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="a"}', values: "1x15"}
      - {series: 'ironkv_shard_held_seconds{job="ironkv", instance="b", shard="s2"}', values: "0+10x15"}
      - {series: 'ironkv_raft_has_leader{job="ironkv", instance="b"}', values: "0x15"}
    alert_rule_test:
      - {eval_time: 30s, alertname: IronKVSlotsFrozen, exp_alerts: []}
      - eval_time: 60s
        alertname: IronKVSlotsFrozen
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv, shard: s1}
            exp_annotations:
              summary: "moving slots of s1 have been frozen for 30s"
              description: "Their requests get TRYAGAIN until the source, the target and the first shard have leaders."

  - name: a move is blocked
    interval: 10s
    input_series:
      - {series: 'ironkv_shard_move_blocked{job="ironkv", instance="a", shard="s1"}', values: "1x40"}
      - {series: 'ironkv_shard_move_blocked{job="ironkv", instance="b", shard="s1"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 4m, alertname: IronKVMoveBlocked, exp_alerts: []}
      - eval_time: 6m
        alertname: IronKVMoveBlocked
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, shard: s1}
            exp_annotations:
              summary: "a move of slots from s1 does not advance"
              description: "`ironkv shards status` names the obstacle."

  - name: one shard is a scrape behind during moves, one is stuck, and one was removed
    interval: 10s
    input_series:
      - {series: 'ironkv_shard_map_version{job="ironkv", instance="a", shard="s1"}', values: "5+1x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="a", shard="s1"}', values: "1x200"}
      - {series: 'ironkv_shard_map_version{job="ironkv", instance="b", shard="s2"}', values: "4+1x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="b", shard="s2"}', values: "1x200"}
      - {series: 'ironkv_shard_map_version{job="ironkv", instance="c", shard="s3"}', values: "5x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="c", shard="s3"}', values: "1x200"}
      - {series: 'ironkv_shard_map_version{job="ironkv", instance="d", shard="s4"}', values: "3x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="d", shard="s4"}', values: "0x200"}
    alert_rule_test:
      - {eval_time: 90s, alertname: IronKVShardMapLags, exp_alerts: []}
      - eval_time: 5m
        alertname: IronKVShardMapLags
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, shard: s3}
            exp_annotations:
              summary: "s3 has an old map of the slots"
              description: "It cannot write, or the first shard does not reach its cluster ports."

  - name: a removed shard still runs
    interval: 10s
    input_series:
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="a", shard="s1"}', values: "1x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="b", shard="s2"}', values: "0x200"}
    alert_rule_test:
      - {eval_time: 20m, alertname: IronKVShardNotInMap, exp_alerts: []}
      - eval_time: 31m
        alertname: IronKVShardNotInMap
        exp_alerts:
          - exp_labels: {severity: warning, job: ironkv, shard: s2}
            exp_annotations:
              summary: "s2 runs, but is not in the map"
              description: "Stop its nodes if it was removed. Otherwise run `ironkv shards add` again."

  - name: an archive begins after 20 minutes, and covers one shard of two
    interval: 10s
    input_series:
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="a", shard="s1"}', values: "1x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="b", shard="s2"}', values: "1x200"}
      - {series: 'ironkv_shard_in_map{job="ironkv", instance="c", shard="s3"}', values: "0x200"}
      - {series: 'ironkv_archive_lag_seconds{job="ironkv", instance="a", archive="x"}', values: "_x120 0x80"}
    alert_rule_test:
      - {eval_time: 19m, alertname: IronKVShardNotArchived, exp_alerts: []}
      - eval_time: 32m
        alertname: IronKVShardNotArchived
        exp_alerts:
          - exp_labels: {severity: critical, job: ironkv, shard: s2}
            exp_annotations:
              summary: "other shards have an archive, but s2 has none"
              description: "The cluster cannot be restored from the archive. The log of `ironkv archive` says why."
