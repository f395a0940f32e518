"""Wall clocks of virtual nodes that are right, or wrong by a known time."""

from tests.support.virtual_cluster import STARTED_MS, WALL_MS, Cluster, VirtualNode

HOUR = 3600 * 1000.0
YEAR = 365 * 24 * HOUR


def right_now(cluster: Cluster) -> float:
    return WALL_MS + cluster.now - STARTED_MS


def off_by(node: VirtualNode) -> float:
    """Return the error of a node's cluster time in ms."""
    return abs(node.group.time.now_ms(node.cluster.now) - right_now(node.cluster))
