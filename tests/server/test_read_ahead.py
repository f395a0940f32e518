"""Clients that send a whole pipeline before they read: the node keeps receiving, within its limits."""

from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.limits.spared_replies import PATIENCE_S
from ironkv.server import read_ahead
from tests.support.virtual_cluster import Client, Cluster, Maker

pytestmark = pytest.mark.extended

CHUNK = 50_000
VALUE = b"v" * 100_000
FILLER = encode(["GET", "big"]) * 15 + encode(["ECHO", bytes(1_200_000)])
"""Requests whose replies fill the socket's write buffer, and that fill the queue of a waiting client."""
FILLER_REPLIES = [*[VALUE] * 15, bytes(1_200_000)]


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward").boot()
    assert cluster.elect("node1").client().ask(b"SET big " + VALUE) == [b"OK"]
    return cluster


def send_all(client: Client, data: bytes, within_ms: int = 1_000) -> int:
    """Send as a blocking socket does, without reading. Return the number of bytes that the node took."""
    cluster = client.node.cluster
    transport = client.transport
    sent = 0
    transport.stuck = True
    end = cluster.now + within_ms
    while sent < len(data) and cluster.now < end and not transport.aborted:
        if transport.reading_paused:
            cluster.advance(10)
        else:
            client.raw(data[sent : sent + CHUNK])
            cluster.settle()
            sent += CHUNK
    return min(sent, len(data))


def read_all(client: Client) -> list[Any]:
    client.transport.stuck = False
    client.transport.drain()
    client.node.cluster.advance(10)
    return client.take()


@pytest.mark.slow
@pytest.mark.parametrize("node", ["node1", "node2"])
@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        ([["GET", "big"], ["ECHO", VALUE]], [VALUE, VALUE]),
        ([["SET", "a", VALUE], ["GET", "a"]], [b"OK", VALUE]),
        ([["MULTI"], ["GETSET", "big", VALUE], ["EXEC"]], [b"OK", b"QUEUED", [VALUE]]),
        ([["EVAL", "return ARGV[1]", 0, VALUE]], [VALUE]),
    ],
    ids=["reads", "writes", "transactions", "scripts"],
)
def test_a_pipeline_is_received_whole_before_any_reply_is_read(
    cluster: Cluster, node: str, commands: list[list[Any]], replies: list[Any]
) -> None:
    client = cluster.nodes[node].client()
    data = b"".join(map(encode, commands)) * 60
    assert send_all(client, data) == len(data)
    assert client.connection.queued < 60, "most requests are not parsed yet"
    assert read_all(client) == replies * 60
    assert not client.transport.reading_paused
    assert client.connection.memory == 0


def test_a_subscriber_may_send_before_it_reads(cluster: Cluster) -> None:
    client = cluster.leader().client()
    client.ask("SUBSCRIBE news")
    data = encode(["PING", VALUE]) * 40
    assert send_all(client, data) == len(data)
    assert read_all(client) == [[b"pong", VALUE]] * 40


@pytest.mark.parametrize("node", ["node1", "node2"])
def test_a_blocked_client_may_go_on_sending(cluster: Cluster, node: str) -> None:
    client = cluster.nodes[node].client()
    data = encode(["BLPOP", "jobs", 0]) + FILLER * 3
    assert send_all(client, data) == len(data)
    cluster.leader().client().ask("RPUSH jobs a")
    assert read_all(client) == [[b"jobs", b"a"], *FILLER_REPLIES * 3]


def test_requests_that_were_read_ahead_run_after_a_half_close(cluster: Cluster) -> None:
    client = cluster.leader().client()
    send_all(client, FILLER * 2 + encode(["INCR", "n"]))
    client.half_close()
    assert not client.transport.closed
    assert read_all(client) == [*FILLER_REPLIES * 2, 1]
    assert client.transport.closed


@pytest.mark.parametrize(("end", "reply"), [(b"QUIT\r\n", b"OK"), (b"*1\r\n?", "-ERR Protocol error")])
def test_nothing_runs_behind_the_end_of_a_connection(cluster: Cluster, end: bytes, reply: Any) -> None:
    client = cluster.leader().client()
    data = FILLER + end + encode(["SET", "late", VALUE]) * 10
    assert send_all(client, data) == len(data)
    *before, last = read_all(client)
    assert before == FILLER_REPLIES
    assert last.startswith(reply)
    assert client.transport.closed
    assert cluster.leader().client().ask("EXISTS late") == [0]


def test_a_client_is_closed_above_the_query_buffer_limit(cluster: Cluster) -> None:
    client = cluster.leader().client()
    other = cluster.leader().client()
    other.ask("CONFIG SET client-query-buffer-limit 2mb")
    assert send_all(client, FILLER * 5, 5_000) <= (2 << 20) + 2 * CHUNK
    assert client.transport.aborted
    assert b"client_query_buffer_limit_disconnections:1\r\n" in other.ask("INFO stats")[0]


def test_a_client_that_reads_slowly_is_held_back(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_ahead, "STEP_BYTES", 100_000)
    client = cluster.leader().client()
    data = FILLER * 5
    sent = send_all(client, data, 200)
    for _ in range(10):
        client.transport.buffered -= 1
        sent += send_all(client, data[sent:], 1_000)
    assert sent < 1_000_000
    assert not client.transport.aborted


def test_the_buffers_of_all_clients_are_limited_at_once(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.client().ask("CONFIG SET maxmemory-clients 8mb")
    clients = [leader.client() for _ in range(20)]
    for client in clients:  # no time passes
        send_all(client, encode(["SET", "a", bytes(2_000_000)])[:-10])
        assert sum(each.memory for each in leader.server.clients.by_id.values()) <= 9 << 20
    assert sum(client.connection.parser.buffered_bytes > 0 for client in clients) == 4


@pytest.mark.parametrize(
    "data",
    [FILLER * 4, b"*999999\r\n" + b"$0\r\n\r\n" * 90_000],
    ids=["read ahead", "empty arguments"],
)
def test_every_buffer_counts_for_the_limit(cluster: Cluster, data: bytes) -> None:
    client = cluster.leader().client()
    client.ask("CONFIG SET maxmemory-clients 3mb")
    send_all(client, data)
    cluster.advance(300)
    assert client.transport.aborted or "larger than maxmemory-clients" in client.take()[0]


def test_the_leader_limits_the_replies_for_clients_of_other_nodes(cluster: Cluster) -> None:
    cluster.leader().client().ask("CONFIG SET maxmemory-clients 3mb")
    client = cluster.nodes["node2"].client()
    send_all(client, encode(["INCR", "n"]) + encode(["MGET", *["big"] * 100]))
    cluster.advance(1000 * PATIENCE_S + 500)
    assert client.transport.aborted


def test_the_buffers_are_limited_by_default(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.system.cgroups.memory_limit", lambda: 8 << 20)
    client = make_cluster(1, maxmemory=0).boot().elect().client()
    send_all(client, encode(["SET", "a", bytes(2_000_000)]))
    assert client.take() == ["-ERR the request is larger than maxmemory-clients (1048576 bytes)"]
