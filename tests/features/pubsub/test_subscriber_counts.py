"""Counts of subscribers: every node knows those of the whole cluster."""

from typing import Any

import pytest

from tests.support.virtual_cluster import Client, Cluster, Maker

ELECTION_MS = 300


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


def subscriber(cluster: Cluster, node: str, *requests: str) -> Client:
    client = cluster.nodes[node].client()
    client.ask(*requests)
    return client


def at_once(cluster: Cluster, node: str, *requests: str) -> list[Any]:
    """Return the replies that a node gives before it hears from another one."""
    return cluster.nodes[node].client().send(*requests).take()


def counts(cluster: Cluster) -> list[int]:
    return [at_once(cluster, node, "PUBSUB NUMSUB a")[0][1] for node in sorted(cluster.nodes)]


def test_every_node_counts_the_whole_cluster_without_a_round_trip(cluster: Cluster) -> None:
    subscriber(cluster, "node1", "SUBSCRIBE a a", "PSUBSCRIBE a*")
    subscriber(cluster, "node2", "SUBSCRIBE a b", "PSUBSCRIBE a* *", "SSUBSCRIBE a")
    subscriber(cluster, "node3", "SSUBSCRIBE a s")
    for node in cluster.nodes:
        assert at_once(cluster, node, "PUBLISH a x", "PUBLISH c x", "SPUBLISH a x") == [5, 1, 2]
        assert at_once(cluster, node, "PUBSUB NUMSUB a b c", "PUBSUB NUMPAT", "PUBSUB SHARDNUMSUB a") == [
            [b"a", 2, b"b", 1, b"c", 0], 2, [b"a", 2],
        ]  # fmt: skip
        assert at_once(cluster, node, "PUBSUB CHANNELS", "PUBSUB CHANNELS b*", "PUBSUB SHARDCHANNELS") == [
            [b"a", b"b"], [b"b"], [b"a", b"s"],
        ]  # fmt: skip


@pytest.mark.parametrize("requests", [["SUBSCRIBE a"], ["MULTI", "SUBSCRIBE a", "EXEC"]])
def test_confirmation_waits_and_precedes_messages(cluster: Cluster, requests: list[str]) -> None:
    cluster.cut = {("node2", "node3")}
    client = cluster.nodes["node2"].client()
    assert client.ask(*requests) == []
    assert cluster.nodes["node1"].client().ask("PUBLISH a x") == [1]
    assert client.take() == []
    cluster.heal()
    cluster.settle()
    assert client.take()[len(requests) :] == [[b"message", b"a", b"x"]]
    assert counts(cluster) == [1, 1, 1]
    cluster.cut = {("node2", "node3")}
    assert client.ask("UNSUBSCRIBE") == []
    cluster.heal()
    cluster.settle()
    assert client.take() == [[b"unsubscribe", b"a", 0]]
    assert counts(cluster) == [0, 0, 0]


def test_pipelined_subscriptions_share_one_round_trip(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].client().send(*(f"SUBSCRIBE {n}" for n in range(50)))
    for pairs in ([("node2", "node1"), ("node2", "node3")], [("node1", "node2"), ("node3", "node2")]):
        cluster.turn()
        for pair in pairs:
            cluster.deliver(*pair)
    cluster.turn()
    assert len(client.take()) == 50


def test_a_slow_node_delays_no_later_subscription(cluster: Cluster) -> None:
    """Celery does not wait for a confirmation before it subscribes again and sends the next task."""
    cluster.cut = {("node2", "node3")}
    client = cluster.nodes["node2"].client()
    for request in ("SUBSCRIBE a", "UNSUBSCRIBE a", "SUBSCRIBE b"):
        assert client.ask(request) == []
    assert cluster.nodes["node1"].client().ask("PUBLISH b result") == [1]
    assert client.take() == []
    cluster.heal()
    cluster.settle()
    assert [each[0] for each in client.take()] == [b"subscribe", b"unsubscribe", b"subscribe", b"message"]


def test_a_confirmation_does_not_wait_for_the_count_of_a_later_one(cluster: Cluster) -> None:
    """Otherwise a client that subscribes faster than one node answers would never get any output."""
    cluster.cut = {("node3", "node2")}
    client = cluster.nodes["node2"].client()
    assert client.ask("SUBSCRIBE a") == []
    cluster.cut = {("node3", "node2"), ("node2", "node3")}
    assert client.ask("SUBSCRIBE b") == []
    cluster.cut = {("node2", "node3")}
    cluster.settle()
    assert client.take() == [[b"subscribe", b"a", 1]]


