"""A leader that applies a long entry answers nobody. That is an outage, so no failover timeout runs."""

from functools import partial

import pytest

from ironkv.request_rules.outage import FAILOVER_S
from tests.support.proxy_outages import Outage
from tests.support.virtual_cluster import Maker
from tests.support.virtual_proxy import FAIL_FAST_PORT

pytestmark = pytest.mark.extended

TIMEOUT_MS = 4_000
BLOCKED_MS = 3 * TIMEOUT_MS
LARGE = b"x" * 5_000
"""A reply that is too large to be stored."""


def prepared(make_cluster: Maker, way: str) -> Outage:
    outage = Outage(partial(make_cluster, max_kept_reply=1_000), way, TIMEOUT_MS)
    assert outage.read(f"RPUSH jobs {LARGE.decode()}") == 1
    return outage


def send_heartbeats(outage: Outage, ms: int, *, is_blocked: bool = True) -> None:
    """Let `ms` pass, in which the followers get nothing but busy heartbeats from node1."""
    cluster = outage.cluster
    term = cluster.nodes["node1"].core.term
    for _ in range(ms // 100):
        for name in ("node2", "node3"):
            events = cluster.nodes[name].peer_events
            events.on_busy_heartbeat("node1", term)
            if is_blocked:
                events.on_blocked("node1", term)
        cluster.advance(100)


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_clients_get_their_replies_from_a_leader_that_is_slower_than_its_followers(
    make_cluster: Maker, way: str
) -> None:
    outage = prepared(make_cluster, way)
    reader = outage.connect()
    writer = outage.connect()
    outage.cluster.advance(100)
    leader = outage.cluster.leader()
    leader.pause()
    outage.client.send("LPOP jobs")
    reader.send("GET k")
    send_heartbeats(outage, BLOCKED_MS // 2)
    writer.send("INCR n")
    send_heartbeats(outage, BLOCKED_MS // 2)
    assert outage.cluster.nodes["node2"].group.leader_watch.is_outage
    leader.resume()
    outage.cluster.advance(1_000)
    assert [outage.client.take(), reader.take(), writer.take()] == [[LARGE], [b"v"], [1]]
    assert not outage.cluster.nodes["node2"].group.leader_watch.writes_wait_for_commit


def test_proxy_keeps_the_link_of_a_write_while_all_nodes_are_blocked(make_cluster: Maker) -> None:
    outage = prepared(make_cluster, "proxy")
    for node in outage.cluster.nodes.values():
        node.pause()
    assert outage.codes("LPOP jobs", ms=BLOCKED_MS) == []
    for node in outage.cluster.nodes.values():
        node.resume()
    assert outage.codes(ms=1_000) == [LARGE]


def test_a_leader_that_freezes_during_the_entry_is_replaced(make_cluster: Maker) -> None:
    outage = prepared(make_cluster, "proxy")
    outage.cluster.leader().pause()
    outage.client.send("INCR n")
    send_heartbeats(outage, BLOCKED_MS)
    assert outage.codes(ms=2_000) == [1]


def test_a_proxy_that_is_cut_off_gives_its_error_once_the_leader_commits_again(make_cluster: Maker) -> None:
    outage = prepared(make_cluster, "proxy")
    assert outage.proxy is not None
    leader = outage.cluster.leader()
    leader.pause()
    outage.client.send("INCR n")
    outage.proxy.mute("node1")
    send_heartbeats(outage, BLOCKED_MS)
    assert outage.client.take() == []
    leader.resume()
    assert outage.codes(ms=TIMEOUT_MS + 1_000) == ["-UNKNOWN"]


def test_answers_to_probes_alone_are_no_outage(make_cluster: Maker) -> None:
    """The leader's event loop runs, so the fault may be this follower's alone."""
    outage = prepared(make_cluster, "follower")
    outage.cluster.leader().pause()
    send_heartbeats(outage, 2_000)
    assert outage.survivor.group.leader_watch.writes_wait_for_commit
    send_heartbeats(outage, 500, is_blocked=False)
    assert not outage.survivor.group.leader_watch.writes_wait_for_commit


def freeze_majority(outage: Outage) -> None:
    """Stop node1 and node3 as SIGSTOP does: their kernels still acknowledge the probes of node2."""
    outage.cluster.nodes["node2"].links.is_busy = lambda peer: True
    for name in ("node1", "node3"):
        outage.cluster.nodes[name].pause()


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_writes_of_clients_that_leave_a_frozen_majority_are_dropped(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way, 10_000)
    freeze_majority(outage)
    outage.cluster.advance(1_000 * FAILOVER_S + 200)
    for _ in range(9):
        outage.client = outage.connect()
        outage.codes("RPUSH jobs job", ms=200)
        outage.half_close()
    outage.cluster.advance(300)
    for node in outage.cluster.nodes.values():
        node.resume()
    outage.client = outage.connect()
    assert outage.codes("RPUSH jobs job", ms=5_000) == [1]
    assert outage.read("LLEN jobs") == 1


def test_the_fail_fast_port_counts_the_silence_of_a_frozen_leader(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy", 10_000)
    freeze_majority(outage)
    outage.cluster.advance(1_000 * FAILOVER_S + 200)
    outage.client = outage.proxy.client(port=FAIL_FAST_PORT)
    assert outage.codes("INCR n", ms=300) == ["-CLUSTERDOWN"]


@pytest.mark.parametrize("sign", ["answered probes", "a large message"])
def test_a_follower_behind_a_slow_link_sees_no_outage(make_cluster: Maker, sign: str) -> None:
    outage = Outage(make_cluster, "follower", 10_000)
    cluster, follower = outage.cluster, outage.survivor
    follower.links.is_busy = lambda peer: True
    follower.links.is_transferring = sign == "a large message"
    cluster.cut.add(("node1", "node2"))
    outage.client.send("INCR n")
    outage.half_close()
    for _ in range(50):
        if sign == "answered probes":
            follower.peer_events.on_busy_heartbeat("node1", follower.core.term)
        cluster.advance(100)
        assert not follower.group.leader_watch.writes_wait_for_commit
    cluster.heal()
    assert outage.codes(ms=1_000) == [1]


def test_the_time_between_two_rare_heartbeats_is_no_silence(make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.raft = {"heartbeat_ms": 2_000, "election_timeout_ms": 6_000}
    cluster.boot()
    cluster.elect("node1")
    for _ in range(50):
        cluster.advance(100)
        assert not cluster.nodes["node2"].group.leader_watch.writes_wait_for_commit
