"""TCP connections on which this node sends messages to the nodes of other shards.

A node connects to another node's cluster port when it first has a message for that node, and uses the
connection only for sending. The handshake is the same as within a shard (`replication.peers.peer_link`), with
`wire.ANY_SHARD` as the cluster name. Messages may be lost.

If DNS is slow or down, the node connects to the last known IP address (`system.resolver`), which another node
may have taken over since. A node of another cluster rejects the first message, so that case is harmless. But
node ids are unique only within a shard. If the address now belongs to a node with the same id in a third
shard, that node would accept the messages forever. So the connection is closed once DNS answers with
different addresses.

A node may have two connections, one in each direction, for every node of the other shards. These connections
never use the file descriptors that the node reserves for its own shard and for its data files
(`system.open_files`).
"""

import asyncio
import logging
from collections.abc import Iterable
from typing import Final, cast

from ironkv.replication.peers import wire
from ironkv.replication.peers.backlog import must_publishers_wait
from ironkv.replication.peers.connections import RETRY_FIRST_S, Address, OtherShards
from ironkv.replication.peers.links import Links
from ironkv.replication.peers.peer_link import HELLO_S, QUEUED_MAX, PeerLink
from ironkv.system.failures import reason_of
from ironkv.system.internal_errors import start_task
from ironkv.system.open_files import OWN_FILES, raise_open_files_limit, unreserved
from ironkv.system.resolver import ResolvedHost

log = logging.getLogger(__name__)

IDLE_S: Final = 120.0
"""Seconds without a message after which a connection is closed. Its node may have left the cluster."""
CONFIRM_RETRY_S: Final = 5.0
"""Seconds after a failed lookup until the stale address of a connection is checked again."""


class ShardLinks:
    """Connections that this node has dialled to nodes of other shards."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._to: dict[tuple[str, Address], _ToShard] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._dialling = 0
        """Number of connections that are being made. Their sockets may not exist yet."""
        self._wanted = 0
        """Connections of clients and shards at the last call of `expect`."""

    def expect(self, nodes: int, clients: int) -> None:
        """Prepare for connections to `nodes` nodes of other shards, in addition to `clients` clients.

        This raises the limit on open files, and resolves the nodes' host names in advance. A follower may
        never have contacted those nodes, but must be able to reach them once it becomes the leader, even if
        DNS is down by then.
        """
        if self._links.shards is not None:
            for _, host in self._links.shards.hosts():
                self._links.resolver.prefetch(host)
        before = self._wanted
        self._wanted = clients + 2 * nodes
        if self._wanted != before and raise_open_files_limit(self._wanted) < self._wanted:
            log.warning(
                "%d clients and the %d nodes of other shards may need %d file descriptors, which the system "
                "does not allow: increase 'ulimit -n', or lower maxclients",
                clients,
                nodes,
                self._wanted + OWN_FILES,
            )

    def send(self, node: str, address: Address, data: bytes, *, is_published: bool = False) -> None:
        """Send a message to a node. The message is dropped if the node is unreachable or its buffer is full.

        Set `is_published` for pub/sub messages, which a full buffer should not drop. They are queued for a
        slow node instead. To keep that queue short, the caller must make publishing clients wait while
        `has_backlog` returns True. If a node stays behind for too long, publishers stop waiting for it, and
        its pub/sub messages are then dropped too.
        """
        link = self._to.get((node, address))
        if link is None:
            if unreserved() <= self._dialling:
                self._note_failure(node, address, "too many open files: increase 'ulimit -n'")
                return
            self._dialling += 1
            link = self._to[node, address] = _ToShard(self._links, node, address)
            task = start_task(self._dial(address, link))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        link.send(wire.shard_message(data), is_published=is_published)

    def has_backlog(self) -> bool:
        """Return whether publishers must wait for a node that is behind (`replication.peers.backlog`)."""
        # A link that is still connecting holds nobody up, because its node may well be down.
        backlogs = [link.backlog for link in self._to.values() if link.is_open]
        return must_publishers_wait(backlogs, len(self._to))

    async def _dial(self, address: Address, link: _ToShard) -> None:
        try:
            found = await self._connect(address, link)
        except OSError as error:
            self._note_failure(link.wanted, address, reason_of(error))
            await asyncio.sleep(RETRY_FIRST_S)
        else:
            check = start_task(self._close_if_moved(found, link))
            try:
                while link.was_used and not link.closed.done():
                    link.was_used = False
                    await asyncio.wait([link.closed], timeout=IDLE_S)
            finally:
                check.cancel()
                link.transport.close()
            if link.handshake_failure:
                self._note_failure(link.wanted, address, link.handshake_failure)
        del self._to[link.wanted, address]

    async def _close_if_moved(self, dialled: ResolvedHost, link: _ToShard) -> None:
        """Wait until DNS answers for a stale address, and close the link if the name has moved away."""
        current = None if dialled.is_stale else dialled
        while current is None:
            try:
                current = await self._links.resolver.resolve(dialled.host, accepts_stale=False)
            except OSError:
                await asyncio.sleep(CONFIRM_RETRY_S)
        if set(current.ips).isdisjoint(dialled.ips):
            link.transport.abort()

    def _note_failure(self, node: str, address: Address, reason: str) -> None:
        target = _target(node, address)
        self._links.failures.add(target, f"cannot connect to {target}: {reason}")

    async def _connect(self, address: Address, link: _ToShard) -> ResolvedHost:
        host, port = address
        resolver = self._links.resolver
        try:
            found = await resolver.resolve(host, accepts_stale=True)
            await resolver.connect(
                found, port, lambda ip: link, timeout_s=HELLO_S, context=self._links.dialling_tls
            )
        finally:
            self._dialling -= 1
        return found

    async def close(self) -> None:
        """Close all connections."""
        tasks = [*self._tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _target(node: str, address: Address) -> str:
    """Return a node's id and address for error messages. Node ids are only unique within one shard."""
    return f"{node} at {address[0]}:{address[1]}"


