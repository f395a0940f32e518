"""Benchmarks (`tools/bench`): IronKV compared with a local redis-server, in one run on one machine.

    machine            cores, memory, disk and fsync latency of the machine
    servers            the servers that are compared
    driver             sends prepared requests, for loads that redis-benchmark cannot make
    regression         CPU time and memory compared with the previous version: the verdict of a run
    paired, history    the statistic of that verdict, and the code of an earlier commit
    headline           requests and jobs per second through the proxy, for the README
    workloads          CPU time for the mixed requests of typical applications
    ways               the same through the proxy and through a follower
    durable            SET beside a replicated Redis with WAITAOF
    job_queues         CPU time and commits for a job of BullMQ, Celery and RQ
    job_rates          Celery jobs per second that the cluster sustains behind the proxy, for the README
    proxy_connections  short connections through the proxy, and a failover with thousands of clients
    data_sets          memory for typical keys
    pauses             latency over time during a snapshot, mass expiry, UNLINK and FLUSHALL
    commands           CPU time of every data command
    key_sizes          the same with each option, on a small and a huge key, alone and in a script
    client_counts      requests beside 10 and 5,000 clients, waiters, subscriptions, consumers or users
    throughput         redis-benchmark against all of them, in turns
    cost, floor        CPU time of GET and SET, beside the least that these libraries need
    failover           pause in writes when the leader is killed, stopped or replaced
    faults             lost and doubled writes, errors and pauses, beside Redis with Sentinel
    join_under_load    write throughput while a node joins
    restart            time to restart with a long log
    connections        thousands of clients at once
    json_documents     JSON commands beside those for strings, and by the size of the document
    search             indexing, queries and the memory of an index
    overload           misbehaving and idle clients; cost of metrics, ACL, rate limits and TLS
    busy               elections and errors during heavy commands, with all cores busy
    report, goals      tables, JSON, and goals that are only reported
    plot               the chart of latencies in the documentation
    summary            the figures in the README and in the documentation

Each section fills a table of the documentation, which names its command, or is used by a check.

A shared machine is noisy. So the servers take turns within seconds, and each result is the median of several
rounds. A ratio is the median of the rounds' ratios, not the ratio of the medians. The number of rounds never
depends on a result. design/testing.md explains what fails a run.
"""
