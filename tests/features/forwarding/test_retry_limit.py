"""A request that costs two leaders is not sent to a third (`request_rules.retry_limit`)."""

import logging
from collections.abc import Callable
from typing import Any

import pytest

from ironkv.request_rules.retry_limit import NOT_READ, NOT_REPEATED
from tests.support.marks import MARK, Marks
from tests.support.virtual_cluster import Client, Cluster, Maker

REFUSED = f"-{NOT_REPEATED}"
UNREAD = f"-{NOT_READ}"
SENDER = "node5"
"""Node of the clients. It never leads unless a test says so."""


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(5, on_follower_write="forward").boot()
    cluster.elect("node1")
    assert cluster.nodes[SENDER].client().ask("SET opened session") == [b"OK"]
    return cluster.advance(100)


@pytest.fixture
def marks(cluster: Cluster) -> Marks:
    return Marks(cluster, spared=SENDER)


def _lose_leader(cluster: Cluster, marks: Marks, then: Callable[[], object] = lambda: None) -> None:
    """Kill the leader, call `then`, and wait for the next leader."""
    marks.kill(cluster.leader().id)
    then()
    marks.await_leader()


def _hold_writes(cluster: Cluster, but: str = "") -> None:
    """Keep forwarded writes unanswered at whichever node leads."""
    for name, node in cluster.nodes.items():
        if name not in (SENDER, but):
            node.client().ask("CLIENT PAUSE 600000 WRITE")


