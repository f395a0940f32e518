"""A subscriber gets every message, or its connection is closed. Publishers wait for slow nodes."""

import sys
from unittest import mock

import pytest

from ironkv.features.pubsub import throttle
from ironkv.node.busy_signal import OTHER_WORK_S
from ironkv.state.keyspace.observers import Cause
from tests.support.virtual_cluster import Client, Cluster, Maker


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


def subscriber(cluster: Cluster, node: str, *requests: str) -> Client:
    client = cluster.nodes[node].client()
    client.ask(*requests)
    return client


@pytest.mark.parametrize("is_last", [False, True])
def test_subscribers_are_closed_when_their_node_has_missed_a_message(cluster: Cluster, is_last: bool) -> None:
    hit = [subscriber(cluster, "node3", f"{prefix}SUBSCRIBE a") for prefix in ("", "P", "S")]
    spared = [subscriber(cluster, "node1", "SUBSCRIBE a"), subscriber(cluster, "node3", "PING")]
    publisher = cluster.nodes["node2"].client()
    cluster.cut = {("node2", "node3")}
    publisher.ask("PUBLISH a lost")
    cluster.heal(lose=True)
    if is_last:
        cluster.advance(1200)
    else:
        publisher.ask("PUBLISH a next")
    assert [(client.transport.closed, client.take()) for client in hit] == [(True, [])] * 3
    assert not any(client.transport.closed for client in spared)


@pytest.mark.parametrize("cause", [Cause.SNAPSHOT, Cause.REFETCH])
def test_subscribers_are_closed_when_their_node_skips_entries(cluster: Cluster, cause: Cause) -> None:
    idle = subscriber(cluster, "node1", "SUBSCRIBE a")
    blocked = subscriber(cluster, "node1", "HELLO 3", "SUBSCRIBE a", "BLPOP jobs 0")
    idle.node.keyspace.report_new_state(cause)
    cluster.settle()
    assert idle.transport.closed
    assert blocked.transport.closed


@pytest.mark.parametrize(
    "requests",
    [["PUBLISH a {}"], ["MULTI", "PUBLISH a {}", "EXEC"], ["EVAL redis.call('publish','a',ARGV[1]) 0 {}"]],
    ids=["PUBLISH", "EXEC", "EVAL"],
)
def test_publisher_waits_while_a_link_has_a_backlog(cluster: Cluster, requests: list[str]) -> None:
    listener = subscriber(cluster, "node3", "SUBSCRIBE a")
    leader = cluster.leader()
    publisher = leader.client()
    texts = ["small", "x" * throttle.CREDIT_BYTES, "held"]
    with mock.patch.object(leader.links, "has_backlog", return_value=True):
        for text in texts:
            publisher.ask(*(request.format(text) for request in requests))
        cluster.advance(100)
        assert [message[2].decode() for message in listener.take()] == texts[:2]
        assert leader.client().ask("SET k v", "GET k") == [b"OK", b"v"]
    cluster.advance(10)
    assert listener.take() == [[b"message", b"a", b"held"]]
    assert not publisher.connection.gates


def test_the_time_for_which_publishers_wait_is_counted(cluster: Cluster) -> None:
    node = cluster.leader()
    node.links.has_backlog = lambda: True  # type: ignore[method-assign]
    client = node.client()
    client.call(b"PUBLISH", b"news", bytes(2 << 20))
    cluster.advance(1_500)
    node.links.has_backlog = lambda: False  # type: ignore[method-assign]
    cluster.advance(1_000)
    assert node.stats.waited_s["publisher_throttle"] == pytest.approx(1.5, abs=0.01)
    assert b"recent_publisher_throttle_seconds:1\r" in client.call(b"INFO", b"health")


def test_first_message_of_a_new_connection_waits_for_a_backlog(cluster: Cluster) -> None:
    """PHP connects for each message, so the backlog would otherwise grow without a limit."""
    listener = subscriber(cluster, "node3", "SUBSCRIBE a")
    leader = cluster.leader()
    with mock.patch.object(leader.links, "has_backlog", return_value=True):
        leader.client().ask("PUBLISH other " + "x" * throttle.CREDIT_BYTES)
        cluster.advance(10)
        leader.client().ask("PUBLISH a held")
        cluster.advance(100)
        assert listener.take() == []
    cluster.advance(10)
    assert listener.take() == [[b"message", b"a", b"held"]]


@pytest.mark.parametrize("requests", [["PUBLISH a first"], ["MULTI", "PUBLISH a first", "EXEC"]])
def test_first_message_after_a_start_waits_for_the_links(cluster: Cluster, requests: list[str]) -> None:
    listener = subscriber(cluster, "node3", "SUBSCRIBE a")
    node = cluster.nodes["node2"]
    node.load_again()
    with (
        mock.patch.object(node.links, "has_backlog", return_value=True),
        mock.patch.object(node.links, "publish"),  # without a connection, messages are dropped
    ):
        node.group.serve()
        node.client().ask(*requests)
        cluster.advance(100)
        assert node.client().ask("PING") == [b"PONG"]
    cluster.advance(1200)
    assert listener.take() == [[b"message", b"a", b"first"]]
    assert not listener.transport.closed
    assert not node.client().connection.gates


def test_leader_sends_heartbeats_while_it_delivers_messages_of_a_peer(cluster: Cluster) -> None:
    leader = cluster.leader()
    subscriber(cluster, leader.id, "SUBSCRIBE a")

    def take_long(*_: object) -> None:
        leader.busy_signal.on_blocked(sys._getframe(), 2 * OTHER_WORK_S, 0.1)

    with (
        mock.patch.object(leader.features.pubsub, "_push", take_long),
        mock.patch.object(leader.links, "send_busy_heartbeat") as heartbeat,
    ):
        cluster.nodes["node2"].client().ask("PUBLISH a m")
    heartbeat.assert_called_once()
