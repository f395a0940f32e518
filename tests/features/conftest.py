"""Virtual nodes (`tests.support.virtual_cluster`) for the tests of features."""

import pytest

from tests.features.session import Session
from tests.node.conftest import cluster, leader, make_cluster  # noqa: F401
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


@pytest.fixture
def node(make_cluster: Maker) -> VirtualNode:  # noqa: F811
    """Return a node without a cluster."""
    return make_cluster(1).boot().elect()


@pytest.fixture
def session(node: VirtualNode) -> Session:
    return Session(node)


@pytest.fixture
def degraded(make_cluster: Maker) -> Cluster:  # noqa: F811
    """Return a cluster that presents itself as a Redis Cluster. node1 leads node2, and node3 is down."""
    made = make_cluster(on_follower_write="redirect").boot()
    made.elect("node1")
    made.advance(200).crash("node3")
    Session(made.leader()).do("SET written 1")
    return made.advance(200)