def _release_writes(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        node.client().ask("CLIENT UNPAUSE")
    cluster.advance(100)


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize(
    ("requests", "replies"),
    [
        ([f"SET k {MARK}"], [REFUSED]),
        ([f"EVAL return(redis.call('incr','k')) 0 {MARK}"], [REFUSED]),
        (["INCR k", f"GET {MARK}", "INCR k"], [REFUSED] * 3),
        (["MULTI", "INCR k", f"SET k {MARK}", "EXEC"], [b"OK", b"QUEUED", b"QUEUED", REFUSED]),
        ([f"BLPOP {MARK} 0"], [REFUSED]),
        ([f"WATCH {MARK}", "MULTI", "INCR k", "EXEC"], [REFUSED, b"OK", b"QUEUED", None]),
    ],
    ids=["write", "script", "pipeline", "transaction", "blocking", "watch"],
)
def test_request_costs_two_leaders_at_most(
    cluster: Cluster, marks: Marks, requests: list[str], replies: list[Any]
) -> None:
    client = cluster.nodes[SENDER].client().send(*requests, "PING", "GET k", "INCR other")
    marks.run(2_500)
    assert len(marks.hit_terms) == 2
    assert client.take() == [*replies, b"PONG", None, 1]


def test_request_stalls_two_leaders_at_most(cluster: Cluster, marks: Marks) -> None:
    marks.fault = "stall"
    client = cluster.nodes[SENDER].client().send("INCR k", f"GET {MARK}")
    marks.run(3_000)
    assert (client.take(), len(marks.hit_terms)) == ([REFUSED] * 2, 2)


def test_log_names_the_command_and_the_client(
    cluster: Cluster, marks: Marks, caplog: pytest.LogCaptureFixture
) -> None:
    client = cluster.nodes[SENDER].client().send("MULTI", f"SET k {MARK}", "EXEC")
    with caplog.at_level(logging.WARNING, "ironkv.request_rules.retry_limit"):
        marks.run(2_500)
    (line,) = [
        record.getMessage() for record in caplog.records if record.name == "ironkv.request_rules.retry_limit"
    ]
    assert f"set of client id={client.connection.id} addr=127.0.0.1:5555 user=default" in line
    assert MARK not in line


def test_kept_replies_are_passed_on_and_do_not_renew_the_count(cluster: Cluster, marks: Marks) -> None:
    client = cluster.nodes[SENDER].client()
    marks.waits_for_earlier_writes = True
    cluster.cut.add(("node1", SENDER))
    client.send("INCR k", f"SET k {MARK}")
    marks.run(100)
    cluster.heal(lose=True)
    marks.run(2_500)
    assert (client.take(), len(marks.hit_terms)) == ([1, REFUSED], 2)
    assert client.ask("GET k") == [b"1"]


def test_write_that_happens_at_the_second_lost_leader_gets_its_reply(cluster: Cluster, marks: Marks) -> None:
    _hold_writes(cluster)
    client = cluster.nodes[SENDER].client().send("INCR k")
    _lose_leader(cluster, marks)
    second = cluster.leader()
    cluster.cut.add((second.id, SENDER))
    second.client().ask("CLIENT UNPAUSE")
    _lose_leader(cluster, marks, lambda: cluster.heal(lose=True))
    assert client.take() == [1]


@pytest.mark.extended
@pytest.mark.parametrize("request_", [f"SET k {MARK}", f"BLPOP {MARK} 0", f"SET opened {MARK} NX"])
def test_deposed_leader_counts_itself(cluster: Cluster, marks: Marks, request_: str) -> None:
    marks.fault = "stall"
    client = cluster.nodes["node1"].client().send(request_)
    marks.run(100)
    marks.spare("node1")
    marks.run(3_500)
    assert (client.take(), len(marks.hit_terms)) == ([REFUSED], 2)
    marks.hit_terms.clear()
    marks.fault = "crash"
    client.send(f"SET k {MARK}")
    marks.run(2_500)
    assert (client.take(), len(marks.hit_terms)) == ([REFUSED], 2), "the next request has its own count"


@pytest.mark.extended
def test_transfers_do_not_count(cluster: Cluster, marks: Marks) -> None:
    _hold_writes(cluster)
    client = cluster.nodes[SENDER].client().send("INCR k")
    for name in ("node2", "node3", "node4"):
        cluster.elect(name)
    _lose_leader(cluster, marks)
    cluster.elect("node1")
    _release_writes(cluster)
    assert client.take() == [1]


@pytest.mark.extended
def test_leaders_that_only_step_down_do_not_count(cluster: Cluster, marks: Marks) -> None:
    _hold_writes(cluster)
    client = cluster.nodes[SENDER].client().send("INCR k")
    for _ in range(3):
        leader = cluster.advance(100).leader()
        cluster.cut |= {(name, leader.id) for name in cluster.names}
        cluster.advance(2_000)
        assert not leader.leading
        cluster.heal()
        marks.await_leader()
    _release_writes(cluster)
    assert client.take() == [1]


@pytest.mark.extended
def test_broken_links_do_not_count(cluster: Cluster, marks: Marks) -> None:
    _hold_writes(cluster)
    client = cluster.nodes[SENDER].client().send("INCR k")
    for _ in range(3):
        cluster.advance(50)
        cluster.nodes["node1"].peer_events.on_disconnect(SENDER)
        cluster.nodes[SENDER].peer_events.on_disconnect("node1")
    cluster.advance(200)
    _lose_leader(cluster, marks)
    _release_writes(cluster)
    assert client.take() == [1]


@pytest.mark.extended
@pytest.mark.parametrize("node", [SENDER, "node1"])
def test_waiting_does_not_count(cluster: Cluster, marks: Marks, node: str) -> None:
    clients: list[Client] = [
        cluster.nodes[node].client().send(request) for request in ("BLPOP q 0", "XREAD BLOCK 0 STREAMS s $")
    ]
    cluster.advance(100)
    _hold_writes(cluster, but="node1")
    cluster.isolate("node1")
    cluster.advance(2_000).heal(lose=True)
    marks.spare("node1")
    marks.await_leader()
    for _ in range(2):  # the first of these leaders holds the BLPOP back, so it counts as running there
        _lose_leader(cluster, marks)
        _release_writes(cluster)
    cluster.leader().client().ask("RPUSH q a", "XADD s 1-1 f v")
    cluster.advance(100)
    assert [client.take() for client in clients] == [[[b"q", b"a"]], [[[b"s", [[b"1-1", [b"f", b"v"]]]]]]]


def test_half_closed_client_gets_its_writes_but_no_second_read(cluster: Cluster, marks: Marks) -> None:
    _hold_writes(cluster)
    client = cluster.nodes[SENDER].client()
    client.send("INCR k", f"GET {MARK}", "GET k", "INCR k", "INCR k", "GET k", "PING", "GET k")
    cluster.settle()
    client.half_close()
    _lose_leader(cluster, marks)
    _release_writes(cluster)
    assert client.take() == [1, UNREAD, UNREAD, 2, 3, UNREAD, b"PONG", b"3"]
    assert client.transport.closed
    assert not marks.hit_terms


def test_requests_of_a_broken_connection_are_dropped(cluster: Cluster, marks: Marks) -> None:
    client = cluster.nodes[SENDER].client().send("INCR k", f"GET {MARK}")
    marks.run(100)
    client.vanish()
    marks.run(2_500)
    assert len(marks.hit_terms) == 1


@pytest.mark.extended
def test_deposed_leader_does_not_forward_for_another_node(cluster: Cluster, marks: Marks) -> None:
    """The XREAD has no record, so its run is not interrupted when node1 loses the lead."""
    client = cluster.nodes[SENDER].client()
    cluster.nodes["node1"].client().ask("CLIENT PAUSE 300 ALL")
    client.ask("XREAD BLOCK 0 STREAMS s $")
    cluster.isolate(SENDER)
    cluster.nodes["node1"].core.transfer("node2", cluster.now)
    cluster.advance(600)
    assert cluster.nodes["node1"].features.forwarding.forwarder.requests == 0
