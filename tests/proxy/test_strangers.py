"""What a client without a login can ask of a node or a proxy, and what that client costs."""

import logging
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.commands.table import Command, every
from tests.support.virtual_cluster import Client, Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

pytestmark = pytest.mark.extended

PAGE = Path(__file__).parents[2] / "docs/security.md"
CHUNK = 200_000
LIMIT = 1 << 20
"""Bytes that one connection may hold before its login."""
REFUSAL = re.compile(
    "NOAUTH Authentication required|unauthenticated multibulk|not available through the proxy"
)


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="forward", server={"requirepass": "secret"}).boot()
    made.elect("node1")
    return made.advance(200)


# -- which commands answer


def listed(place: str) -> set[str]:
    """Return the commands of the reference's table that answer before a login at `place`."""
    section = PAGE.read_text().partition("## Before a login")[2].partition("\n## ")[0]
    rows = [line.split("|") for line in section.splitlines() if line.startswith("| `")]
    return {name for row in rows if place in row[2] for name in re.findall("`([^`]+)`", row[1])}


def answering(ask: Callable[[list[str]], list[Any]]) -> set[str]:
    """Return the commands whose reply to a new connection is no `REFUSAL`."""

    def request(command: Command) -> list[str]:
        words = command.name.split("|")
        return words + ["1"] * (command.minimum - len(words))

    return {
        command.name.replace("|", " ")
        for command in every()
        if not command.subcommands and not REFUSAL.search(str(ask(request(command))[0]))
    }


def test_reference_lists_the_commands_that_a_node_answers(cluster: Cluster) -> None:
    assert answering(lambda words: cluster.leader().client().ask(" ".join(words))) == listed("node")


def test_reference_lists_the_commands_that_the_proxy_answers(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster)
    assert answering(lambda words: proxy.client().ask(" ".join(words))) == listed("proxy")


# -- memory at a node


