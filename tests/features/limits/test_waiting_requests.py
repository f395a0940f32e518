"""Requests that wait count by the memory that they take, and not by their size on the wire."""

import tracemalloc

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import machine_memory
from tests.support.proxy_outages import WAYS, Outage
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

pytestmark = pytest.mark.extended

PUSHES = encode([b"RPUSH", b"list", *(b"%02d" % number for number in range(100))]) * 120
"""Requests of 100 kB on the wire."""


@pytest.mark.sweep
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("cause", ["blocked", "no leader", "hanging disks"])
def test_counted_memory_is_close_to_the_allocated(make_cluster: Maker, way: str, cause: str) -> None:
    outage = Outage(make_cluster, way, 10_000)
    clients = [outage.connect() for _ in range(3)]
    outage.cluster.advance(100)
    if cause == "no leader":
        outage.begin()
        outage.cluster.advance(2_000)
    elif cause == "hanging disks":
        outage.hang_disks(2_000)
    first = encode([b"BLPOP", b"nothing", b"0"]) if cause == "blocked" else b""
    tracemalloc.start()
    try:
        for client in clients:
            client.raw(first + PUSHES)
        outage.cluster.advance(100)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    counted = sum(each.memory for node in outage.cluster.nodes.values() for each in node.server.clients.all)
    counted += outage.proxy.proxy.memory if outage.proxy else 0
    assert allocated > 4 * len(PUSHES) * len(clients)
    assert 0.75 * allocated < counted < 1.5 * allocated


@pytest.mark.parametrize("way", ["node", "proxy"])
def test_the_limit_is_checked_before_parsing_has_exceeded_it(make_cluster: Maker, way: str) -> None:
    limit = 8 << 20
    cluster: Cluster = make_cluster(1, maxmemory_clients=limit).boot()
    node = cluster.elect()
    proxy = VirtualProxy(cluster, maxmemory_clients=limit)
    clients = [(node if way == "node" else proxy).client() for _ in range(30)]
    for client in clients:  # no time passes, so no periodic check helps
        client.raw(encode([b"BLPOP", b"nothing", b"0"]) + PUSHES)
        cluster.settle()
        assert sum(each.memory for each in node.server.clients.all) + proxy.proxy.memory < 1.4 * limit
    assert node.features.client_memory.evicted + proxy.proxy.statistics.evicted_clients > 10


def test_forwarded_writes_above_the_limit_get_their_replies(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward", maxmemory_clients=1 << 20).boot()
    cluster.elect("node1")
    clients = [cluster.nodes["node2"].confirmed_client() for _ in range(3)]
    cluster.automatic_disk = False
    for client in clients:
        client.raw(PUSHES)
    cluster.advance(500)
    cluster.automatic_disk = True
    cluster.advance(500)
    assert [len(client.take()) for client in clients] == [120] * 3


@pytest.mark.parametrize("size_mb", [7, 30])
def test_a_large_request_stops_at_the_end_of_the_free_memory(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, size_mb: int
) -> None:
    """Fragmentation has left 1 MB, although the request is far below `maxmemory-clients`."""
    node = make_cluster(1, maxmemory_clients=64 << 20).boot().elect()
    client = node.client()
    parser = client.connection.parser
    node.cluster.advance(300)
    monkeypatch.setattr(machine_memory, "free_for_query", lambda: (1 << 20) - parser.buffered_bytes)
    client.ask("PING")
    node.cluster.advance(300)
    request = encode([b"DEL", bytes(size_mb << 20)])
    for at in range(0, len(request), 1 << 17):
        client.raw(request[at : at + (1 << 17)])
        node.cluster.settle()
        assert parser.buffered_bytes < 20 << 20
    reply, pong = client.ask("PING")
    assert (reply == 0 if size_mb == 7 else reply.startswith("-OOM the request was discarded"), pong) == (
        True,
        b"PONG",
    )
