"""Real clusters, for the tests of the tools."""

from tests.cluster.conftest import cluster, shared_cluster

__all__ = ["cluster", "shared_cluster"]
