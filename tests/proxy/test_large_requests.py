"""A request that is too large gets an error at its header, and the proxy holds a large one only once."""

import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.cluster.large_requests import encode_in_pieces
from ironkv.resp.parser import Parser
from ironkv.state.commands.table import RejectedName
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import VirtualProxy

pytestmark = pytest.mark.extended

MB = 1 << 20
CHUNK = 200_000


def head(size: int, words: str = "SET k") -> bytes:
    """Return a request up to the bytes of its last argument."""
    return encode([*words.split(), b""]).removesuffix(b"0\r\n\r\n") + b"%d\r\n" % size


def send(client: Any, data: bytes) -> None:
    for at in range(0, len(data), CHUNK):
        client.raw(data[at : at + CHUNK])


@pytest.fixture(
    params=[
        ("node", "proto-max-bulk-len"),
        ("node", "client-query-buffer-limit"),
        ("node", "maxmemory-clients"),
        ("proxy", "proto-max-bulk-len"),
        ("proxy", "client-query-buffer-limit"),
        ("proxy", "maxmemory-clients"),
        ("proxy", "--maxmemory-clients"),
    ],
    ids=" ".join,
)
def limited(request: pytest.FixtureRequest, cluster: Cluster) -> tuple[Any, str]:
    """Return a client whose requests may have 2 MB, and the name of that limit."""
    way, name = request.param
    if name.startswith("--"):
        return VirtualProxy(cluster, maxmemory_clients=2 * MB).client(), name
    cluster.leader().client().ask(f"CONFIG SET {name} 2mb")
    cluster.advance(300)
    return (cluster.leader() if way == "node" else VirtualProxy(cluster)).client(), name


def test_the_header_gets_an_error_and_the_pipeline_goes_on(
    cluster: Cluster, limited: tuple[Any, str]
) -> None:
    client, name = limited
    client.raw(encode(["INCR", "a"]) + head(5 * MB))
    cluster.advance(100)
    count, error = client.take()
    assert count == 1
    assert f" {name} ({2 * MB} bytes)" in error
    value = encode(["FLUSHALL"]).ljust(5 * MB)
    send(client, value + b"\r\n" + encode(["BLPOP", "none", "0.5"]) + encode(["MGET", "a", "k"]))
    cluster.advance(1_000)
    assert client.take() == [None, [b"1", None]]


def test_it_fails_its_transaction(cluster: Cluster, limited: tuple[Any, str]) -> None:
    client, _ = limited
    client.ask("MULTI", "INCR a")
    client.raw(head(3 * MB))
    cluster.advance(100)
    send(client, bytes(3 * MB) + b"\r\n")
    _, aborted, count = client.ask("EXEC", "EXISTS a k")
    assert (aborted[:10], count) == ("-EXECABORT", 0)


def test_a_refused_watch_fails(cluster: Cluster, limited: tuple[Any, str]) -> None:
    client, _ = limited
    client.raw(head(3 * MB, "WATCH k"))
    cluster.advance(100)
    send(client, bytes(3 * MB) + b"\r\n")
    assert client.ask("MULTI", "INCR a", "EXEC")[1:] == [b"OK", b"QUEUED", None]


def test_the_node_answers_if_the_request_arrives_before_the_next_poll(cluster: Cluster) -> None:
    app = VirtualProxy(cluster).client()
    app.ask("CONFIG SET proto-max-bulk-len 1mb")
    send(app, encode(["SET", "k", bytes(3 * MB)]))
    error, count = app.ask("INCR a")
    assert ("proto-max-bulk-len" in error, count) == (True, 1)


@pytest.mark.parametrize("remedy", ["CONFIG SET maxmemory-clients 20mb", "CLIENT NO-EVICT ON"])
def test_the_proxy_refuses_nothing_that_the_leader_would_take(cluster: Cluster, remedy: str) -> None:
    app = VirtualProxy(cluster).client()
    app.ask("CONFIG SET maxmemory-clients 2mb")
    cluster.advance(500)
    app.ask(remedy)
    app.raw(head(3 * MB))
    cluster.advance(500)
    send(app, bytes(3 * MB) + b"\r\n")
    assert app.take() == [b"OK"]


