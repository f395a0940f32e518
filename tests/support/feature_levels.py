"""Virtual nodes that are upgraded to the next feature level (`versions`)."""

import pytest

from ironkv.state.tables import feature_level
from tests.support.versions import NEW, OLD
from tests.support.virtual_cluster import Cluster, Maker


def upgrade(cluster: Cluster, *names: str) -> None:
    """Restart nodes with the next version."""
    for name in names:
        cluster.levels[name] = NEW
        if name in cluster.nodes:
            cluster.crash(name)
        cluster.boot(name).advance(1_000)


def levels(cluster: Cluster) -> set[int]:
    return {node.keyspace.feature_level for node in cluster.nodes.values()}


def hold(cluster: Cluster, name: str, value: str) -> None:
    assert cluster.nodes[name].client().ask(f"CONFIG SET cluster.hold_feature_level {value}") == [b"OK"]


@pytest.fixture
def held(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster whose nodes are all upgraded, and in which only node3 holds the level."""
    monkeypatch.setattr(feature_level, "OLDEST_PEER", OLD)
    cluster = make_cluster().boot()
    assert cluster.elect("node1").client().ask("SET a x") == [b"OK"]
    upgrade(cluster, "node3")
    hold(cluster, "node3", "yes")
    upgrade(cluster, "node1", "node2")
    return cluster
