"""HTTP server with a node that does not respond, and with clients that send nothing."""

import asyncio
import contextlib
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any
from unittest.mock import AsyncMock

import pytest

from ironkv.config.settings import HttpSection
from ironkv.system import http_port
from ironkv.testing import free_ports, wait_for
from ironkv.web import health, server
from ironkv.web.console import Console
from ironkv.web.server import HttpServer
from tests.support.exceptions import never_fails
from tests.support.hung_node import Hung

pytestmark = pytest.mark.system


@pytest.fixture
def hung(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Hung, int]]:
    monkeypatch.setattr(http_port, "FIRST_S", 0.2)
    monkeypatch.setattr(server, "ANSWER_S", 0.2)
    node = Hung()
    (port,) = free_ports(1)
    serving = HttpServer(HttpSection(port=port), node)
    serving.start(socket.create_server(("127.0.0.1", port)), never_fails)
    yield node, port
    serving.stop()


def requests_in_progress(serving: HttpServer) -> int:
    if serving._port is None or serving._port._runner.server is None:
        return 0
    connections: Any = serving._port._runner.server.connections
    return sum(each.is_asking for each in connections)


def status_of(url: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as refused:
        with refused:
            return refused.code, refused.read().decode()


def test_requests_to_a_hung_node_time_out(hung: tuple[Hung, int]) -> None:
    _, port = hung
    for path in ("metrics", "status", "readyz", "health"):
        assert status_of(f"http://127.0.0.1:{port}/{path}") == (
            503,
            "the node's event loop does not respond\n",
        )


def test_stats_are_never_older_than_the_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """A quick second request waits for the end of the pause, instead of getting the last stats again."""
    node = Hung()
    asked_at: list[float] = []

    def call(work: Callable[[], Any]) -> Future[Any]:
        asked_at.append(time.monotonic())
        answer: Future[Any] = Future()
        answer.set_result({"number": len(asked_at)})
        return answer

    monkeypatch.setattr(node, "call", call)
    monkeypatch.setattr(Console, "_record", AsyncMock())  # it would ask the node, too
    monkeypatch.setattr(health, "leadership", lambda stats: {"role": f"collection {stats['number']}"})
    (port,) = free_ports(1)
    serving = HttpServer(HttpSection(port=port), node)
    serving.start(socket.create_server(("127.0.0.1", port)), never_fails)
    try:
        for number in (1, 2, 3):
            assert f"collection {number}" in status_of(f"http://127.0.0.1:{port}/leader")[1]
    finally:
        serving.stop()
    assert asked_at[2] - asked_at[0] > server.STATS_PAUSE_S


def test_node_that_hangs_for_30_s_is_not_live(hung: tuple[Hung, int]) -> None:
    node, port = hung
    node.silent = 29.0  # this may be a long command: a restart would lose the data in memory
    assert status_of(f"http://127.0.0.1:{port}/livez") == (200, "ok")
    node.silent = 31.0
    status, text = status_of(f"http://127.0.0.1:{port}/livez")
    assert status == 503
    assert "[-]loop failed: the node's event loop has not responded for 31 s" in text


def test_connection_with_an_unfinished_request_is_closed(hung: tuple[Hung, int]) -> None:
    _, port = hung
    with socket.create_connection(("127.0.0.1", port), timeout=60) as slow:
        slow.sendall(b"GET /livez HTTP/1.1\r\nHost: x\r\n")
        with contextlib.suppress(ConnectionResetError):
            assert slow.recv(100) == b""


@pytest.mark.parametrize(
    ("host", "status"),
    [("127.0.0.1:1", 404), ("localhost", 404), ("[::1]:1", 404), ("evil.example", 421), ("", 421)],
)
def test_requests_with_a_foreign_host_header_are_refused(
    hung: tuple[Hung, int], host: str, status: int
) -> None:
    """The owner of a domain may let it point to 127.0.0.1 (DNS rebinding)."""
    _, port = hung
    with socket.create_connection(("127.0.0.1", port), timeout=30) as browser:
        browser.sendall(b"GET /api/nothing HTTP/1.1\r\nHost: %b\r\n\r\n" % host.encode())
        assert browser.recv(4096).startswith(b"HTTP/1.1 %d " % status)


def test_remote_callers_cannot_read_data_without_a_token() -> None:
    (port,) = free_ports(1)
    serving = HttpServer(HttpSection(port=port, bind="0.0.0.0"), Hung())
    serving.start(socket.create_server(("0.0.0.0", port)), never_fails)
    try:
        assert status_of(f"http://127.0.0.1:{port}/api/keys")[0] == 403
        assert status_of(f"http://127.0.0.1:{port}/livez")[0] == 200
    finally:
        serving.stop()


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("path", "body"), [(b"command", b'{"line": "GET card"}'), (b"value", b'{"key": "", "db": 0}')]
)
def test_request_that_began_before_the_password_was_known_gets_no_data(
    path: bytes, body: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A loading node does not know its password yet, and the client decides when its request is complete."""
    node = Hung()
    reply: Future[tuple[bytes, int]] = Future()
    reply.set_result((b"+none\r\n", 0))  # for TYPE this means 404, which tells something about the key, too
    running: Future[object] = Future()
    running.set_result(reply)
    monkeypatch.setattr(node, "call", lambda work: Future() if work == node.stats else running)
    (port,) = free_ports(1)
    serving = HttpServer(HttpSection(port=port), node)
    serving.start(socket.create_server(("127.0.0.1", port)), never_fails)
    try:
        with socket.create_connection(("127.0.0.1", port), 30) as client:
            client.sendall(
                b"POST /api/%b HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
                b"Content-Length: %d\r\n\r\n" % (path, len(body))
            )
            wait_for(lambda: requests_in_progress(serving), "the request has begun")
            assert status_of(f"http://127.0.0.1:{port}/livez")[0] == 200  # so the first check has passed
            node.has_password = True
            client.sendall(body)
            assert client.recv(4096).startswith(b"HTTP/1.1 403 ")
    finally:
        serving.stop()


@pytest.mark.smoke
def test_idle_connections_do_not_block_new_ones(
    hung: tuple[Hung, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither connections without any request, nor served connections that stay open, may do so."""
    monkeypatch.setattr(http_port, "FIRST_S", 60)
    _, port = hung
    with contextlib.ExitStack() as opened:
        held = [opened.enter_context(socket.create_connection(("127.0.0.1", port), 30)) for _ in range(100)]
        for one in held[:50]:
            one.sendall(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
            assert one.recv(1000).startswith(b"HTTP/1.1 200 OK")
        for _ in range(3):
            assert status_of(f"http://127.0.0.1:{port}/livez") == (200, "ok")
        with contextlib.suppress(ConnectionResetError):
            assert held[0].recv(100) == b"", "the oldest goes"
        held[-1].sendall(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        assert held[-1].recv(1000).startswith(b"HTTP/1.1 200 OK")


@pytest.mark.parametrize("waiting", [2, 4])
def test_connections_that_wait_for_a_response_keep_only_their_half(
    waiting: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Anybody may ask /readyz again and again, and that must not keep the liveness probe out."""
    monkeypatch.setattr(http_port, "CONNECTIONS_MAX", 4)
    monkeypatch.setattr(server, "ANSWER_S", 30)
    (port,) = free_ports(1)
    serving = HttpServer(HttpSection(port=port), Hung())
    serving.start(socket.create_server(("127.0.0.1", port)), never_fails)
    try:
        with contextlib.ExitStack() as opened:
            held = [opened.enter_context(socket.create_connection(("127.0.0.1", port), 30)) for _ in range(4)]
            for one in held[:waiting]:
                one.sendall(b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n")
            wait_for(lambda: requests_in_progress(serving) == waiting, "the requests wait")
            assert status_of(f"http://127.0.0.1:{port}/livez") == (200, "ok")
            with contextlib.suppress(ConnectionResetError):
                assert held[2 if waiting == 2 else 0].recv(100) == b""
    finally:
        serving.stop()
    serving._thread.join()
    assert not asyncio.all_tasks(serving._loop)
