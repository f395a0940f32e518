"""A leader that applies a long entry answers nobody. That is an outage, so no failover timeout runs."""

from functools import partial

import pytest

from tests.support.proxy_outages import Outage
from tests.support.virtual_cluster import Maker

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
