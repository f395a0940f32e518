"""TLS on the client port of a real node and between nodes. The tests make the certificates."""

import asyncio
import contextlib
import random
import select
import signal
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest
import redis
import uvloop

from ironkv.admin.client.connection import encode
from ironkv.replication.peers import connections
from ironkv.system import tls
from ironkv.system.failures import HANDSHAKES
from ironkv.system.internal_errors import report_errors_of_loop
from ironkv.testing import free_ports
from tests.support.certificates import Authority, node
from tests.support.peer_links import TIMEOUT_S, End, run, until

PING = b"PING\r\n"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


# -- a node and its clients


def wait_for(reached: Callable[[], Any]) -> None:
    give_up = time.monotonic() + TIMEOUT_S
    while not reached():
        assert time.monotonic() < give_up
        time.sleep(0.02)


def answers(port: int, context: ssl.SSLContext | None = None) -> Any:
    """Return whether the node answers PING. Over TLS, return the node's certificate."""
    try:
        with contextlib.ExitStack() as stack:
            sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
            if context is not None:
                sock = stack.enter_context(context.wrap_socket(sock, server_hostname="127.0.0.1"))
            sock.sendall(PING)
            if sock.recv(100) != b"+PONG\r\n":
                return None
            return True if context is None else sock.getpeercert()  # type: ignore[attr-defined]
    except OSError:
        return None


def client(authority: Authority, files: tls.Files | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=authority.file)
    if files is not None:
        context.load_cert_chain(files.certificate, files.key)
    return context


@pytest.mark.system
def test_client_certificates_and_changes_of_tls_settings(tmp_path: Path, authority: Authority) -> None:
    stranger = Authority(tmp_path / "stranger")
    mine = authority.files("client.example")
    with node(tmp_path, authority.files("127.0.0.1")) as (process, plain, port):
        assert answers(plain)
        assert answers(port, client(authority, mine))
        assert not answers(port), "plain bytes are no TLS"
        assert not answers(port, client(authority)), "a certificate is asked for"
        assert not answers(port, client(authority, stranger.files("client.example")))
        old = client(authority, mine)
        old.maximum_version = ssl.TLSVersion.TLSv1_2
        assert answers(port, old)

        with (
            socket.create_connection(("127.0.0.1", port)) as raw,
            client(authority, mine).wrap_socket(raw, server_hostname="127.0.0.1") as kept,
        ):
            kept.sendall(PING)
            assert kept.recv(100) == b"+PONG\r\n"
            before = kept.getpeercert()
            assert configure(plain, "tls.min_version", "TLSv1.3") == b"+OK\r\n"
            wait_for(lambda: not answers(port, old))
            assert configure(plain, "tls-auth-clients", "optional") == b"+OK\r\n"
            wait_for(lambda: answers(port, client(authority)))
            assert not answers(port, client(authority, stranger.files("client.example")))
            assert configure(plain, "tls-auth-clients", "no") == b"+OK\r\n"
            wait_for(lambda: answers(port, client(authority, stranger.files("client.example"))))
            authority.files("127.0.0.1")  # overwrites the node's files
            process.send(signal.SIGHUP)
            wait_for(lambda: answers(port, client(authority)) not in (None, before))
            kept.sendall(PING)
            assert kept.recv(100) == b"+PONG\r\n", "who is there stays"
        assert configure(plain, "tls-cert-file", "/nowhere").startswith(
            b"-ERR CONFIG SET failed - tls.cert_file"
        )
        assert answers(port, client(authority)), "and nothing has changed"


@pytest.mark.system
def test_a_pipeline_runs_to_its_end_although_its_client_leaves_without_close_notify(
    tmp_path: Path, authority: Authority
) -> None:
    context = client(authority, authority.files("client.example"))
    with node(tmp_path, authority.files("127.0.0.1")) as (_, plain, port):
        for _ in range(5):
            raw = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
            with context.wrap_socket(raw, server_hostname="127.0.0.1") as sock:
                sock.sendall(PING)
                assert sock.recv(100) == b"+PONG\r\n"
                sock.sendall(b"INCR a\r\nAUTH default x\r\nINCR b\r\n")
        with redis.Redis(port=plain) as reader:
            wait_for(lambda: reader.mget("a", "b") == [b"5", b"5"])


