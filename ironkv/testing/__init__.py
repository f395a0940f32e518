"""Real nodes for tests: in child processes, on free ports and in temporary directories.

    with Server() as server:
        redis.Redis.from_url(server.url).ping()
    with Cluster(3) as cluster:
        cluster.kill_leader()

No node outlives the process that started it (`watchdog`). `ironkv.pytest_plugin` offers both as fixtures.
docs/testing.md is the guide.
"""

from ironkv.admin.local.cluster import TIMEOUT, NeverHappened, NodeSet, Sections, wait_for
from ironkv.admin.local.nodes import Node
from ironkv.testing.cluster import Cluster
from ironkv.testing.ports import free_ports
from ironkv.testing.server import Server
from ironkv.testing.sharded import ShardedCluster
from ironkv.testing.workspace import surroundings

__all__ = [
    "TIMEOUT", "Cluster", "NeverHappened", "Node", "NodeSet", "Sections", "Server", "ShardedCluster",
    "free_ports", "surroundings", "wait_for",
]  # fmt: skip
