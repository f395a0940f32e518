"""Health checks: they turn the INFO fields and settings of the nodes into findings, each with a remedy.

`judgment.judge` runs all checks. The doctor, `ironkv status`, the console, /health and the alerts all show
its findings, so they always agree. The callers query the nodes: this package does no I/O.

    findings           one finding: its severity and its text
    node_status        the replies of one node, on which the checks work
    health_checks      the kinds of check, by the nodes that they look at
    judgment           runs all checks, also those of the modules
    cluster_checks     which nodes are up, the leader, links, versions, clocks and access
    node_checks        what keeps a running node from serving
    setting_checks     settings that differ between nodes
    credential_checks  certificates and secrets
    connection_checks  failed DNS lookups, and failed connections between shards
    proxy_checks       proxies
    version_checks     nodes and proxies that are too old for this version
    cpu_checks         the CPU use of nodes and proxies
    host_checks        the nodes' machines
"""
