"""Diagnosis: judges a cluster by the facts that its nodes report, and says what to do.

`judgment.judge` is the only judge of health. The doctor, `ironkv status`, the console, /health and the alerts
all show its findings. This package collects nothing itself.

    findings           one finding: its severity and its text
    node_status        facts about one node
    health_checks      the facts that each kind of check gets
    judgment           runs all checks, also those of the modules

    cluster_checks     which nodes are up, the leader, links, versions, clocks and access
    node_checks        what keeps a running node from serving
    setting_checks     settings that differ between nodes
    credential_checks  certificates and secrets
    connection_checks  failed lookups, and failed connections between shards
    proxy_checks       proxies
    cpu_checks         the CPU use of nodes and proxies
    host_checks        the nodes' machines
"""
