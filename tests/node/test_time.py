"""Cluster time as clients see it, with wrong clocks and leader changes."""

from __future__ import annotations

import pytest

from tests.node.virtual import STARTED_MS, WALL_MS, Cluster, Maker, VirtualNode

HOUR = 3600 * 1000.0
YEAR = 365 * 24 * HOUR


def right_now(cluster: Cluster) -> float:
    return WALL_MS + cluster.now - STARTED_MS


def off_by(node: VirtualNode) -> float:
    """Return the error of a node's cluster time in ms."""
    return abs(node.replica.time.now_ms(node.cluster.now) - right_now(node.cluster))


def test_ttl_is_the_same_on_a_follower_whose_clock_is_ahead(make_cluster: Maker) -> None:
    cluster = make_cluster(walls={"node3": 5_000.0}).boot()
    leader = cluster.elect("node1")
    assert leader.client().ask("SET a 1 PX 60000", "PTTL a") == [b"OK", 60_000]
    assert cluster.nodes["node3"].client().ask("PTTL a") == [60_000]


def test_new_leader_with_a_fast_clock_does_not_shift_cluster_time(make_cluster: Maker) -> None:
    """Peers adopt the time in a new leader's first messages, so these must already use cluster time."""
    cluster = make_cluster(walls={"node1": YEAR}).boot()
    cluster.elect("node1")
    assert all(off_by(node) < 10 for node in cluster.nodes.values())
    cluster.crash("node1")
    leader = cluster.elect()
    assert leader.client().ask("SET a 1 PX 60000", "PTTL a") == [b"OK", 60_000]
    assert abs(leader.keyspace.stamp_ms - right_now(cluster)) < 10


def test_ttl_never_rises_at_a_failover(make_cluster: Maker) -> None:
    cluster = make_cluster(walls={"node2": -800.0, "node3": 700.0}).boot()
    client = cluster.elect("node1").client()
    assert client.ask("SET a 1 PX 100000", "PTTL a") == [b"OK", 100_000]
    left = 100_000
    for name in ("node2", "node3", "node1", "node2"):
        cluster.elect(name)
        for node in cluster.nodes.values():
            now_left = node.client().ask("PTTL a")[0]
            assert 0 < now_left <= left
            left = now_left


def test_a_jump_of_the_system_clock_expires_nothing(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    client = leader.client()
    assert client.ask("SET a 1 EX 3600") == [b"OK"]
    for node in cluster.nodes.values():
        node.wall_off_ms = YEAR
    cluster.advance(5_000)
    assert client.ask("SET b 1", "GET a") == [b"OK", b"1"]


def test_idle_cluster_writes_nothing(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    assert client.ask("SET a 1", "SET b 1 EX 100000") == [b"OK", b"OK"]
    before = cluster.leader().core.last_index
    cluster.advance(30_000)
    assert cluster.leader().core.last_index == before


def test_expiry_is_logged_once_and_deletes_the_key(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    assert client.ask("SET a 1 PX 500", "SET b 1") == [b"OK", b"OK"]
    before = cluster.leader().core.last_index
    cluster.advance(30_000)
    assert cluster.leader().core.last_index == before + 1
    for node in cluster.nodes.values():
        assert node.client().ask("DBSIZE", "GET a") == [1, None]


def test_expired_key_stays_expired_under_the_next_leader(make_cluster: Maker) -> None:
    """A read of an expired key first logs a tick, so the next leader's time starts at least there."""
    cluster = make_cluster(walls={"node1": 900.0, "node2": -900.0}).boot()
    client = cluster.elect("node1").client()
    assert client.ask("SET a 1 PX 300") == [b"OK"]
    cluster.advance(250)
    assert client.ask("GET a") == [b"1"]
    cluster.now += 51
    assert client.ask("GET a", "PING", "EXISTS a") == [None, b"PONG", 0]
    cluster.crash("node1")
    cluster.elect("node2")
    for node in cluster.nodes.values():
        assert node.client().ask("GET a") == [None]


@pytest.mark.parametrize("command", ["DEL h", "PEXPIRE h 10", "SET h v", "MOVE h 1", "HPERSIST h FIELDS 1 f"])
def test_leader_logs_no_ticks_for_field_deadlines_that_are_gone(cluster: Cluster, command: str) -> None:
    leader = cluster.leader()
    leader.client().ask("HSETEX h PX 3000 FIELDS 1 f v", command)
    cluster.advance(5_000)
    before = leader.core.last_index
    cluster.advance(1_000)
    assert leader.core.last_index == before


def test_expired_keys_are_deleted_without_being_read(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    assert leader.client().ask("SET a 1 PX 500", "SADD b 1", "PEXPIRE b 700") == [b"OK", 1, 1]
    cluster.advance(3_000)
    assert [len(node.keyspace.database(0)) for node in cluster.nodes.values()] == [0, 0, 0]


@pytest.mark.parametrize("in_good_order", [True, False])
@pytest.mark.parametrize("size", [1, 3])
def test_cluster_time_advances_after_all_clocks_were_set_back(
    make_cluster: Maker, size: int, in_good_order: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """The log holds the time. If cluster time waited for the clocks to catch up, no lock would expire."""
    names = [f"node{n + 1}" for n in range(size)]
    cluster = make_cluster(size, walls=dict.fromkeys(names, HOUR)).boot()
    assert cluster.elect().client().ask("SET a 1 PX 60000") == [b"OK"]
    cluster.advance(100)
    for name in names:
        if in_good_order:
            cluster.nodes[name].persistence.note_commit()
        cluster.crash(name)
    cluster.walls = {}
    cluster.boot()
    client = cluster.elect().client()
    if in_good_order:
        assert "off the cluster's: using the cluster's time" in caplog.text
    (left,) = client.ask("PTTL a")
    assert client.ask("SET lock me NX PX 2000") == [b"OK"]
    cluster.advance(1_900)
    assert client.ask("SET lock you NX PX 2000") == [None]
    cluster.advance(200)
    assert client.ask("SET lock you NX PX 2000") == [b"OK"]
    assert 0 < client.ask("PTTL a")[0] <= left - 2_000
    cluster.advance(60_000)
    assert [len(node.keyspace.database(0)) for node in cluster.nodes.values()] == [0] * size


def test_many_keys_that_expire_at_once_are_deleted_soon(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    assert set(leader.client().ask(*[f"SET k{n} v PX 100" for n in range(24_000)])) == {b"OK"}
    cluster.advance(2_500)
    assert [len(node.keyspace.database(0)) for node in cluster.nodes.values()] == [0, 0, 0]


def test_large_batches_delete_more_expired_keys_than_they_add(make_cluster: Maker) -> None:
    """An entry deletes at most 1,000 expired keys.

    When entries added more keys than that, expired keys once accumulated without end.
    """
    cluster = make_cluster().boot()
    leader = cluster.elect()
    client = leader.client()
    client.ask(*[f"SET k{n} v PX 100" for n in range(12_000)])
    cluster.now += 2_500
    for start in (100_000, 200_000):
        client.ask(*[f"SET k{n} v PX 100000" for n in range(start, start + 2_500)])
    dead = len(leader.keyspace.database(0)) - 5_000
    assert dead < 12_000 - 5_000


def test_new_leader_sends_heartbeats_before_others_time_out(cluster: Cluster) -> None:
    """A follower may be elected between two calls of its timer."""
    follower = cluster.followers()[0]
    follower.settings.raft.election_timeout_ms = 60
    assert follower._run_raft_timer(0.0) <= 20