def flood(client: Client, data: bytes, seconds: int = 1) -> int:
    """Send `data` again and again without reading, and return the most memory that the connection held."""
    cluster = client.node.cluster
    transport = client.transport
    transport.stuck = True
    most = 0
    for _ in range(20 * seconds):
        if not (transport.reading_paused or transport.aborted or transport.closed):
            client.raw(data * (CHUNK // len(data)))
        most = max(most, client.connection.memory)
        cluster.advance(50)
    return most


@pytest.mark.parametrize("request_", [b"PING\r\n", b"x\n", b"IRONKV LEADER\r\n"])
def test_stranger_who_reads_nothing_is_disconnected(
    cluster: Cluster, request_: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    client = cluster.leader().client()
    caplog.set_level(logging.INFO)
    caplog.clear()
    assert flood(client, request_) < LIMIT
    assert client.transport.aborted
    assert not caplog.records


@pytest.mark.parametrize("first", ["AUTH wrong", "IRONKV RELAY x"])
def test_stranger_whose_request_waits_holds_little(cluster: Cluster, first: str) -> None:
    """A follower that is cut off must ask the leader about both requests."""
    cluster.isolate("node2")
    client = cluster.nodes["node2"].client().send(first)
    assert client.connection.queued
    assert flood(client, b"x\n") < LIMIT


def test_stranger_who_waits_for_the_end_of_a_pause_holds_little(cluster: Cluster) -> None:
    assert cluster.leader().client().ask("AUTH secret", "CLIENT PAUSE 60000") == [b"OK", b"OK"]
    client = cluster.leader().client().send("HELLO")
    assert client.connection.blocked
    assert flood(client, b"x\n") < LIMIT


@pytest.mark.parametrize("place", ["node", "proxy"])
def test_inline_request_of_a_stranger_has_at_most_ten_arguments(cluster: Cluster, place: str) -> None:
    """A line of 63 kB has 21,000 short words, which take 1 MB for as long as the request waits."""
    client = cluster.leader().client() if place == "node" else VirtualProxy(cluster).client()
    cluster.advance(200)
    assert cluster.leader().client().ask("AUTH secret", "CLIENT PAUSE 60000") == [b"OK", b"OK"]
    client.raw(b"HELLO" + b" aa" * 21_000 + b"\r\n")
    cluster.advance(200)
    assert client.take() == ["-ERR Protocol error: unauthenticated multibulk length"]


def test_long_pipeline_without_a_login_is_answered_if_the_client_reads(cluster: Cluster) -> None:
    client = cluster.leader().client()
    client.send(*["PING"] * 1_000, "AUTH secret", "PING").half_close()
    cluster.advance(10)
    assert client.take() == [*["-NOAUTH Authentication required."] * 1_000, b"OK", b"PONG"]


def test_large_request_behind_a_login_that_waits_is_served(cluster: Cluster) -> None:
    cluster.cut.add(("node1", "node2"))
    cluster.leader().client().send("AUTH secret", "ACL SETUSER app on >new ~* +@all")
    cluster.settle()
    value = bytes(100_000)
    client = cluster.nodes["node2"].client().raw(encode(["AUTH", "app", "new"]) + encode(["ECHO", value]))
    assert client.connection.queued
    cluster.heal()
    cluster.advance(100)
    assert client.take() == [b"OK", value]


def test_strangers_are_evicted_before_a_larger_client(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = cluster.leader()
    user = leader.client()
    assert user.ask("AUTH secret", "CONFIG SET maxmemory-clients 1mb") == [b"OK", b"OK"]
    user.raw(encode(["ECHO", bytes(CHUNK)])[:-2])
    strangers = [leader.client().raw(encode([bytes(16_000)] * 10)[:-2]) for _ in range(20)]
    cluster.advance(300)
    assert any(each.transport.aborted for each in strangers)
    assert not user.transport.aborted
    assert "closing client" not in caplog.text


# -- CPU time


@pytest.mark.parametrize("empty", [b"\n", b" \r\n", b"*0\r\n"])
@pytest.mark.parametrize("place", ["node", "proxy"])
def test_stranger_cannot_send_endless_empty_requests(cluster: Cluster, place: str, empty: bytes) -> None:
    """Skipping them takes a second for each megabyte, and no reply would ever end the stranger's turn."""

    def replies_to(data: bytes) -> list[Any]:
        client = cluster.leader().client() if place == "node" else VirtualProxy(cluster).client()
        client.raw(data)
        cluster.advance(200)
        return client.take()

    assert replies_to(empty * 1_000) == ["-ERR Protocol error: unauthenticated empty requests"]
    assert replies_to(empty * 10 + b"AUTH secret\r\n" + empty * 1_000 + b"PING\r\n") == [b"OK", b"PONG"]


def test_restoration_takes_no_empty_requests(cluster: Cluster) -> None:
    client = cluster.leader().client().raw(encode(["IRONKV", "RESTORE", b"\n" * 1_000]))
    assert client.take() == ["-ERR invalid connection state in IRONKV RESTORE"]


def test_long_inline_request_ends_the_turn_of_a_stranger(cluster: Cluster) -> None:
    client = cluster.leader().client()
    client.connection.data_received((b"PING " + b"x" * 50_000 + b"\n") * 4)
    assert client.connection.answered == 1
    assert client.transport.reading_paused
    cluster.advance(10)
    assert len(client.take()) == 4


# -- memory at the proxy


@pytest.mark.parametrize("situation", ["serving", "outage", "stopping"])
def test_stranger_holds_little_at_the_proxy(
    cluster: Cluster, situation: str, caplog: pytest.LogCaptureFixture
) -> None:
    proxy = VirtualProxy(cluster)
    stranger = proxy.client("10.9.9.9")
    if situation != "serving":
        for name in cluster.names:
            proxy.kill(name)
    stranger.end.pause_reading()
    if situation == "stopping":
        stranger.connection.wind_down()
    for _ in range(30):
        if not stranger.is_closed:
            stranger.raw(encode(["x", bytes(200)]) * (CHUNK // 220))
        assert proxy.proxy.memory < LIMIT
        cluster.advance(10 if situation == "stopping" else 500)
    assert "closing client" not in caplog.text


def test_proxy_evicts_strangers_before_a_larger_client(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, maxmemory_clients=1 << 20)
    user = proxy.client()
    assert user.ask("AUTH secret") == [b"OK"]
    user.raw(encode(["ECHO", bytes(CHUNK)])[:-2])
    strangers = [proxy.client().raw(encode([bytes(16_000)] * 10)[:-2]) for _ in range(20)]
    assert any(each.is_closed for each in strangers)
    assert not user.is_closed
