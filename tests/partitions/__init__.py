"""Applications behind two proxies with TLS, beside partitions, kills, freezes and slot moves.

The nodes, the checked keys, the indexes, the feed and the final restore are those of `tests.long_run`.
Here each node has a host of its own (`tests.chaos.network`).

    applications   transfers, pipelines, queues, a cache, subscribers and SCAN, each with its checks
    faults         partitions, restarts of a proxy, and workers that leave while all nodes are down
    run            the stages of one run

The run drops packets for 1 to 14 s between nodes, or between nodes and proxies. It requires the following:

- Transfers with WATCH, by three rivals that ignore the reply to WATCH: the sum stays the same, no update is
  lost or applied twice, and no read is stale.
- Pipelines of INCR, GET and MGET across shards: each reply has the value that the earlier replies explain.
- Queues whose workers come and go: no job reaches two workers, and no refused job appears. No job is lost,
  except at most one for each BLPOP whose outcome is unknown.
- Workers that leave while all nodes are down take none of the jobs that are pushed afterwards.
- A cache with CLIENT TRACKING gets an invalidation before any reply that shows a changed value.
- Subscribers get each acknowledged message once and in order, or their connection is closed.
- A SCAN whose calls span faults and slot moves finds exactly the keys that exist throughout.
"""
