"""`raft.priority`: when the leader hands over to a preferred node, and when it does not."""

import pytest

from ironkv.replication.leadership import automatic_transfer
from tests.support.virtual_cluster import Cluster, Maker

STABLE_MS = 1_500.0
SOON_MS = STABLE_MS + 1_000
"""Time within which a node without failures takes over."""


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster that node2 leads, although node1 has just become the preferred one."""
    monkeypatch.setattr(automatic_transfer, "STABLE_MS", STABLE_MS)
    made = make_cluster().boot()
    with monkeypatch.context() as patch:
        patch.setattr(automatic_transfer, "FORGIVEN_MS", 0.0)  # the first leader has not failed
        made.elect("node2")
    prefer(made, "node1", 2)
    return made


def prefer(cluster: Cluster, name: str, value: int) -> None:
    assert cluster.nodes[name].client().ask(f"CONFIG SET raft.priority {value}") == [b"OK"]


def leader_after(cluster: Cluster, ms: float) -> str:
    return cluster.advance(ms).leader().id


def time_until_leads(cluster: Cluster, name: str) -> float:
    began = cluster.now
    while leader_after(cluster, 100) != name:
        assert cluster.now - began < 20 * STABLE_MS
    return cluster.now - began


def restart_preferred(cluster: Cluster) -> None:
    cluster.crash("node1")
    cluster.elect()
    cluster.boot("node1")
    prefer(cluster, "node1", 2)


def test_highest_priority_takes_over_in_one_step_once_it_is_stable(cluster: Cluster) -> None:
    prefer(cluster, "node3", 1)
    term = cluster.leader().core.term
    assert leader_after(cluster, STABLE_MS - 100) == "node2"
    assert leader_after(cluster, 2 * SOON_MS) == "node1"
    assert cluster.leader().core.term == term + 1


def test_equal_priority_changes_nothing(cluster: Cluster) -> None:
    prefer(cluster, "node2", 2)
    assert leader_after(cluster, 2 * SOON_MS) == "node2"


def test_node_with_gaps_does_not_take_over_and_blocks_no_other(cluster: Cluster) -> None:
    prefer(cluster, "node3", 1)
    for _ in range(4):
        assert leader_after(cluster, STABLE_MS / 2) != "node1"
        cluster.isolate("node1")
        cluster.advance(700).heal(lose=True)
    assert cluster.leader().id == "node3"


def test_node_whose_disk_lags_does_not_take_over(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = cluster.leader()
    monkeypatch.setattr(cluster.nodes["node1"], "finish", lambda: False)
    client = leader.client()
    for count in range(1, 2 * int(SOON_MS) // 100):
        assert client.ask("INCR n") == [count], "no transfer holds the writes"
        cluster.advance(100)
    assert cluster.leader() is leader


def test_flapping_node_waits_twice_as_long_each_time(cluster: Cluster) -> None:
    time_until_leads(cluster, "node1")
    for factor in (1, 2, 4):
        restart_preferred(cluster)
        assert factor * STABLE_MS <= time_until_leads(cluster, "node1") <= factor * STABLE_MS + 1_000


def test_failed_transfers_become_rarer(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster.nodes["node1"].core, "_on_timeout_now", lambda *_: None)
    changes: list[bool] = []
    cluster.leader().group.events.transfer_changed.subscribe(changes.append)
    assert leader_after(cluster, 7 * STABLE_MS) == "node2"
    assert changes == [True, False] * 3


@pytest.mark.parametrize("order", ["RAFT TRANSFER node3", "FAILOVER TO 10.0.0.1 7002"])
def test_named_leader_stays_until_the_next_election(cluster: Cluster, order: str) -> None:
    assert cluster.leader().client().ask(order) == [b"OK"]
    cluster.crash("node2")
    assert leader_after(cluster, 2 * SOON_MS) == "node3"
    cluster.boot("node2").advance(1_000).elect("node2")
    assert leader_after(cluster, SOON_MS) == "node1"


def test_leader_that_is_named_itself_stays(cluster: Cluster) -> None:
    assert cluster.nodes["node3"].client().ask("RAFT TRANSFER node2") == [b"OK"]
    assert leader_after(cluster, 2 * SOON_MS) == "node2"


def test_drained_node_takes_over_only_after_its_restart(cluster: Cluster) -> None:
    time_until_leads(cluster, "node1")
    assert cluster.leader().client().ask("RAFT TRANSFER") == [b"OK"]
    assert leader_after(cluster, 2 * SOON_MS) != "node1"
    restart_preferred(cluster)
    assert leader_after(cluster, SOON_MS) == "node1"


def test_stopping_node_does_not_take_over(cluster: Cluster) -> None:
    cluster.advance(STABLE_MS - 100)
    cluster.nodes["node1"].features.automatic_transfer.leave()
    assert leader_after(cluster, SOON_MS) == "node2"