def configure(port: int, name: str, value: str) -> bytes:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as sock:
        sock.sendall(f"CONFIG SET {name} {value}\r\n".encode())
        return sock.recv(1000)


@pytest.mark.system
def test_unfinished_handshakes_do_not_exhaust_maxclients(tmp_path: Path, authority: Authority) -> None:
    """A connection counts from the moment it is accepted, not only after the TLS handshake."""
    files = authority.files("127.0.0.1")
    with (
        node(tmp_path, files, IRONKV_TLS_AUTH_CLIENTS="no", IRONKV_LIMITS_MAXCLIENTS="40") as running,
        contextlib.ExitStack() as stack,
    ):
        process, plain, port = running
        descriptors = Path(f"/proc/{process.pid}/fd")
        before = len([*descriptors.iterdir()])
        silent = [
            stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S)) for _ in range(200)
        ]
        ended = [sock for sock in silent[:160] if sock.recv(1) == b""]
        assert len(ended) == 160, "the oldest go"
        assert select.select(silent[160:], [], [], 0) == ([], [], []), "long before their time is up"
        assert len([*descriptors.iterdir()]) <= before + 40
        assert answers(plain)
        assert answers(port, client(authority)), "who speaks TLS is served"


@pytest.mark.system
def test_rejected_clients_do_not_linger(tmp_path: Path, authority: Authority) -> None:
    """They neither read the error nor confirm the end of TLS."""
    files = authority.files("127.0.0.1")
    with (
        node(tmp_path, files, IRONKV_TLS_AUTH_CLIENTS="no", IRONKV_LIMITS_MAXCLIENTS="2") as running,
        contextlib.ExitStack() as stack,
    ):
        process, _, port = running
        descriptors = Path(f"/proc/{process.pid}/fd")
        before = len([*descriptors.iterdir()])
        context = client(authority)
        for _ in range(10):
            sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
            stack.enter_context(context.wrap_socket(sock, server_hostname="127.0.0.1"))
        began = time.monotonic()
        wait_for(lambda: len([*descriptors.iterdir()]) <= before + 2)
        assert time.monotonic() - began < 15, "the event loop would wait for 30 s"


@pytest.mark.system
def test_idle_connections_do_not_keep_the_pages_that_writes_have_freed(
    tmp_path: Path, authority: Authority
) -> None:
    """Each connection has a read buffer of 256 kB, which `malloc` places where large requests have been."""
    chance = random.Random(1)
    with (
        node(tmp_path, authority.files("127.0.0.1"), IRONKV_TLS_AUTH_CLIENTS="no") as (_, plain, port),
        redis.Redis(port=plain) as writer,
        contextlib.ExitStack() as stack,
    ):

        def write() -> None:
            pipeline = writer.pipeline(transaction=False)
            for number in range(15):
                pipeline.set(f"k{number}", chance.randbytes(chance.randrange(50_000, 150_000)))
            pipeline.execute()

        for _ in range(10):
            write()
        before = writer.info("memory")["used_memory_rss"]
        context = client(authority)
        count = 400
        for number in range(count):
            if number % 20 == 0:
                write()
            sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
            sock = stack.enter_context(context.wrap_socket(sock, server_hostname="127.0.0.1"))
            sock.sendall(PING)
            assert sock.recv(100) == b"+PONG\r\n"
        assert (writer.info("memory")["used_memory_rss"] - before) / count < 80_000


