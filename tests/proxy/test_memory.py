"""Slow clients cannot exhaust the proxy's memory."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.client import client_socket
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy


@pytest.mark.extended
def test_replies_wait_at_the_node(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SETRANGE k 100000 x")
    app.end.pause_reading()
    app.send(*["GET k"] * 200)
    assert proxy.proxy.memory < 1 << 20
    app.end.resume_reading()
    proxy.cluster.settle()
    assert len(app.take()) == 200


@pytest.mark.parametrize("fits", [True, False])
def test_a_pipeline_that_is_sent_before_any_reply_is_read(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, fits: bool
) -> None:
    monkeypatch.setattr(client_socket, "STEP_BYTES", 1 << 20)
    monkeypatch.setattr(client_socket, "LINGER_S", 1.0)
    proxy = VirtualProxy(cluster, maxmemory_clients=(20 if fits else 4) << 20)
    app = proxy.client()
    other = proxy.client()
    app.end.pause_reading()
    app.raw(encode(["ECHO", bytes(50_000)]) * 120)
    assert proxy.proxy.memory < 2 << 20
    cluster.advance(2500)
    assert not app.end.get_write_buffer_size() or not fits
    assert proxy.proxy.statistics.evicted_clients == (not fits)
    app.end.resume_reading()
    cluster.settle()
    assert (len(app.take()) == 120) == fits
    assert other.ask("PING") == [b"PONG"]


def test_the_largest_transaction_fails(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, maxmemory_clients=4 << 20)
    small = proxy.client()
    large = proxy.client()
    queued = b"*2\r\n$4\r\nECHO\r\n$10000\r\n%b\r\n" % bytes(10_000)
    small.raw(b"MULTI\r\n" + queued * 10)
    large.raw(b"MULTI\r\n" + queued * 600)
    cluster.advance(300)
    *before, error = large.ask("EXEC")
    assert before == [b"OK", *[b"QUEUED"] * 600]
    assert (error[:10], "--maxmemory-clients" in error) == ("-EXECABORT", True)
    assert len(small.ask("EXEC")[-1]) == 10
    assert not proxy.proxy.statistics.evicted_clients


def test_small_replies_count(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, maxmemory_clients=100_000)
    app = proxy.client()
    app.ask("SETRANGE k 10000 x")
    app.end.pause_reading()
    for _ in range(15):
        app.send("GET k")
    cluster.advance(50)
    assert proxy.proxy.statistics.evicted_clients == 1


def test_maxclients(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, maxclients=1)
    assert [proxy.client().take() for _ in range(2)] == [[], ["-ERR max number of clients reached"]]
