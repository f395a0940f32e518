"""The fixtures of the tests of features, for the tests of all modules."""

from tests.features.conftest import degraded, node, session
from tests.node.conftest import cluster, leader, make_cluster

__all__ = ["cluster", "degraded", "leader", "make_cluster", "node", "session"]
