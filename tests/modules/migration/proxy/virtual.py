"""Real relays in front of virtual nodes and of a model of Redis, in virtual time."""

import asyncio
from collections.abc import Callable
from typing import Any

import hiredis

from ironkv.modules.migration.client.sentinel_poller import SentinelPoller
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.proxy.relay import Relay, RelaySource
from ironkv.modules.migration.state.switch import SWITCH
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.cluster.link import NodeAddress, NodeLink
from tests.support.migration_links import begin_transfer, post
from tests.support.sockets import End, joined
from tests.support.virtual_cluster import Cluster, Error
from tests.support.virtual_proxy import Application, VirtualProxy

SWITCH_REQUEST = "IRONKV FOLLOW NO ONE"
AT_SOURCE = [b"source"]
SOURCE = NodeAddress("redis", 1)


def follow(cluster: Cluster, source: str = "redis 1") -> None:
    """Begin a migration from an empty source, and complete its transfer. `SourceLink.run` must do nothing."""
    assert cluster.leader().client().ask(f"IRONKV FOLLOW {source}") == [b"OK"]
    cluster.advance(1_000)
    begin_transfer(cluster)
    post(cluster, EffectKind.FOLLOW, 0, b"a" * 40, 100, [])


def has_switched(cluster: Cluster) -> bool:
    return any(SWITCH.of(node.server.group.keyspace).names for node in cluster.nodes.values())


class ModelSource:
    """A Redis that answers each request with the status `source`, or refuses RPUSH once it is fenced."""

    def __init__(self) -> None:
        self.executed: list[bytes] = []
        """Last word of each request that was not refused."""
        self.is_fenced = False
        self.has_password = False
        self.connections: list[ModelConnection] = []


class ModelConnection(asyncio.Protocol):
    """A client of the model. `BIG count` gets so many items of 100 kB, and BLPOP times out."""

    def __init__(self, source: ModelSource, address: NodeAddress, cluster: Cluster) -> None:
        self._source = source
        self.address = address
        self.end = End(self, lambda work: cluster.at(0, work))
        self._reader = hiredis.Reader()
        self._cluster = cluster
        self._is_in_multi = False

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        for words in iter(self._reader.gets, False):
            if words == [b"PING"]:
                self.end.write(b"-NOAUTH required\r\n" if self._source.has_password else b"+PONG\r\n")
            elif words[0] == b"RPUSH" and self._source.is_fenced:
                self.end.write(b"-NOREPLICAS source\r\n")
            elif self._is_in_multi:
                self.end.write(b"+QUEUED\r\n")
            elif words[0] == b"SUBSCRIBE":
                self._source.executed.append(words[1])
                self.end.write(b"*3\r\n$9\r\nsubscribe\r\n$%d\r\n%b\r\n:1\r\n" % (len(words[1]), words[1]))
            elif words[0] == b"BLPOP":
                if timeout_s := float(words[-1]):
                    self._cluster.at(1000 * timeout_s, lambda: self.end.write(b"*-1\r\n"))
            else:
                self._is_in_multi = words == [b"MULTI"]
                self._source.executed.append(words[-1])
                if words[0] == b"BIG":
                    self.end.write(b"*%b\r\n" % words[1])
                    for _ in range(int(words[1])):
                        self.end.write(b"+%b\r\n" % (b"x" * 100_000))
                else:
                    self.end.write(b"+source\r\n")


class VirtualRelay(VirtualProxy):
    """A proxy with `--relay-to`, which can be frozen and killed."""

    def __init__(
        self,
        cluster: Cluster,
        source: ModelSource,
        server: NodeAddress | SentinelPoller = SOURCE,
        names: str = "redis:1",
        **options: Any,
    ) -> None:
        self._source = source
        self._postponed: list[Callable[[], None]] | None = None
        """Work that has become due while the proxy is frozen. Timers come first, which is the worse order."""
        self._own_ends: list[End] = []
        self.is_dead = False
        super().__init__(cluster, **options)
        self.relay = Relay(ClientSocket, self.proxy, RelaySource(names.split(), server, self))

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        self.cluster.at(1000 * delay_s, lambda: self._run(work, is_timer=delay_s > 0))

    def post(self, work: Callable[[], None]) -> None:
        self.call_later(0, work)

    def _run(self, work: Callable[[], None], *, is_timer: bool = False) -> None:
        if self._postponed is not None:
            self._postponed.insert(0 if is_timer else len(self._postponed), work)
        elif not self.is_dead:
            work()

    def connect(self, address: NodeAddress, protocol: NodeLink) -> None:
        if not address.host.startswith("redis"):
            super().connect(address, protocol)
            return
        theirs = ModelConnection(self._source, address, self.cluster)
        self._source.connections.append(theirs)
        self._join(protocol, theirs.end)

    def _join(self, protocol: asyncio.Protocol, other: End, host: str = "127.0.0.1") -> None:
        mine: Any = End(protocol, self.post, host)
        joined(mine, other)
        self._own_ends.append(mine)
        mine.pause_reading()

        def begin() -> None:
            mine.resume_reading()
            protocol.connection_made(mine)

        self.post(begin)

    def client(self, host: str = "127.0.0.1") -> Application:
        client = RelayApplication(self.cluster)
        self._join(self.relay.accept(), client.end, host)
        return client

    def freeze(self) -> None:
        self._postponed = self._postponed or []

    def thaw(self) -> None:
        postponed = self._postponed or []
        self._postponed = None
        for work in postponed:
            self._run(work)

    def cut(self, *names: str) -> None:
        """Delay all that these nodes send, or that all nodes send, until `heal`."""
        for name in names or self.cluster.names:
            self.mute(name)

    def heal(self) -> None:
        self.muted.clear()
        for _, end in self.ends:
            end.is_cut = False
            end.wake()

    def crash(self) -> None:
        self.is_dead = True
        for end in [*self._own_ends, *(end for _, end in self.ends)]:
            end.vanish()


class RelayApplication(Application):
    """A client of a relay."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.end = End(self, lambda work: cluster.at(0, work))
        self.received = bytearray()
        self._reader = hiredis.Reader(replyError=Error, notEnoughData=...)


def switch(cluster: Cluster) -> None:
    cluster.leader().client().send(SWITCH_REQUEST)
    cluster.advance(1_500)
    assert has_switched(cluster)
