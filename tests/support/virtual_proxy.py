"""A real proxy in front of virtual nodes (`tests.support.virtual_cluster`), in their virtual time."""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

import hiredis

from ironkv.admin.client.connection import encode
from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.cluster.link import NodeAddress, NodeLink
from ironkv.proxy.core import ProxyCore, ProxyOptions
from ironkv.server.connection import Connection
from ironkv.system.failures import FailureLog
from tests.support.sockets import End, joined
from tests.support.virtual_cluster import Cluster, Error, VirtualNode

FIRST_PORT = 7000
PORT = 6379
FAIL_FAST_PORT = 6380


class VirtualProxy:
    """A proxy that knows node1 at first, and its network."""

    def __init__(
        self,
        cluster: Cluster,
        seed: int = FIRST_PORT,
        routes: dict[int, Callable[[], VirtualNode]] | None = None,
        **options: Any,
    ) -> None:
        self.cluster = cluster
        self.ends: list[tuple[VirtualNode, End]] = []
        """The proxy's ends of its connections."""
        self.muted: set[str] = set()
        """Nodes from which nothing reaches the proxy."""
        self.connect_s = 0.0
        """Seconds that a new connection to a node takes."""
        self.handshake_s = 0.0
        """Further seconds for each connection to the same node that is still pending."""
        self._connecting = Counter[int]()
        self.connect_error: OSError | None = None
        """Error with which each new connection fails."""
        self.has_stale_addresses = False
        """Whether the hosts are names, which DNS does not confirm any more."""
        self.failures = FailureLog(self.now)
        self.routes = routes or {}
        """Functions that return the node behind a port, in place of the member that has it."""
        options.setdefault("nodes", (NodeAddress("10.0.0.1", seed),))
        self.proxy = ProxyCore(ProxyOptions(fail_fast_port=FAIL_FAST_PORT, **options), self)
        self.proxy.start()
        cluster.advance(300)

    # -- the proxy's network

    def now(self) -> float:
        return self.cluster.now / 1000

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        self.cluster.at(1000 * delay_s, work)

    def post(self, work: Callable[[], None]) -> None:
        self.cluster.at(0, work)

    def connect(self, address: NodeAddress, protocol: NodeLink) -> None:
        if self.has_stale_addresses and not address.ip:
            if not protocol.accepts_stale:
                self.post(lambda: protocol.connection_lost(OSError(f"cannot resolve {address.host}")))
                return
            protocol.ip = "10.9.9.9"
            protocol.is_stale = True
        port = address.port
        self._connecting[port] += 1
        delay_s = self.connect_s + self.handshake_s * self._connecting[port]
        self.call_later(delay_s, lambda: self._connect(port, protocol))

    def node_at(self, port: int) -> VirtualNode | None:
        if port in self.routes:
            return self.routes[port]()
        return self.cluster.nodes.get(self.cluster.names[port - FIRST_PORT])

    def _connect(self, port: int, protocol: NodeLink) -> None:
        self._connecting[port] -= 1
        node = self.node_at(port)
        if node is None or self.connect_error:
            protocol.connection_lost(self.connect_error or OSError("Connection refused"))
            return
        mine: Any = End(protocol, self.post)
        theirs: Any = End(Connection(node.server), node.loop.call_soon)
        joined(mine, theirs)
        mine.is_cut = node.id in self.muted
        self.ends.append((node, mine))
        node.do(lambda: theirs.protocol.connection_made(theirs))
        protocol.connection_made(mine)

    # -- faults

    def ends_to(self, name: str) -> list[End]:
        return [end for node, end in self.ends if node.id == name and end.is_open]

    def mute(self, name: str) -> None:
        """Let a node's replies be lost from now on."""
        self.muted.add(name)
        for end in self.ends_to(name):
            end.is_cut = True

    def overload(self, name: str) -> None:
        """Let a node miss a poll, and let each new connection take longer than a poll's first timeout."""
        self.mute(name)
        self.muted.discard(name)
        self.connect_s = 2.5

    def kill(self, name: str) -> None:
        """Crash a node, with all that it has sent and the proxy has not read."""
        self.cluster.crash(name)
        self.muted.discard(name)
        for end in self.ends_to(name):
            end.lose_unread()
            end.is_cut = False
            end.peer.vanish()

    def fail_over(self) -> None:
        """Kill the leader, and wait for the next one."""
        self.kill(self.cluster.leader().id)
        self.cluster.elect()
        self.cluster.advance(200)

    def client(self, host: str = "127.0.0.1", port: int = PORT) -> Application:
        return Application(self, host, port)


class Application(asyncio.Protocol):
    """A client of the proxy."""

    def __init__(self, proxy: VirtualProxy, host: str, port: int = PORT, *, settles: bool = True) -> None:
        """Connect. Without `settles`, return before the leader has accepted the client's link."""
        self._cluster = proxy.cluster
        self.connection = ProxyClient(proxy.proxy).socket
        self.end = End(self, proxy.post)
        theirs: Any = End(self.connection, proxy.post, host, port)
        joined(self.end, theirs)
        self.received = bytearray()
        self._reader = hiredis.Reader(replyError=Error, notEnoughData=...)
        self.connection.connection_made(theirs)
        if settles:
            self._cluster.settle()

    @property
    def is_closed(self) -> bool:
        return not self.end.is_open

    def data_received(self, data: bytes) -> None:
        self.received += data
        self._reader.feed(data)

    def send(self, *commands: str | bytes) -> Application:
        """Send all commands in one chunk, and run all that needs no time. Each is given as words."""
        return self.raw(b"".join(encode(command.split()) for command in commands))

    def raw(self, data: bytes) -> Application:
        self.end.write(data)
        self._cluster.settle()
        return self

    def take(self) -> list[Any]:
        """Return the replies and messages since the last call. An error is a text that begins with `-`."""
        return [f"-{each}" if isinstance(each, Error) else each for each in iter(self._reader.gets, ...)]

    def ask(self, *commands: str | bytes) -> list[Any]:
        return self.send(*commands).take()
