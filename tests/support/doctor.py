"""Invented reports of a healthy cluster, and what the doctor makes of them."""

from dataclasses import replace

from ironkv.admin.diagnosis import judgment
from ironkv.admin.diagnosis.findings import Finding
from ironkv.admin.diagnosis.node_status import NodeStatus

GIB = 1 << 30
INFO = {
    "ironkv_version": "1.0.0+3f2a9c1", "raft_role": "follower", "raft_leader": "node1", "raft_term": "3",
    "connected_clients": "10", "maxclients": "10000", "used_memory_rss": str(GIB),
    "total_system_memory": str(8 * GIB), "ironkv_snapshot_bytes": str(GIB),
    "host_clock_usec": "1000000000", "host_clock_source": "tsc", "host_clock_may_stop": "0",
    "host_cores": "4", "host_open_files": "20000", "host_disk_reserve": str(64 << 20),
    "ironkv_disk_bytes_spare": str(40 * GIB),
    "host_cluster_secret": "1a2b", "host_http_token": "none", "raft_feature_level": "2",
    "raft_cluster_id": "3c",
    "host_memory_swapped": "0", "host_overcommit_memory": "1", "host_thp": "always",
    "host_thp_defrag": "madvise", "host_somaxconn": "4096", "host_disk_filesystem": "ext4",
    "host_disk_options": "rw,relatime", "host_disk_total": str(100 * GIB), "host_disk_free": str(50 * GIB),
    "host_journal_writes": "1000", "host_journal_p50_usec": "900", "host_journal_p99_usec": "3000",
    "host_loop_samples": "6000", "host_loop_late_p99_usec": "900",
}  # fmt: skip
CONFIG = {
    "bind": "0.0.0.0", "requirepass": "***", "protected-mode": "yes", "cluster.enabled": "yes",
    "cluster.secret_file": "/etc/ironkv/secret", "cluster.allow_insecure": "no", "tls-cluster": "no",
    "raft.election_timeout_ms": "300", "raft.reads": "lease", "maxmemory": str(GIB),
    "server.on_follower_write": "forward", "cluster.compare_every_s": "300",
    "node.start_command": "systemctl start ironkv@{id}",
}  # fmt: skip
IDS = ("node1", "node2", "node3")


def cluster(**of_node2: str) -> list[NodeStatus]:
    """Return three healthy nodes, of which the second has these facts instead."""
    members = [{"id": name, "online": 1} for name in IDS]
    well = [
        NodeStatus(
            name, "127.0.0.1", 6379, dict(INFO), members, config=CONFIG, received_us=10**9, uncertain_us=500
        )
        for name in IDS
    ]
    well[0] = replace(well[0], info={**INFO, "raft_role": "leader"})
    info = {
        **INFO,
        **{
            k: v
            for k, v in of_node2.items()
            if k in INFO or k.startswith(("host_", "recent_", "paused_", "ironkv_", "connection_"))
        },
    }
    config = {**CONFIG, **{k: v for k, v in of_node2.items() if k in CONFIG}}
    well[1] = replace(well[1], info=info, config=config)
    return well


def judged(nodes: list[NodeStatus]) -> list[Finding]:
    return judgment.judge(judgment.ClusterFacts(nodes))


def wrong(nodes: list[NodeStatus]) -> list[Finding]:
    return [finding for finding in judged(nodes) if finding.is_problem]
