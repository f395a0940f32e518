"""Real nodes for tests, in child processes, on free ports and in temporary directories."""

from ironkv.local.cluster import TIMEOUT, NeverHappened, NodeSet, Sections, wait_for
from ironkv.local.nodes import Node
from ironkv.testing.cluster import Cluster, surroundings
from ironkv.testing.ports import free_ports

__all__ = [
    "TIMEOUT", "Cluster", "NeverHappened", "Node", "NodeSet", "Sections", "free_ports", "surroundings",
    "wait_for",
]  # fmt: skip
