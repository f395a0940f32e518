"""One connection with another node: its handshake, and the frames that arrive on it.

A connection begins with a handshake, in which each side sends a *hello* with its identity, and then proves
that it knows the cluster secret. The subclasses are the purposes for which `peers.connections` opens one.
"""

import asyncio
import socket
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, cast

from ironkv.replication.peers import wire
from ironkv.replication.peers.backlog import LinkBacklog
from ironkv.replication.peers.certificates import check_certificate
from ironkv.replication.peers.probes import PeerProber
from ironkv.replication.peers.secret import (
    Sides,
    channel_binding,
    check_nonce,
    check_proof,
    proof,
)
from ironkv.state.tables.feature_level import OLDEST_PEER
from ironkv.system import clock
from ironkv.system.failures import reason_of
from ironkv.system.hangup import in_send_buffer, reset_on_close
from ironkv.system.open_files import (
    CLIENT_PORT_LEAVES,
    descriptor_ceiling,
)

if TYPE_CHECKING:
    from ironkv.replication.peers.connections import Connections, OtherShards

HELLO_S: Final = 5.0
"""Seconds within which a connection must be made, and again within which its handshake must be complete."""
UNACKNOWLEDGED_S: Final = 5
"""Seconds for which the other machine may leave sent bytes unacknowledged."""
LARGE_PROBE_FRAMES: Final = 1_000
"""Probes in one write that test a link with full packets. Their 11 kB exceed even a jumbo frame."""
TRANSFER_BYTES: Final = 16 << 10
"""Undelivered bytes from which a link counts as busy with large messages. Heartbeats are far smaller."""
QUEUED_MAX: Final = 64 << 20
"""Maximum bytes waiting for a peer. Beyond that, messages are dropped."""