@pytest.mark.parametrize("last", [b"QUIT\r\n", b"*1\r\n$x\r\n"], ids=["QUIT", "protocol error"])
def test_held_confirmations_precede_the_close(cluster: Cluster, last: bytes) -> None:
    cluster.cut = {("node2", "node3")}
    client = subscriber(cluster, "node2", "SUBSCRIBE a")
    client.raw(last)
    cluster.heal()
    cluster.settle()
    confirmation, _ = client.take()
    assert confirmation == [b"subscribe", b"a", 1]
    assert client.connection.closing


@pytest.mark.parametrize("size", [8_000, 60_000])
def test_held_output_counts_against_the_limit(cluster: Cluster, size: int) -> None:
    node = cluster.nodes["node1"]
    node.client().call(b"CONFIG", b"SET", b"client-output-buffer-limit", b"pubsub 100kb 0 0")
    node.client().call(b"SET", b"value", b"x" * size)
    client = subscriber(cluster, "node1", "SUBSCRIBE a")
    cluster.cut = {("node1", "node3")}
    client.ask("UNSUBSCRIBE")
    for _ in range(100_000 // size):
        client.ask("GET value")
    assert not client.connection.closing
    client.ask("GET value")
    assert client.connection.closing


def test_silent_node_delays_one_subscription_by_an_election_timeout(cluster: Cluster) -> None:
    cluster.nodes["node1"].pause()
    client = cluster.nodes["node2"].client().send("SUBSCRIBE a")
    cluster.advance(ELECTION_MS - 1)
    assert client.take() == []
    cluster.advance(1)
    assert client.take() == [[b"subscribe", b"a", 1]]
    assert client.ask("SUBSCRIBE b") == [[b"subscribe", b"b", 2]]
    cluster.nodes["node1"].resume()
    cluster.settle()
    assert counts(cluster) == [1, 1, 1]
    cluster.cut = {("node2", "node1")}
    assert client.ask("SUBSCRIBE c") == [], "the node has answered again"


def test_subscribers_stop_counting_with_their_client_or_node(cluster: Cluster) -> None:
    clients = [subscriber(cluster, node, "SUBSCRIBE a") for node in ("node1", "node1", "node2", "node3")]
    clients[0].vanish()
    cluster.settle()
    assert counts(cluster) == [3, 3, 3]
    cluster.crash("node3")
    cluster.nodes["node1"].peer_events.on_disconnect("node3")
    assert counts(cluster) == [2, 3]
    cluster.advance(4000)
    assert counts(cluster) == [2, 2], "silence is enough"
    cluster.boot("node3").settle()
    assert counts(cluster) == [2, 2, 2]


def test_counts_return_after_lost_messages_and_after_a_partition(cluster: Cluster) -> None:
    first = subscriber(cluster, "node2", "SUBSCRIBE a b")
    cluster.cut = {("node2", "node3")}
    first.ask("UNSUBSCRIBE a")
    cluster.heal(lose=True)
    cluster.advance(700)
    assert counts(cluster) == [0, 0, 0]
    first.ask("SUBSCRIBE a")
    cluster.isolate("node2")
    cluster.advance(4000)
    assert counts(cluster) == [0, 1, 0]
    cluster.heal(lose=True)
    cluster.advance(700)
    assert counts(cluster) == [1, 1, 1]


def test_the_patterns_of_a_recount_are_compiled_in_slices(cluster: Cluster) -> None:
    """All of them at once would stall each other node, and so a majority."""
    patterns = [f"[a{number}][a][a][a][a]" for number in range(300)]
    client = subscriber(cluster, "node2", " ".join(["PSUBSCRIBE", *patterns]))
    cluster.nodes["node1"].peer_events.on_disconnect("node2")
    cluster.nodes["node1"].peer_events.on_connect("node2")
    seen = set()
    for _ in range(50):
        cluster.turn()
        cluster.deliver("node1", "node2")
        cluster.deliver("node2", "node1")
        seen.add(at_once(cluster, "node1", "PUBLISH aaaaa x")[0])
    assert seen - {0, 300}
    assert max(seen) == 300
    client.ask("PUNSUBSCRIBE")
    assert at_once(cluster, "node1", "PUBLISH aaaaa x") == [0]


def test_broken_connection_that_only_the_receiver_notices(cluster: Cluster) -> None:
    subscriber(cluster, "node2", "SUBSCRIBE a")
    cluster.nodes["node3"].peer_events.on_disconnect("node2")
    cluster.nodes["node3"].peer_events.on_connect("node2")
    cluster.settle()
    assert counts(cluster) == [1, 1, 1]


def test_redirect_mode_counts_one_node(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="redirect").boot()
    cluster.elect("node1")
    assert cluster.nodes["node2"].client().send("SUBSCRIBE a").take() == [[b"subscribe", b"a", 1]]
    cluster.advance(700)
    assert counts(cluster) == [0, 1, 0]
