from tests.features.conftest import node
from tests.node.conftest import cluster, leader, make_cluster

__all__ = ["cluster", "leader", "make_cluster", "node"]