def _notice_silence(sock: socket.socket) -> None:
    """Make the kernel close a connection after `UNACKNOWLEDGED_S` seconds without any TCP acknowledgement.

    By default, TCP keeps retransmitting through a network failure for about 15 minutes, at growing intervals.
    When the network returns, the old connection may then stay idle for minutes, whereas a new one would work
    immediately.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_S * 1000)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, UNACKNOWLEDGED_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)


class PeerLink(asyncio.Protocol):
    """Base class of a connection with another node. It performs the handshake, and dispatches the frames.

    The other side must identify itself within `HELLO_S` seconds. It may be a member of this cluster or a node
    of another shard. Both use the same handshake, but `_check_member` and `_check_shard` apply different
    rules for who may connect.
    """

    transport: asyncio.Transport
    backlog: LinkBacklog
    dialled: bool

    def __init__(self, links: Connections) -> None:
        self.links = links
        self.identity = links.identity
        self.number = links.number()
        self.made_ms = int(clock.wall_ms())
        self.peer = ""
        self.is_with_shard = False
        """Whether the other side has identified itself as a node of another shard.

        `peer` stays unset then.
        """
        self.has_carried = False
        """Whether it carried messages. The loss of a connection with only probes is not reported."""
        self.has_received = False
        """Whether any bytes have arrived since the last check of the links."""
        self.missed = 0
        """Number of checks since the last bytes arrived, at which the peer should have sent some."""
        self.error = ""
        """Why the connection was closed; empty while it is open, and after an orderly close."""
        self._undelivered = 0
        """Bytes that the other machine had not acknowledged at the last check of the links."""
        self._has_hung_up = False
        self._frames = wire.Frames(links.frame_max)
        self._hello_timer: asyncio.TimerHandle | None = None
        self.mine = self.identity.own_hello()
        self.theirs: wire.Hello | None = None
        """Hello of the other side, proven or not."""
        self._binding = b""
        """Identity of the TLS session, which the proofs cover (`secret.channel_binding`)."""
        self._checked_host: str | None = None
        """Host that the other side has named in its last message as a node of a shard."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.backlog = LinkBacklog(self.transport)
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        _notice_silence(sock)
        self._hello_timer = asyncio.get_running_loop().call_later(HELLO_S, self._time_out)

    def _time_out(self) -> None:
        self.error = f"it did not complete the handshake within {HELLO_S:g} s"
        self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        if exc is not None and not self.error:
            self.error = reason_of(exc)

    @property
    def handshake_failure(self) -> str:
        """Why the handshake of this closed connection has failed; empty if it has succeeded."""
        if self.peer or self.is_with_shard:
            return ""
        # A node does not tell a stranger why it rejects a certificate, a cluster name or a secret.
        return (
            self.error or "it closed the connection during the handshake: see that node's log for the reason"
        )

    def can_send(self) -> bool:
        return self.transport.get_write_buffer_size() < QUEUED_MAX

    def measure_transfer(self) -> bool:
        """Return whether a large message has advanced since the last check, and is still on its way."""
        before = self._undelivered
        self._undelivered = self.transport.get_write_buffer_size() + in_send_buffer(self.transport)
        is_sending = TRANSFER_BYTES <= self._undelivered < before
        return is_sending or (self.has_received and self._frames.is_amid_frame)

    def count_silence(self, *, is_data_due: bool) -> None:
        """Update `missed` at a check of the links."""
        if self.has_received:
            self.missed = 0
        elif is_data_due:
            self.missed += 1

    def send_probe(self) -> None:
        """Send a probe, or the answer to one. Both are the same frame."""
        if not self.transport.is_closing():
            self.transport.write(wire.busy_heartbeat(self.links.leads()))

    def hang_up(self) -> None:
        """Close the connection, ignore its remaining data, and do not report the loss."""
        self._has_hung_up = True
        self.has_carried = False
        self.reset("")

    def reset(self, why: str) -> None:
        """Close the connection, and discard all that the peer has not received. `why` is for the log.

        After a plain `abort`, the kernel would keep retransmitting. A forwarded write could then arrive
        although this node has dropped it.
        """
        self.error = why
        reset_on_close(self.transport)
        self.transport.abort()

    def data_received(self, data: bytes) -> None:
        if self._has_hung_up:
            return
        self.has_received = True
        try:
            for body in self._frames.feed(data):
                frame = wire.parse(body, self.peer, self.identity.node_id)
                if type(frame) is wire.RaftMessages and self.has_carried:
                    self.links.events.on_raft_messages(self.peer, frame)
                elif isinstance(frame, wire.Hello):
                    self._greeted(frame)
                elif isinstance(frame, wire.Proof):
                    self._proven(frame.digest)
                elif isinstance(frame, wire.ShardMessage):
                    if not self.is_with_shard or self.links.shards is None:
                        raise wire.WireError("unexpected message from another shard")
                    self.links.shards.receive(frame.data, self._check_sender)
                elif not self.peer:
                    raise wire.WireError("it sent a message before the handshake")
                elif isinstance(frame, wire.BusyHeartbeat):
                    self._on_busy_heartbeat(frame.term)
                    if frame.is_blocked:
                        self.links.events.on_blocked(self.peer, frame.term)
                elif isinstance(frame, wire.SnapshotPart):
                    self.links.events.on_snapshot_part(self.peer, frame.content)
                elif isinstance(frame, wire.Published):
                    self.links.on_published_frame(self, frame)
                elif isinstance(frame, wire.MembershipRequest):
                    self.links.events.on_membership_request(self.peer, frame)
                elif isinstance(frame, wire.MembershipReply):
                    self.links.events.on_membership_reply(self.peer, frame)
                else:
                    if not self.has_carried:
                        self.has_carried = True
                        self._spoke()
                    if isinstance(frame, wire.RaftMessages):
                        self.links.events.on_raft_messages(self.peer, frame)
                    else:
                        self.links.on_forwarded_frame(self, frame)
        except wire.WireError as error:
            host = self.transport.get_extra_info("peername") or ("?",)
            self.identity.refuse(self.peer or str(host[0]), str(error))
            self.error = str(error)
            self.transport.abort()

    def _greeted(self, hello: wire.Hello) -> None:
        if self.theirs is not None:
            raise wire.WireError("it sent a second handshake")
        if hello.version != wire.VERSION:
            raise wire.WireError(
                f"it speaks peer protocol {hello.version}, this node {wire.VERSION}: these versions cannot "
                "run in one cluster. Stop all nodes for this upgrade, see docs/upgrade.md"
            )
        if hello.feature_level < OLDEST_PEER:
            raise wire.WireError(
                f"it supports only feature level {hello.feature_level}, which is too old for this version. "
                "Upgrade one version at a time, or stop all nodes for the upgrade: "
                "docs/upgrade.md#upgrade-from-an-older-version"
            )
        if self._is_of_shard(hello):
            self._check_shard()
        else:
            self._check_member(hello)
        self._check_name(hello.node)
        if (session := self.transport.get_extra_info("ssl_object")) is not None:
            self._binding = channel_binding(session)
            self._check_tls(hello)
        if not self.identity.allow_insecure:
            check_nonce(self.identity.secret, self.mine, hello)
        self.theirs = hello
        if self.proves:
            self._go_on()
        else:
            self._admit(hello)

    def _is_of_shard(self, hello: wire.Hello) -> bool:
        return hello.cluster == wire.ANY_SHARD and not self.dialled

    def _check_member(self, hello: wire.Hello) -> None:
        """Raise WireError unless the hello may be that of a node of this cluster."""
        links = self.links
        # These errors are logged, and anybody can send a hello. So they do not quote it.
        if hello.cluster != self.identity.cluster:
            raise wire.WireError(
                f"it belongs to another cluster than {self.identity.cluster!r}: check cluster.name"
            )
        if hello.node == self.identity.node_id:
            raise wire.WireError("it has the same id as this node")
        if hello.node not in links.peers and links.full:
            raise wire.WireError("it is not a member of this cluster")

    def _check_shard(self) -> None:
        """Raise WireError unless this node can take a connection with a node of another shard."""
        if self.links.shards is None:
            raise wire.WireError("it belongs to a shard, but this node is still loading or is not in a shard")
        if self.transport.get_extra_info("ssl_object") is not None and not self.identity.secret:
            raise wire.WireError(
                "connections between shards need a cluster.secret, because a client's certificate could "
                "pass for a node's"
            )
        if self.transport.get_extra_info("socket").fileno() >= descriptor_ceiling(CLIENT_PORT_LEAVES):
            raise wire.WireError(
                "it belongs to another shard, and this node has too few file descriptors left: raise "
                "`ulimit -n`"
            )

    def _check_tls(self, hello: wire.Hello) -> None:
        """Raise WireError if the certificate is not that of the node."""
        links = self.links
        proves_secret = bool(self.identity.secret) and not self.identity.allow_insecure
        shards = links.shards if self._is_of_shard(hello) else None
        if shards is not None and not self.dialled and proves_secret:
            # The id does not tell which shard calls, and the hosts of a shard that is just joining are
            # unknown. Its messages name its host, and `_check_sender` compares that with the certificate.
            return
        certificate = self.transport.get_extra_info("peercert")
        check_certificate(certificate, hello.node, self._hosts(shards), proves_secret=proves_secret)

    def _hosts(self, shards: OtherShards | None) -> Iterable[tuple[str, str]]:
        """Return (id, host) of this cluster's nodes, or with `shards`, of the nodes of all shards."""
        return self.identity.hosts.items() if shards is None else shards.hosts()

    def _check_sender(self, node: str, host: str) -> None:
        """Raise WireError unless the other side is the node of a shard that a message names as its sender."""
        assert self.theirs is not None
        if node != self.theirs.node:
            raise wire.WireError(f"{self.theirs.node!r} has sent a message in the name of {node!r}")
        if host != self._checked_host and self.transport.get_extra_info("ssl_object") is not None:
            check_certificate(self.transport.get_extra_info("peercert"), node, [(node, host)])
        self._checked_host = host

    @property
    def proves(self) -> bool:
        """Whether both sides have a secret, and so exchange proofs."""
        return bool(self.identity.secret and self.theirs and self.theirs.nonce)

    def _prove(self) -> None:
        known = self.identity.secrets_to_prove()
        self.transport.write(wire.proof(proof(known, **self._sides(self.dialled))))

    def _proven(self, digest: bytes) -> None:
        if self.theirs is None or self.peer or self.is_with_shard or not self.identity.secret:
            raise wire.WireError("it sent an unexpected proof of the cluster secret")
        if not self.identity.allow_insecure:
            sides = self._sides(not self.dialled)
            secret = check_proof(self.identity.secrets, digest, **sides)
            if not self._is_of_shard(self.theirs):
                self.identity.proved[self.theirs.node] = secret
        if not self.dialled:
            self._prove()
        self._admit(self.theirs)

    def _sides(self, dialled: bool) -> Sides:
        assert self.theirs is not None
        one, other = (self.mine, self.theirs) if self.dialled else (self.theirs, self.mine)
        return {"dialled": dialled, "dialler": one, "acceptor": other, "binding": self._binding}

    def _admit(self, hello: wire.Hello) -> None:
        """Accept the peer, whose identity is now checked."""
        self.is_with_shard = self._is_of_shard(hello)
        if not self.is_with_shard:
            self.links.on_hello(hello.node, hello.incarnation)
            self.identity.feature_levels[hello.node] = hello.feature_level
            self.identity.builds[hello.node] = hello.build
            self.peer = hello.node
        self._frames.trust()
        self._stop_timer()
        self.links.on_identified(self)
        self._ready()

    def _check_name(self, name: str) -> None:
        pass

    def _go_on(self) -> None:
        """Continue the handshake after the other side's hello, if a proof is needed."""
        raise NotImplementedError

    def _ready(self) -> None:
        raise NotImplementedError

    def _spoke(self) -> None:
        """Handle the first message on this connection."""

    def _on_busy_heartbeat(self, term: int) -> None:
        """Handle a busy heartbeat: the peer reports which term it leads."""
        self.links.on_busy_heartbeat(self, term)

    def _stop_timer(self) -> None:
        if self._hello_timer is not None:
            self._hello_timer.cancel()
            self._hello_timer = None


