"""Applications behind two proxies with TLS, beside partitions, kills, freezes and slot moves.

The nodes, the checked keys, the indexes, the feed and the final restore are those of `tests.long_run`.
Here each node has a host of its own (`tests.chaos.network`).

    applications   transfers, pipelines, queues, a cache, subscribers and SCAN, each with its checks
    faults         partitions, restarts of a proxy, and workers that leave while all nodes are down
    run            the stages of one run

docs/internals/testing.md#partitions describes the checks.
"""
