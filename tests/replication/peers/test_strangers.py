"""A stranger with a certificate of the cluster's own authority stands at each kind of link.

Applications get such certificates, so they prove nothing but a name. Each test also lets a party with the
right certificate pass: otherwise a test could succeed because nothing connects at all.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import info
from ironkv.cli.__main__ import main
from ironkv.cli.online.connection_options import tls_context
from ironkv.config.settings import MemberSettings, Settings
from ironkv.errors import FatalError
from ironkv.modules.archive.store.source import NodeError, Source
from ironkv.modules.shards.node.shard_links import ShardLinks
from ironkv.node.join import join
from ironkv.proxy.cluster.link import LinkOwner, NodeAddress, NodeLink
from ironkv.proxy.program.process import _SocketNetwork
from ironkv.replication.peers import wire
from ironkv.system import tls
from ironkv.testing import Server, free_ports
from ironkv.web.peer_client import PeerClient
from tests.support.certificates import Authority
from tests.support.peer_links import End, until
from tests.support.slot_moves import Inbox

pytestmark = pytest.mark.system

HOST = "127.0.0.1"
STRANGER = "application.example"
SECRET = b"correct horse battery staple"
PASSWORD = "a password for the cluster"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


@asynccontextmanager
async def listening(
    files: tls.Files, serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
) -> AsyncIterator[int]:
    """Serve TLS connections with this certificate, and yield the port."""
    tasks: list[asyncio.Task[Any]] = []

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with contextlib.suppress(OSError):
                await serve(reader, writer)
        finally:
            writer.transport.abort()

    server = await asyncio.start_server(
        lambda reader, writer: tasks.append(asyncio.create_task(connected(reader, writer))),
        HOST,
        0,
        ssl=tls.server_context(files._replace(clients="optional")),
    )
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()
        await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.sleep(0)


# -- between nodes


class Pair:
    """Node `a`, which dials, and node `b`: as members of one cluster, or as nodes of two shards."""

    def __init__(self, authority: Authority, kind: str, log: pytest.LogCaptureFixture) -> None:
        self._authority = authority
        self._kind = kind
        self._log = log
        ports = dict(zip("ab", free_ports(2), strict=True))
        self.a = End("a", ports)
        self.b = End("b", ports, cluster="c" if kind == "members" else "another")
        self.b.links.identity.hosts["a"] = "a.example"
        self.inbox = Inbox()
        for end in (self.a, self.b):
            end.links.identity.secret = SECRET
            end.links.shards = self.inbox

    def connects(
        self, *, a: str = "a", b: str = "b", relay: str = "", message: bytes = b"a@a.example"
    ) -> bool:
        """Return whether a message of `a` arrives at `b`. The other arguments are names in certificates."""

        async def run() -> bool:
            self.a.links.dialling_tls = tls.client_context(self._authority.files(a))
            await self.b.links.listen(HOST, self.b.port, tls.server_context(self._authority.files(b)))
            try:
                if not relay:
                    return await self._send(self.b.port, message)
                files = self._authority.files(*relay.split())
                async with listening(files, lambda *ends: self._relay(files, *ends)) as port:
                    return await self._send(port, message)
            finally:
                await self.b.links.close()
                await asyncio.sleep(0.01)

        return asyncio.run(run())

    async def _send(self, port: int, message: bytes) -> bool:
        to_shards = ShardLinks(self.a.links)
        try:
            if self._kind == "members":
                self.a.on_connect = lambda peer: self.a.say(peer)  # type: ignore[method-assign]
                self.a.links.set_peers({"b": (HOST, port)}, {})
                self.a.links.dial()
            else:
                to_shards.send("b", (HOST, port), message)
            await until(lambda: self.b.mail or self.inbox.arrived or "rejected" in self._log.text, "an end")
            return bool(self.b.mail or self.inbox.arrived)
        finally:
            await to_shards.close()
            await self.a.links.close()

    async def _relay(
        self, files: tls.Files, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Pass all bytes between `a` and `b`, with a TLS session to each of them."""

        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError):
                while data := await source.read(wire.HELLO_MAX):
                    target.write(data)

        back, onward = await asyncio.open_connection(HOST, self.b.port, ssl=tls.client_context(files))
        try:
            await asyncio.gather(copy(reader, onward), copy(back, writer))
        finally:
            onward.transport.abort()


@pytest.fixture(params=["members", "shards"])
def pair(request: pytest.FixtureRequest, authority: Authority, caplog: pytest.LogCaptureFixture) -> Pair:
    return Pair(authority, request.param, caplog)


@pytest.mark.parametrize(("a", "b"), [("a", "b"), ("a.example", HOST)])
def test_nodes_with_certificates_for_their_ids_or_hosts_connect(pair: Pair, a: str, b: str) -> None:
    assert pair.connects(a=a, b=b)