class AcceptedLink(PeerLink):
    """Connection that a peer dialled: the peer sends, and this node receives."""

    dialled = False
    probes = False
    """Whether it has carried a probe."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.links.on_accept(self)

    def _go_on(self) -> None:
        self.transport.write(wire.hello(*self.mine[1:]))

    def _ready(self) -> None:
        if not self.proves:
            self.transport.write(wire.hello(*self.mine[1:]))

    def _spoke(self) -> None:
        self.links.on_first_message(self)

    def _on_busy_heartbeat(self, term: int) -> None:
        self.probes = True
        super()._on_busy_heartbeat(term)
        self.send_probe()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.links.left(self)


class DialledLink(PeerLink):
    """Connection that this node dialled. It sends once the peer has answered its hello."""

    dialled = True

    def __init__(self, links: Connections, wanted: str, *, is_address_stale: bool = False) -> None:
        super().__init__(links)
        self.wanted = wanted
        self._is_address_stale = is_address_stale
        self.closed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        """Future that resolves when the connection is closed: True if the peer had answered."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.write(wire.hello(*self.mine[1:]))

    def check(self, *, is_data_due: bool) -> None:
        """Count the last probe as missed if nothing has arrived since, and send the next one."""
        self.count_silence(is_data_due=is_data_due)
        self.has_received = False
        self.send_probe()

    def _check_member(self, hello: wire.Hello) -> None:
        """Check the hello as usual. If DNS has not confirmed the address, also require the known incarnation.

        While DNS is down, this node dials the last known address. That address may by now belong to a node of
        a staging cluster with the same cluster name, node ids and secret. Nothing else in the hello tells the
        two apart, so the stranger would be mistaken for the peer with a new data directory.
        """
        super()._check_member(hello)
        if self._is_address_stale and not self.identity.has_met(self.wanted, hello.incarnation):
            raise wire.WireError(
                f"a node with an unknown data directory answers at the last known address of {self.wanted}, "
                "and DNS has not confirmed that address"
            )

    def _check_name(self, name: str) -> None:
        if name != self.wanted:
            raise wire.WireError(f"{name!r} answered at the address of {self.wanted!r}")

    def _go_on(self) -> None:
        self._prove()

    def _ready(self) -> None:
        self.send_probe()  # so that the peer sends its busy heartbeats here, too
        self.links.up(self.peer, self)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.links.down(self.wanted, self)
        if not self.closed.done():
            self.closed.set_result(bool(self.peer))