def connect_as_over_ethernet(port: int, context: ssl.SSLContext) -> ssl.SSLSocket:
    """Connect with small segments. With those of loopback, the kernel would take megabytes immediately."""
    with socket.socket() as sock:
        sock.settimeout(TIMEOUT_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
        sock.connect(("127.0.0.1", port))
        return context.wrap_socket(sock, server_hostname="127.0.0.1")


@pytest.mark.system
@pytest.mark.parametrize("size", [900_000, 1_500_000])
def test_a_connection_keeps_no_buffer_as_large_as_its_largest_reply(
    tmp_path: Path, authority: Authority, size: int
) -> None:
    with (
        node(tmp_path, authority.files("127.0.0.1"), IRONKV_TLS_AUTH_CLIENTS="no") as (_, plain, port),
        redis.Redis(port=plain) as admin,
        contextlib.ExitStack() as stack,
    ):
        admin.set("page", bytes(size))
        before = admin.info("memory")["used_memory_rss"]
        context = client(authority)
        count = 60
        for _ in range(count):
            sock = stack.enter_context(connect_as_over_ethernet(port, context))
            replies = stack.enter_context(sock.makefile("rb"))
            sock.sendall(b"GET page\r\n")
            assert replies.readline() == b"$%d\r\n" % size
            admin.ping()  # as behind a network, the node writes faster than the client reads
            assert replies.read(size + 2) == bytes(size) + b"\r\n"
        assert (admin.info("memory")["used_memory_rss"] - before) / count < 400_000


@pytest.mark.smoke
def test_a_pipeline_is_received_whole_over_tls(tmp_path: Path, authority: Authority) -> None:
    value = bytes(1_000_000)
    with (
        node(tmp_path, authority.files("127.0.0.1"), IRONKV_TLS_AUTH_CLIENTS="no") as (_, _, port),
        socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as plain,
        client(authority).wrap_socket(plain, server_hostname="127.0.0.1") as sock,
    ):
        sock.sendall(encode(["ECHO", value]) * 40)
        wanted = b"$1000000\r\n%b\r\n" % value * 40
        with sock.makefile("rb") as replies:
            assert replies.read(len(wanted)) == wanted


def test_invalid_tls_files_are_rejected(tmp_path: Path, authority: Authority) -> None:
    good = authority.files("127.0.0.1")
    other = authority.files("other.example")
    empty = tmp_path / "empty"
    empty.write_bytes(b"")
    for files, complaint in (
        (good._replace(certificate=""), "tls.cert_file"),
        (good._replace(key="/nowhere"), "No such file"),
        (good._replace(key=other.key), "tls.key_file"),
        (good._replace(certificate=str(empty)), "tls.cert_file"),
        (good._replace(authority=str(empty)), "tls.ca_cert_file"),
        (good._replace(authority=""), "requires tls.ca_cert_file"),
    ):
        with pytest.raises(tls.TlsError, match=complaint):
            tls.server_context(files)
    tls.server_context(good._replace(authority="", clients="no"))
    with pytest.raises(tls.TlsError):
        tls.client_context(good._replace(authority=""))


def test_names_of_a_certificate() -> None:
    certificate = {
        "subject": ((("commonName", "Node1"),),),
        "subjectAltName": (("DNS", "*.kv.example"), ("IP Address", "10.0.0.1")),
    }
    for name in ("node1", "a.kv.example", "10.0.0.1"):
        assert tls.is_for(certificate, name)
    for name in ("node2", "kv.example", "a.b.kv.example", "10.0.0.2", ""):
        assert not tls.is_for(certificate, name)


# -- between nodes


async def meet(a: End, b: End, certified_a: tls.Files, certified_b: tls.Files) -> None:
    for end, files in ((a, certified_a), (b, certified_b)):
        end.links.dialling_tls = tls.client_context(files)
        await end.links.listen("127.0.0.1", end.port, tls.server_context(files))
        end.links.dial()


async def part(*ends: End) -> None:
    for end in ends:
        await end.links.close()
    await asyncio.sleep(0.05)


def two() -> tuple[End, End]:
    ports = dict(zip("ab", free_ports(2), strict=True))
    return End("a", ports), End("b", ports)


@pytest.mark.system
def test_a_connection_that_is_cancelled_in_its_handshake_is_no_internal_error(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """A timeout cancels the attempt in the iteration of the event loop in which the server answers."""
    reported: list[Exception] = []
    listener = socket.create_server(("127.0.0.1", 0))
    context = tls.server_context(authority.files("127.0.0.1", clients="no"))
    has_answered = threading.Event()
    attempts: list[asyncio.Task[Any]] = []

    def answer() -> None:
        incoming = ssl.MemoryBIO()
        outgoing = ssl.MemoryBIO()
        session = context.wrap_bio(incoming, outgoing, server_side=True)
        with listener.accept()[0] as sock, contextlib.suppress(OSError):
            incoming.write(sock.recv(1 << 16))
            with contextlib.suppress(ssl.SSLWantReadError):
                session.do_handshake()
            sock.sendall(outgoing.read())
            has_answered.set()
            sock.recv(1)

    class Timeout(asyncio.Protocol):
        """A second connection, which blocks the loop right after the first one has begun its handshake."""

        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            has_answered.wait(TIMEOUT_S)
            attempts[0].cancel()
            transport.close()

    async def test() -> None:
        loop = asyncio.get_running_loop()
        report_errors_of_loop(loop, lambda work, error: reported.append(error))
        for protocol, options in ((asyncio.Protocol, {"ssl": client(authority)}), (Timeout, {})):
            attempts.append(
                loop.create_task(loop.create_connection(protocol, *listener.getsockname(), **options))
            )
        await asyncio.wait(attempts)
        await asyncio.sleep(0)

    with listener:
        server = threading.Thread(target=answer)
        server.start()
        uvloop.run(test())
        server.join()
    assert has_answered.is_set()
    assert reported == []
    assert "Fatal error" not in caplog.text


@pytest.mark.system
def test_nodes_connect_over_tls(authority: Authority) -> None:
    async def test() -> None:
        a, b = two()
        await meet(a, b, authority.files("a"), authority.files("b"))
        await until(lambda: a.ups and b.ups, "both are connected")
        a.say("b", 5)
        await until(lambda: b.mail, "mail comes")
        pulses: list[int] = []
        a.links.leads = lambda: 1
        b.links.events.on_busy_heartbeat = lambda peer, term: pulses.append(term)
        await until(lambda: a.links.is_busy("b") or pulses, "the probe is heard")
        await part(a, b)

    run(test)


@pytest.mark.system
@pytest.mark.parametrize("moment", ["call", "return"])
def test_a_busy_heartbeat_amid_the_answer_to_a_probe_keeps_the_link(
    authority: Authority, caplog: pytest.LogCaptureFixture, moment: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The signal handler may run within the `ssl` module, while uvloop is writing to the same connection."""
    monkeypatch.setattr("ironkv.replication.peers.connections.CHECK_S", 3_600)

    async def test() -> None:
        a, b = two()
        heard: list[int] = []
        b.links.events.on_busy_heartbeat = lambda peer, term: heard.append(term)
        a.links.leads = lambda: 1
        await meet(a, b, authority.files("a"), authority.files("b"))
        await until(lambda: sum(each.probes for end in (a, b) for each in end.links._accepted) == 4, "probes")
        await until(lambda: len(heard) == 4, "b has the probes of a, and the answers to its own")
        probing = b.links._probing["a"]
        probing.probe._ask()

        def as_signal_handler(frame: FrameType, event: str, argument: object) -> None:
            if event == moment and frame.f_code is ssl.SSLObject.write.__code__:
                sys.setprofile(None)
                a.links.send_busy_heartbeat()

        sys.setprofile(as_signal_handler)
        try:
            await until(lambda: len(heard) > 4 or probing.closed.done(), "the probe is answered")
            assert sys.getprofile() is None
            assert not probing.closed.done()
            a.links.leads = lambda: 7
            a.links.send_busy_heartbeat()
            await until(lambda: 7 in heard or probing.closed.done(), "the next busy heartbeat is heard")
            assert 7 in heard
        finally:
            sys.setprofile(None)
            await part(a, b)

    uvloop.run(test())
    assert "Fatal error" not in caplog.text


@pytest.mark.system
def test_a_node_certificate_for_another_name_is_rejected(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """A client certificate from the same authority does not identify a node."""

    async def test() -> None:
        a, b = two()
        await meet(a, b, authority.files("a"), authority.files("client.example"))
        await until(lambda: "its certificate is for client.example, not for b" in caplog.text, "it is told")
        assert not a.ups
        await part(a, b)

    run(test)


@pytest.mark.system
@pytest.mark.parametrize(
    ("name", "is_accepted"),
    [("*.kv.example", True), ("*.other.example", False), ("a.kv.example", False), ("www.kv.example", False)],
)
def test_an_unknown_node_may_have_the_wildcard_of_the_known_ones(
    authority: Authority, caplog: pytest.LogCaptureFixture, name: str, is_accepted: bool
) -> None:
    """A node that was down while another one was added must accept that one as its leader."""

    async def test() -> None:
        a, b = two()
        a = End("a", {"a": a.port})
        a.links.identity.hosts["a"] = "a.kv.example"
        await meet(a, b, authority.files("a"), authority.files(name))
        await until(lambda: b.ups or "its certificate is for" in caplog.text, "it is accepted or told")
        assert bool(b.ups) == is_accepted
        await part(a, b)

    run(test)


async def call(port: int, context: ssl.SSLContext) -> None:
    """Connect and read. With TLS 1.3, the dialling side learns only then that its certificate is rejected."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    try:
        await reader.readexactly(1)
    except asyncio.IncompleteReadError as error:
        raise ConnectionResetError from error
    finally:
        writer.close()


@pytest.mark.system
def test_a_node_without_tls_tells_that_its_peer_uses_it(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        a, b = two()
        await a.start()
        b.links.dialling_tls = tls.client_context(authority.files("b"))
        b.links.dial()
        await until(lambda: "it uses TLS, this node does not" in caplog.text, "it is told")
        await part(a, b)

    run(test)


@pytest.mark.system
def test_both_ends_keep_the_reason_for_a_rejected_client_certificate(
    tmp_path: Path, authority: Authority
) -> None:
    async def test() -> None:
        a, b = two()
        stranger = Authority(tmp_path / "stranger").files("b")._replace(authority=authority.file)
        await meet(a, b, authority.files("a"), stranger)
        await until(lambda: HANDSHAKES in a.links.failures.recent(), "the acceptor knows the cause")
        assert "127.0.0.1 failed: its certificate is invalid" in a.links.failures.recent()[HANDSHAKES].text
        await until(lambda: "cannot connect to a at " in b.links.obstacle(), "the caller knows of it")
        await part(a, b)

    run(test)


@pytest.mark.system
def test_nodes_reject_certificates_of_another_authority(
    tmp_path: Path, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        a, b = two()
        stranger = Authority(tmp_path / "stranger")
        await meet(a, b, authority.files("a"), stranger.files("b"))
        for _ in range(3):
            with pytest.raises(OSError):  # noqa: PT011
                await call(a.port, tls.client_context(stranger.files("b")))
        await until(lambda: ": its certificate is invalid: " in caplog.text, "it is told")
        assert not a.ups + b.ups
        await part(a, b)

    run(test)


@pytest.mark.system
def test_silent_connections_to_a_node_are_limited(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "UNIDENTIFIED_MAX", 5)

    async def test() -> None:
        a, b = two()
        await a.links.listen("127.0.0.1", a.port, tls.server_context(authority.files("a")))
        silent = [await asyncio.open_connection("127.0.0.1", a.port) for _ in range(20)]
        for reader, _ in silent[:15]:
            assert await reader.read() == b"", "the oldest go"
        assert not any(reader.at_eof() for reader, _ in silent[15:]), "long before their time is up"
        b.links.dialling_tls = tls.client_context(authority.files("b"))
        b.links.dial()
        await until(lambda: b.ups, "a node is let in")
        for _, writer in silent:
            writer.close()
        await part(a, b)

    run(test)