@pytest.mark.parametrize("place", ["a", "b", "relay"])
def test_stranger_cannot_pass_for_a_node_even_with_the_secret(pair: Pair, place: str) -> None:
    assert not pair.connects(**{place: STRANGER})  # type: ignore[arg-type]


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
def test_relay_fails_even_with_certificates_for_both_nodes(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, version: str
) -> None:
    """An application on the host of a node may have a certificate for that host."""
    load = tls._load

    def load_with_version(context: Any, files: tls.Files, own: tls.OwnCertificate) -> None:
        load(context, files, own)
        context.maximum_version = tls.VERSIONS[version]

    monkeypatch.setattr(tls, "_load", load_with_version)
    assert not pair.connects(relay=f"{HOST} a.example")
    assert "a proxy in between terminates TLS" in caplog.text


@pytest.mark.parametrize(
    ("secret", "own_secret", "allow_insecure", "is_accepted"),
    [
        (SECRET, SECRET, False, True),
        (SECRET, b"a guess at the secret", False, False),
        (SECRET, b"", False, False),
        (SECRET, b"", True, False),
        (b"", b"", False, False),
    ],
)
def test_stranger_cannot_choose_its_own_name_as_an_id(
    pair: Pair, secret: bytes, own_secret: bytes, allow_insecure: bool, is_accepted: bool
) -> None:
    """A node that is unknown may be a new leader, so it could replace the log of a member."""
    pair.a.name = pair.a.links.identity.node_id = STRANGER
    pair.a.links.identity.secret = own_secret
    pair.b.links.identity.secret = secret
    pair.a.links.identity.allow_insecure = pair.b.links.identity.allow_insecure = allow_insecure
    assert pair.connects(a=STRANGER, message=f"{STRANGER}@{STRANGER}".encode()) == is_accepted


@pytest.mark.parametrize(
    ("message", "is_accepted"), [(b"a@new.example", True), (b"a@a.example", False), (b"c@new.example", False)]
)
def test_node_of_a_joining_shard_speaks_only_for_itself(
    authority: Authority, caplog: pytest.LogCaptureFixture, message: bytes, is_accepted: bool
) -> None:
    assert Pair(authority, "shards", caplog).connects(a="new.example", message=message) == is_accepted


# -- at the address of a node or of a source, where passwords and tokens are sent


async def by_tool(authority: Authority, port: int) -> None:
    options = ["--tls", "--cacert", authority.file, "-a", PASSWORD]
    await asyncio.to_thread(main, ["status", "-h", HOST, "-p", str(port), *options])


async def by_joining_node(authority: Authority, port: int) -> None:
    settings = Settings()
    settings.tls.cert_file, settings.tls.key_file, settings.tls.ca_cert_file, *_ = authority.files("node1")
    settings.tls.port = settings.server.port
    settings.server.requirepass = PASSWORD
    settings.cluster.nodes = [MemberSettings(id="node1", port=1, cluster_port=2)]
    settings.cluster.join = f"{HOST}:{port}"
    with pytest.raises((OSError, FatalError)):
        await asyncio.to_thread(join, settings)


async def by_archive(authority: Authority, port: int) -> None:
    source = Source([Access(HOST, port, password=PASSWORD)], lambda: tls_context(authority.file))
    with pytest.raises((OSError, NodeError)):
        await asyncio.to_thread(source._connected)


async def by_console(authority: Authority, port: int) -> None:
    client = PeerClient([PASSWORD], authority.file)
    assert "error" in await client.ask("node2", HOST, port, timeout_s=30)
    await client.close()


async def by_proxy(authority: Authority, port: int) -> None:
    ended = asyncio.Event()

    class Owner(LinkOwner):
        def on_lost(self, error: Exception | None) -> None:
            ended.set()

    network = _SocketNetwork(tls_context(authority.file), "")
    NodeLink(network, NodeAddress(HOST, port, "node2"), Owner()).write(PASSWORD.encode())
    await ended.wait()


async def by_migration(authority: Authority, port: int) -> None:
    def follow() -> None:
        server = Server(parent=authority.path, settings={"tls": {"ca_cert_file": authority.file}})
        with server, Access(HOST, server.port).connect() as client:
            client.call("IRONKV", "FOLLOW", HOST, port, "TLS", "AUTH", "default", PASSWORD)
            asyncio.run(
                until(lambda: info(client.call("INFO", "everything")).get("migration_trouble"), "a try")
            )

    await asyncio.to_thread(follow)


@pytest.mark.parametrize("name", [HOST, STRANGER])
@pytest.mark.parametrize("call", [by_tool, by_joining_node, by_archive, by_console, by_proxy, by_migration])
def test_stranger_at_the_address_of_a_server_receives_nothing(
    authority: Authority, call: Callable[[Authority, int], Awaitable[None]], name: str
) -> None:
    received: list[bytes] = []

    async def record(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.read(1 << 16))

    async def run() -> None:
        async with listening(authority.files(name), record) as port:
            await call(authority, port)

    asyncio.run(run())
    assert any(received) == (name == HOST)