class ProbingLink(DialledLink):
    """Second connection to a peer, only for probes, so that they never wait behind a large frame."""

    _answers_due = 0
    """Number of answers that are missing for the large probe."""

    def _ready(self) -> None:
        transport = self.transport
        links = self.links

        def ask() -> None:  # a method would form a cycle with this link, which would never be freed
            transport.write(wire.busy_heartbeat(links.leads()))

        self.probe = PeerProber(transport.get_extra_info("socket"), ask)
        links.probes(self.peer, self)
        ask()  # so that the peer knows where to send busy heartbeats

    def send_large_probe(self) -> None:
        """Send enough probes at once to fill whole packets, which a wrong MTU would drop."""
        if not (self._answers_due or self.transport.is_closing()):
            self._answers_due = LARGE_PROBE_FRAMES
            self.transport.write(wire.busy_heartbeat(self.links.leads()) * LARGE_PROBE_FRAMES)

    def _on_busy_heartbeat(self, term: int) -> None:
        if self._answers_due:
            self._answers_due -= 1
            if not self._answers_due:
                self.links.suspects.discard(self.peer)
        self.probe.answered()
        super()._on_busy_heartbeat(term)

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        self.links.stops_probing(self.wanted, self)
        if not self.closed.done():
            self.closed.set_result(bool(self.peer))


class FounderLink(DialledLink):
    """Connection to a removed node that was one of the cluster's original members, or *founders*.

    The connection carries a single message, which tells the removed node that the cluster exists, and gives
    the cluster's id. That node may have restarted with an empty directory and its old settings, which may
    name none of the current members. Without the message, it could bootstrap a second cluster.
    """

    def _ready(self) -> None:
        self.transport.write(wire.raft_messages([], clock.wall_ms(), 0, self.links.cluster_id))


class LoadingLink(DialledLink):
    """Connection on which a node that is still loading sends that message to a founder, if it needs it."""

    def _ready(self) -> None:
        if cluster_id := self.links.cluster_id_for(self.peer):
            self.transport.write(wire.raft_messages([], clock.wall_ms(), 0, cluster_id))
