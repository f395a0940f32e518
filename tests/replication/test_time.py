"""Cluster time as clients see it, with wrong clocks and leader changes."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.system.clock import SLOW_RATE
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.wall_clocks import HOUR, YEAR, off_by, right_now

pytestmark = pytest.mark.extended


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


def test_cluster_time_that_is_ahead_runs_slowly_across_elections(make_cluster: Maker) -> None:
    cluster = make_cluster(walls=dict.fromkeys(["node1", "node2", "node3"], 2_000.0))
    cluster.boot().elect("node1").client().ask("SET a 1 PX 100000")
    for node in cluster.nodes.values():
        node.wall_off_ms = 0.0
    left_ms = 100_000
    for name in ("node1", "node2", "node3"):
        leader = cluster.elect(name)
        for _ in range(12):
            cluster.advance(500)
            before_ms = left_ms
            (left_ms,) = leader.client().ask("PTTL a")
            assert left_ms <= before_ms - 449
    assert off_by(cluster.elect("node1")) == pytest.approx(500, abs=100)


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


def test_keys_are_purged_while_scripts_that_log_nothing_keep_the_leader_busy(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)  # each script moves to a thread
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    leader.script_ms = 500
    leader.client().ask("SET a 1 PX 100")
    script = encode(["EVAL", "for i = 1, 100000 do end", 0])
    clients = [leader.client().raw(script) for _ in range(3)]
    for _ in range(50):
        cluster.advance(100)
        for client in clients:
            if client.take():
                client.raw(script)
    assert len(leader.keyspace.database(0)) == 0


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


READS = {
    "GET k": None,
    "PTTL k": -2,
    "EXISTS k h": 0,
    "HGET h f": None,
    "HPTTL h FIELDS 1 f": [-2],
    "KEYS *": [],
    "SCAN 0 COUNT 100000": [b"0", []],
    "RANDOMKEY": None,
    "MULTI;GET k;EXEC": [None],
    "EVAL_RO return(redis.call('GET','k')) 0": None,
    "MULTI;EVAL_RO return(redis.call('HGET','h','f')) 0;EXEC": [None],
}
"""Reads, and their last reply once the key `k` and the only field of `h` have expired."""


def let_expire(cluster: Cluster) -> None:
    """Let a key and a field expire at the beginning of a second, long before the leader would log that."""
    cluster.advance(1024 - right_now(cluster) % 1024)
    assert cluster.leader().client().ask("SET k 1 PX 100", "HSETEX h PX 100 FIELDS 1 f v") == [b"OK", 1]
    cluster.advance(101)


@pytest.mark.parametrize("reads", ["lease", "read_index"])
def test_no_node_returns_what_has_expired(make_cluster: Maker, reads: str) -> None:
    cluster = make_cluster(reads=reads).boot()
    leader = cluster.elect("node1")
    for node in (leader, cluster.nodes["node2"]):
        for commands, reply in READS.items():
            let_expire(cluster)
            assert node.client().ask(*commands.split(";"))[-1] == reply, commands
            assert leader.keyspace.stamp_ms == right_now(cluster), "the expiry is logged before it is shown"


def test_a_follower_asks_for_one_tick_and_only_if_a_read_needs_it(cluster: Cluster) -> None:
    leader = cluster.leader()
    client = cluster.followers()[0].client()
    leader.client().ask("SET other 1 PX 9000")
    let_expire(cluster)
    before = leader.core.last_index
    assert client.ask("GET other") == [b"1"]
    assert leader.core.last_index == before
    replies = client.ask("PING", "GET k", *["MULTI", "PUBLISH c m", "GET k", "EXEC"] * 3, "GET other")
    assert replies == [b"PONG", None, *[b"OK", b"QUEUED", b"QUEUED", [0, None]] * 3, b"1"]
    assert leader.core.last_index == before + 1


def test_a_follower_reads_at_the_time_of_the_leader(cluster: Cluster) -> None:
    follower = cluster.followers()[0]
    cluster.leader().client().ask("SET k 1 PX 5000")
    follower.group.time.heard_leader(right_now(cluster) + 60_000, cluster.now)  # as after long drift
    cluster.advance(1_234)
    assert follower.client().ask("PTTL k") == [5_000 - 1_234]


@pytest.mark.parametrize("logs_ticks", [True, False])
def test_a_follower_waits_if_the_leader_ignores_its_request(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, logs_ticks: bool
) -> None:
    """The request may also be lost with its connection."""
    leader = cluster.leader()
    client = cluster.followers()[0].client()
    monkeypatch.setattr(leader.server.ticks, "_on_request", lambda time_ms: None)
    leader.driver.expires_actively = logs_ticks
    let_expire(cluster)
    assert client.ask("GET k", "PING") == []
    cluster.advance(2_500)
    reply, pong = client.take()
    assert reply is None if logs_ticks else reply.startswith("-CLUSTERDOWN")
    assert pong == b"PONG"


@pytest.mark.parametrize("successor", ["node2", "node3"])
def test_a_read_that_waits_for_a_tick_survives_a_failover(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, successor: str
) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    monkeypatch.setattr(leader.server.ticks, "_on_request", lambda time_ms: None)
    let_expire(cluster)
    assert client.ask("GET k") == []
    cluster.elect(successor)
    cluster.advance(200)
    assert client.take() == [None]


@pytest.mark.parametrize("node", ["node1", "node2"])
def test_a_cached_key_is_invalidated_soon_after_its_deadline(make_cluster: Maker, node: str) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    cluster.advance(1024 - right_now(cluster) % 1024)
    cluster.leader().client().ask("SET k 1 PX 100")
    client = cluster.nodes[node].client()
    assert client.ask("HELLO 3", "CLIENT TRACKING ON", "GET k")[-1] == b"1"
    cluster.advance(300)
    assert client.take() == [[b"invalidate", [b"k"]]]


def test_expired_keys_are_deleted_without_being_read(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    assert leader.client().ask("SET a 1 PX 500", "SADD b 1", "PEXPIRE b 700") == [b"OK", 1, 1]
    cluster.advance(3_000)
    assert [len(node.keyspace.database(0)) for node in cluster.nodes.values()] == [0, 0, 0]


@pytest.mark.slow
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
        assert "off the cluster clock: using the cluster clock" in caplog.text
    (left,) = client.ask("PTTL a")
    assert client.ask("SET lock me NX PX 2000") == [b"OK"]
    cluster.advance(1_900)
    assert client.ask("SET lock you NX PX 2000") == [None]
    cluster.advance(2_000 / SLOW_RATE - 1_850)
    assert client.ask("SET lock you NX PX 2000") == [b"OK"]
    assert 0 < client.ask("PTTL a")[0] <= left - 2_000
    cluster.advance(60_000 / SLOW_RATE)
    assert [len(node.keyspace.database(0)) for node in cluster.nodes.values()] == [0] * size


def test_many_keys_that_expire_at_once_are_deleted_soon(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    assert set(leader.client().ask(*[f"SET k{n} v PX 100" for n in range(24_000)])) == {b"OK"}
    cluster.advance(2_500)
    assert [len(node.keyspace.database(0)) for node in cluster.nodes.values()] == [0, 0, 0]


def test_large_batches_delete_more_expired_keys_than_they_add(make_cluster: Maker) -> None:
    """When entries added more keys than they deleted, expired keys once accumulated without end."""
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
    assert follower.group._run_raft_timer(0.0) <= 20
