"""Real proxies pass their clients, with `--replace` and in a reload under systemd."""

import contextlib
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import encode, info
from ironkv.admin.local.cluster import TIMEOUT
from ironkv.proxy.client.passed_client import FORMAT
from ironkv.proxy.program import socket_handover
from ironkv.proxy.program.process import DRAIN_S
from ironkv.proxy.program.sockets import ListeningSockets
from ironkv.request_rules.outage import FAILOVER_S
from ironkv.system.listening import listen_unix
from ironkv.testing import Server, wait_for
from ironkv.testing.ports import free_ports
from tests.support.proxy_restarts import Proxies
from tests.support.proxy_restarts import proxies as proxies

pytestmark = [pytest.mark.system, pytest.mark.skipif(not socket_handover.IS_SUPPORTED, reason="needs Linux")]


def expect(sock: socket.socket, wire: bytes) -> None:
    received = b""
    while len(received) < len(wire) and (more := sock.recv(len(wire) - len(received))):
        received += more
    assert received == wire


@contextlib.contextmanager
def clients_that_stay(proxies: Proxies) -> Iterator[None]:
    """Keep a blocked client, a subscriber, an open transaction and a stream of writes connected."""
    ended = threading.Event()

    def stream(sock: socket.socket) -> int:
        """Keep requests in flight, and half a request on its way."""
        request = encode([b"INCR", b"n"])
        count = 0
        sock.sendall(request * 20 + request[:9])
        while not ended.is_set():
            sock.sendall(request[9:] + request[:9])
            count += 1
            expect(sock, b":%d\r\n" % count)
        return count

    with contextlib.ExitStack() as stack:
        worker, subscriber, busy = (stack.enter_context(proxies.connect()) for _ in range(3))
        idle = stack.enter_context(proxies.connect(unix=True))
        worker.sendall(b"BLPOP jobs 0\r\n")
        subscriber.sendall(b"SUBSCRIBE news\r\n")
        expect(subscriber, b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n")
        idle.sendall(b"WATCH jobs\r\nMULTI\r\nRPUSH jobs a\r\n")
        expect(idle, b"+OK\r\n+OK\r\n+QUEUED\r\n")
        streaming = stack.enter_context(ThreadPoolExecutor(1)).submit(stream, busy)
        try:
            yield
        finally:
            ended.set()
        assert streaming.result()
        idle.sendall(b"DISCARD\r\nRPUSH jobs b\r\nPUBLISH news x\r\n")
        expect(idle, b"+OK\r\n:1\r\n:1\r\n")
        expect(worker, b"*2\r\n$4\r\njobs\r\n$1\r\nb\r\n")
        expect(subscriber, b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n")


@pytest.mark.extended
def test_clients_stay_connected_through_two_replacements(proxies: Proxies) -> None:
    old = proxies.replace()
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with clients_that_stay(proxies):
        for _ in range(2):
            new = proxies.replace()
            assert old.wait(TIMEOUT) == 0
            old = new


@pytest.mark.slow
def test_a_client_of_a_port_that_is_left_out_is_closed(proxies: Proxies) -> None:
    (port,) = free_ports(1)
    old = proxies.start(f"--fail-fast-port={port}", proxies.server.address)
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with socket.create_connection(("127.0.0.1", port), TIMEOUT) as client, clients_that_stay(proxies):
        client.sendall(b"PING\r\n")
        expect(client, b"+PONG\r\n")
        proxies.replace()
        assert old.wait(TIMEOUT) == 0
        assert client.recv(1) == b""


def test_which_clients_a_new_proxy_would_accept(tmp_path: Path) -> None:
    path = str(tmp_path / "s")
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_server(("127.0.0.2", listener.getsockname()[1])) as other,
        socket.create_connection(listener.getsockname()),
        listener.accept()[0] as client,
        listen_unix(path, 0o770) as unix,
        socket.socket(socket.AF_UNIX) as local,
    ):
        local.connect(path)
        sockets = ListeningSockets([])
        assert sockets.would_accept([unix, listener], client)
        assert not sockets.would_accept([unix, other], client)
        with unix.accept()[0] as accepted:
            for mode, is_accepted in ((0o777, True), (0o700, False)):
                sockets = ListeningSockets([unix])
                assert sockets.would_accept([listener, sockets.unix(path, mode)], accepted) == is_accepted


@pytest.mark.slow
def test_a_reload_under_systemd(proxies: Proxies) -> None:
    old = proxies.start_as_service()
    with clients_that_stay(proxies):
        failed = proxies.reload(old.pid, "--failover-timeout=0.5", "127.0.0.1:1")
        assert failed == (1, old.pid)
        assert proxies.replace().wait(TIMEOUT) == exit_status.UNAVAILABLE, "it is not part of the service"
        status, main = proxies.reload(old.pid)
        assert (status, old.wait(TIMEOUT)) == (0, 0)
        assert main != old.pid


@pytest.mark.slow
@pytest.mark.parametrize(
    ("asks_for", "reason"),
    [(b"", "does not take clients"), (b"\0", "does not know the format"), (bytes([FORMAT]), "")],
)
def test_a_successor_that_serves_no_client(
    proxies: Proxies,
    capfd: pytest.CaptureFixture[str],
    asks_for: bytes,
    reason: str,
) -> None:
    """It is a relay, reads another format, or dies with the client in its socket."""
    old = proxies.replace()
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with proxies.connect() as client:
        client.sendall(b"PING\r\n")
        expect(client, b"+PONG\r\n")
        with socket.socket(socket.AF_UNIX) as successor:
            successor.settimeout(TIMEOUT)
            successor.connect(socket_handover.handover_name(f"127.0.0.1 {proxies.port}"))
            successor.recv(1)
            successor.send(socket_handover.READY + asks_for)
            if asks_for:
                assert successor.recv(1, socket.MSG_PEEK) == (b"" if reason else asks_for)
        assert client.recv(1) == b""
    assert old.wait(TIMEOUT) == 0
    expected = f"closing 1 clients instead of passing them, because the new proxy {reason}"
    assert (expected if reason else "passed 1 clients") in "".join(capfd.readouterr())


@pytest.mark.slow
@pytest.mark.parametrize("is_stopped", [False, True])
def test_replaced_proxy_outlasts_an_outage(
    proxies: Proxies,
    is_stopped: bool,
    capfd: pytest.CaptureFixture[str],
) -> None:
    """Only the old proxy can get the reply to a pop that it has sent, so its exit would lose the job."""
    server = proxies.server
    old = proxies.start("--failover-timeout=1", server.address)
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with proxies.connect() as worker, server.connect() as operator:
        worker.sendall(b"RPUSH jobs a\r\n")
        expect(worker, b":1\r\n")
        operator.call("CLIENT", "PAUSE", 60_000, "WRITE")  # keeps the pop in flight until the outage
        worker.sendall(b"LPOP jobs\r\n")
        proxies.replace()
        wait_for(lambda: "a new proxy has taken over" in capfd.readouterr().err, "the new proxy runs")
        server.pause()
        try:
            with pytest.raises(subprocess.TimeoutExpired):
                old.wait(2 * DRAIN_S)
            if is_stopped:
                old.terminate()
                assert old.wait(TIMEOUT) == 0
                return
        finally:
            server.resume()
        operator.call("CLIENT", "UNPAUSE")
        expect(worker, b"$1\r\na\r\n")
        assert old.wait(TIMEOUT) == 0


@pytest.mark.slow
def test_proxy_that_is_replaced_for_another_cluster_does_not_wait_for_its_own(
    proxies: Proxies,
    capfd: pytest.CaptureFixture[str],
) -> None:
    old = proxies.start("--failover-timeout=1", proxies.server.address)
    wait_for(proxies.listed, "the proxy runs", pause=0.2)
    with proxies.connect() as worker, Server() as other:
        worker.sendall(b"BRPOP jobs 0\r\n")
        with proxies.server.connect() as client:
            wait_for(lambda: info(client.call("INFO", "clients"))["blocked_clients"] == "1", "it blocks")
        proxies.server.pause()
        try:
            capfd.readouterr()
            wait_for(lambda: "no leader for" in capfd.readouterr().err, "the proxy has lost its leader")
            time.sleep(FAILOVER_S)
            proxies.start("--replace", other.address)
            assert old.wait(TIMEOUT) == 0
        finally:
            proxies.server.resume()