@pytest.mark.parametrize("is_proxied", [False, True])
def test_of_two_requests_that_do_not_fit_together_one_gets_an_error(
    cluster: Cluster, is_proxied: bool
) -> None:
    server: Any = cluster.leader()
    if is_proxied:
        server = VirtualProxy(cluster, maxmemory_clients=4 * MB)
    else:
        server.client().ask("CONFIG SET maxmemory-clients 4mb")
        cluster.advance(300)
    clients = server.client(), server.client()
    for client in clients:
        send(client, head(3 * MB) + bytes(3 * MB - 1))
    for client in clients:
        client.raw(b"x\r\nPING\r\n")
    cluster.advance(100)
    (error, first_pong), (ok, second_pong) = (client.take() for client in clients)
    assert (error[:4], "maxmemory-clients" in error) == ("-OOM", True)
    assert (ok, first_pong, second_pong) == (b"OK", b"PONG", b"PONG")


@pytest.mark.parametrize("size", [1, 2, 3, 7, 20])
def test_the_parser_skips_exactly_the_refused_requests(size: int) -> None:
    requests = [[b"A"], [b"SET", b"v" * 11, b"*1\r\n"], [b"B", b""], [b"C", *[b"x" * 9] * 4], [b"D"]]
    data = b"".join(map(encode, requests))
    parser = Parser(10, 20)
    parser.skip_refused(RejectedName.because)
    parsed = [args for at in range(0, len(data), size) for args in parser.feed(data[at : at + size])]
    names = [args[0].request[0].lower() if type(args[0]) is RejectedName else args[0] for args in parsed]
    assert (names, parser.idle) == ([b"A", b"set", b"B", b"c", b"D"], True)


def test_a_skipped_value_is_not_taken_for_a_request() -> None:
    value = encode(["FLUSHALL"])
    header = head(len(value))
    parser = Parser(10)
    parser.skip_refused(RejectedName.because)
    chunks = header[:-1], header[-1:], value, b"\r\nPING\r\n"
    assert [parser.feed(chunk) for chunk in chunks] == [[], [[b""]], [], [[b"PING"]]]


@pytest.mark.parametrize("size", [1, 5, 4096])
def test_pieces_make_up_the_requests(size: int) -> None:
    requests = [[b"SET", b"", bytes(300_000 if size > 5 else 30)], [b"PING"]]
    *whole, last = encode_in_pieces(requests, size)
    assert b"".join([*whole, last]) == b"".join(map(encode, requests))
    assert {*map(len, whole)} == {size}


# -- memory

VALUE = 16 * MB


@pytest.fixture
def traced() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def stall(proxy: VirtualProxy) -> None:
    """Let the nodes read nothing more from the proxy's connections."""
    for _, end in proxy.ends:
        end.set_write_buffer_limits(high=64 << 10)
        end.peer.is_cut = True


def read_on(proxy: VirtualProxy) -> None:
    for _, end in proxy.ends:
        end.peer.is_cut = False
        end.peer.wake()
    proxy.cluster.advance(500)


@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize("count", [1, 1_000])
def test_the_proxy_holds_a_large_request_once(proxy: VirtualProxy, count: int) -> None:
    app = proxy.client()
    app.ask("SET first v")
    data = encode(["RPUSH", "k", *[b"v" * (VALUE // count)] * count])
    stall(proxy)
    tracemalloc.reset_peak()
    before, _ = tracemalloc.get_traced_memory()
    send(app, data)
    assert tracemalloc.get_traced_memory()[1] - before < 1.3 * VALUE
    read_on(proxy)
    assert app.ask("LINDEX k -1") == [count, b"v" * (VALUE // count)]


@pytest.mark.usefixtures("traced")
def test_the_proxy_holds_a_large_transaction_once_in_a_failover(
    proxy: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = proxy.client()
    send(app, encode(["MULTI"]) + encode(["SET", "k", b"v" * VALUE]))
    connect = proxy._connect

    def connect_and_stall(port: int, link: Any) -> None:
        connect(port, link)
        if proxy.ends[-1][0].leading:
            proxy.ends[-1][1].set_write_buffer_limits(high=64 << 10)
            proxy.ends[-1][1].peer.is_cut = True

    proxy.kill("node2")
    monkeypatch.setattr(proxy, "_connect", connect_and_stall)
    tracemalloc.reset_peak()
    before, _ = tracemalloc.get_traced_memory()
    app.send("EXEC", "STRLEN k")
    proxy.cluster.elect()
    proxy.cluster.advance(300)
    assert tracemalloc.get_traced_memory()[1] - before < 0.3 * VALUE
    read_on(proxy)
    assert app.take() == [b"OK", b"QUEUED", [b"OK"], VALUE]
