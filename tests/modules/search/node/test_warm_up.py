"""Readiness and `ironkv status` wait for the builds that follow a node's own start, and for no others."""

import pytest

from ironkv.features.health import warm_up
from ironkv.modules.search.node import indexing
from ironkv.replication.leadership import automatic_transfer
from ironkv.system.progress import CATCHING_UP
from ironkv.web import health
from ironkv.web.node_stats import collect_stats
from tests.modules.search.node.requests import CREATE, fill, info
from tests.support.exceptions import PlantedMemoryError
from tests.support.indexes import POISON, plant
from tests.support.node_reports import errors
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

BUILDING = {"warm": "building 1 search index"}
BUILD_MS = 2_500

pytestmark = pytest.mark.usefixtures("slowly")


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    """Return a cluster that node1 leads, with documents whose index takes two seconds to build."""
    made = make_cluster(3).boot()
    fill(made.elect("node1").client(), 200)
    return made


def restart(cluster: Cluster, *names: str) -> VirtualNode:
    """Start nodes again as a real process does, and return the last one."""
    for name in cluster.nodes.keys() & names:
        cluster.crash(name)
    cluster.boot(*names)
    for name in names:
        cluster.nodes[name].features.warm_up.begin()
    return cluster.nodes[names[-1]]


def unready(node: VirtualNode) -> dict[str, str]:
    return health.failures(health.readiness(collect_stats(node)))


def test_a_restarted_node_is_ready_once_it_has_built_its_indexes(cluster: Cluster) -> None:
    cluster.leader().client().ask(CREATE)
    node = restart(cluster, "node3")
    cluster.advance(200)
    assert unready(node) == BUILDING
    assert "node3 is still building 1 search index" in errors(cluster, cluster.leader())["warm-up"]
    assert node.client().ask("HGET d:0 t") == [b"red"]
    cluster.advance(BUILD_MS)
    assert (unready(node), errors(cluster, node)) == ({}, {})
    cluster.leader().client().ask("FT.CREATE later PREFIX 1 d: SCHEMA t TAG")
    cluster.advance(200)
    assert info(node.client())["search_indexes_building"] == "1"
    assert (unready(node), errors(cluster, node)) == ({}, {})


def test_a_node_is_not_ready_before_it_learns_of_an_index(cluster: Cluster) -> None:
    cluster.crash("node3")
    cluster.leader().client().ask(CREATE)
    cluster.advance(BUILD_MS)
    cluster.wires["node1", "node3"].clear()
    node = restart(cluster, "node3")
    cluster.cut.add(("node3", "node1"))  # the leader does not learn which entries the node lacks
    cluster.advance(200)
    assert unready(node) == {"warm": CATCHING_UP}
    cluster.heal()
    cluster.advance(500)
    assert unready(node) == BUILDING


def test_after_a_start_of_all_nodes_each_is_ready_with_the_first_leader(cluster: Cluster) -> None:
    cluster.leader().client().ask(CREATE)
    cluster.advance(100)
    restart(cluster, *cluster.names)
    leader = cluster.elect()
    assert info(leader.client())["search_indexes_building"] == "1"
    assert [unready(node) for node in cluster.nodes.values()] == [{}] * 3
    assert leader.client().ask("SET plain 1") == [b"OK"]
    assert "warm-up" in errors(cluster, leader), "a rolling restart must still wait"


def test_a_preferred_node_takes_over_after_its_build_and_any_leader_is_ready(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(automatic_transfer, "STABLE_MS", 0.0)
    cluster.leader().client().ask(CREATE)
    node = restart(cluster, "node3")
    node.settings.raft.priority = 1
    cluster.advance(1_200)
    assert cluster.leader().id == "node1"
    cluster.elect("node3")
    assert info(node.client())["search_indexes_building"] == "1"
    assert unready(node) == {}


def test_the_wait_lasts_as_long_as_there_is_progress(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(warm_up, "LIMIT_S", 1)
    cluster.leader().client().ask(CREATE)
    node = restart(cluster, "node3")
    cluster.advance(1_300)
    assert unready(node) == BUILDING
    monkeypatch.setattr(indexing, "PAUSE_S", 60.0)
    cluster.advance(2_200)
    assert info(node.client())["search_indexes_building"] == "1"
    assert unready(node) == {}


def test_a_broken_index_is_not_waited_for(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail() -> None:
        raise PlantedMemoryError

    plant(monkeypatch, fail)
    cluster.leader().client().ask(POISON, CREATE)
    node = restart(cluster, "node3")
    cluster.advance(BUILD_MS)
    assert info(node.client())["search_broken_indexes"] == "1"
    assert unready(node) == {}