class _ToShard(PeerLink):
    """Connection to a node of another shard. Messages wait here until the handshake is complete."""

    dialled = True

    def __init__(self, links: Links, wanted: str, address: Address) -> None:
        super().__init__(links)
        self.wanted = wanted
        self._address = address
        self.mine = self.mine._replace(cluster=wire.ANY_SHARD)
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.was_used = False
        self._waiting: bytearray | None = bytearray()

    def send(self, frame: bytes, *, is_published: bool) -> None:
        self.was_used = True
        if self._waiting is not None:
            if len(self._waiting) < QUEUED_MAX:
                self._waiting += frame
        elif self.transport.is_closing():
            pass
        elif is_published:
            self.backlog.write(frame)
        elif self.can_send():
            self.transport.write(frame)

    @property
    def is_open(self) -> bool:
        """Whether the handshake is complete, and the connection is not closing."""
        return self._waiting is None and not self.transport.is_closing()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.write(wire.hello(*self.mine[1:]))

    def _is_of_shard(self, hello: wire.Hello) -> bool:
        return True

    def _check_name(self, name: str) -> None:
        if name != self.wanted:
            raise wire.WireError(
                f"{name!r} answered at the address of {self.wanted!r}, so the connection is closed: check "
                "the addresses of both nodes"
            )

    def _hosts(self, shards: OtherShards | None) -> Iterable[tuple[str, str]]:
        return [(self.wanted, self._address[0])]

    def _go_on(self) -> None:
        self._prove()

    def _ready(self) -> None:
        self.links.failures.clear(_target(self.wanted, self._address))
        waiting = cast(bytearray, self._waiting)
        self._waiting = None
        self.transport.write(waiting)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if not self.closed.done():
            self.closed.set_result(None)
