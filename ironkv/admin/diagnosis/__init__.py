"""Diagnosis: judges a cluster by the facts that its nodes report, and says what to do.

`ironkv doctor` and the console show the same findings. This package collects nothing itself.

    findings        one finding: its severity and its text
    node_status     facts about one node, and its most important problem
    cluster_checks  checks across the nodes
    archive_checks  checks of the archives
    shard_checks    checks across shards
    host_checks     checks of the nodes' machines
"""
