"""Many clients together exceed the memory limit of a proxy or a node. Those that read stay connected."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.limits import client_memory
from ironkv.features.memory import machine_memory
from tests.support.virtual_proxy import VirtualProxy

MB = 1 << 20


@pytest.fixture
def cluster(make_cluster):
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


def test_a_write_in_flight_is_not_closed_for_a_smaller_request_that_is_arriving(cluster):
    proxy = VirtualProxy(cluster, maxmemory_clients=4 * MB)
    first, second = proxy.client(), proxy.client()
    cluster.automatic_disk = False
    first.raw(encode(["SET", "a", bytes(3 * MB)]))
    second.raw(encode(["SET", "b", bytes(2 * MB)]) + encode(["INCR", "n"]))
    cluster.automatic_disk = True
    cluster.advance(300)
    assert first.take() == [b"OK"]
    error, count = second.take()
    assert (error[:4], "--maxmemory-clients" in error, count) == ("-OOM", True, 1)


def test_many_large_pops_at_once_are_all_delivered(cluster):
    proxy = VirtualProxy(cluster, maxmemory_clients=4 * MB)
    job = b"j" * (9 * MB // 10)
    apps = [proxy.client() for _ in range(12)]
    for _ in apps:
        cluster.leader().client().call(b"RPUSH", b"jobs", job)
    for end in proxy.ends_to("node1"):
        end.piece = lambda: 64 << 10
    for app in apps:
        app.end.write(encode(["LPOP", "jobs"]))
    cluster.advance(300)
    assert [app.take() == [job] for app in apps] == [True] * len(apps)
    cluster.advance(1_000)
    assert not proxy.proxy.is_short_of_memory


def test_clients_that_do_not_read_are_closed_before_the_proxy_runs_out_of_memory(cluster):
    proxy = VirtualProxy(cluster, maxmemory_clients=2 * MB)
    cluster.leader().client().ask(f"SETRANGE k {MB // 2} x")
    writer = proxy.client()
    writer.raw(encode(["SET", "large", bytes(MB)]))
    for _ in range(12):
        app = proxy.client()
        app.end.pause_reading()
        app.send("GET k")
        cluster.advance(50)
        assert proxy.proxy.memory <= 2.5 * MB
    assert proxy.proxy.statistics.evicted_clients
    assert writer.ask("PING") == [b"OK", b"PONG"]


@pytest.mark.parametrize("is_memory_free", [True, False])
def test_a_node_keeps_the_writers_whose_queued_requests_exceed_the_default_limit(
    make_cluster, monkeypatch, is_memory_free
):
    monkeypatch.setattr(client_memory, "default_maxmemory_clients", lambda: MB)
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    clients = [leader.client() for _ in range(4)]
    for client in clients:
        client.ask("INCR before")
    if not is_memory_free:
        monkeypatch.setattr(machine_memory, "free_for_query", lambda: -1)
    assert leader.client().ask("CLIENT PAUSE 1000 WRITE") == [b"OK"]
    for client in clients:
        client.raw(encode(["SET", "k", bytes(50_000)]) * 10)
    cluster.advance(2_000)
    closed = [client for client in clients if client.transport.aborted]
    assert bool(closed) is not is_memory_free
    assert all(client.take() == [b"OK"] * 10 for client in clients if client not in closed)
