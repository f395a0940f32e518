"""Links: the TCP connections between the nodes of a cluster.

Each node *dials* (connects to) every other node, and sends its messages on the connection that it has
dialled. A connection begins with a handshake, in which each side sends a *hello* with its identity. Raft
repeats lost messages, so nothing is queued for an unreachable peer, and little for a peer that does not read.

**Probes.** A second connection to each peer carries only *probes*, small frames that the peer answers to show
that it is alive (`peers.probes`). An answer there does not prove that the data connection works: a wrong MTU
drops only large packets, and a firewall may forget a single connection. So both connections are probed once a
second. If the data connection stays silent while another connection with that peer works, it is a *dead
link*, which is reported and replaced.

**Incarnations.** Late Raft messages are harmless, with one exception: a message that a node sent before it
lost its disk, and that arrives after the node has restarted empty. The node no longer knows what it promised
in that message. So each data directory has a random id, its *incarnation*, which is part of the hello. Once a
peer shows a new incarnation, its older connections are ignored.

**Forwarded requests** and their replies are not repeated automatically. So when a connection breaks, the code
that forwards requests must be told on both nodes, before it gets any later message. But one node may
reconnect seconds before the other notices the break. A node therefore also reports a break whenever a peer
begins to send on a new connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, Protocol, cast

from ironkv.raft.messages import Message
from ironkv.replication.peers import wire
from ironkv.replication.peers.backlog import LinkBacklog, must_publishers_wait
from ironkv.replication.peers.certificates import check_certificate
from ironkv.replication.peers.events import LinkEvents
from ironkv.replication.peers.probes import PeerProber
from ironkv.replication.peers.secret import (
    Sides,
    channel_binding,
    check_nonce,
    check_proof,
    nonce,
    proof,
)
from ironkv.state.tables.feature_level import OLDEST_PEER
from ironkv.system import clock
from ironkv.system.failures import DEAD_LINK, REFUSED, FailureLog, reason_of
from ironkv.system.hangup import in_send_buffer, is_delivering, reset_on_close
from ironkv.system.internal_errors import start_task
from ironkv.system.keepalive import unacknowledged_s
from ironkv.system.open_files import (
    CLIENT_PORT_LEAVES,
    PEER_PORT_LEAVES,
    descriptor_ceiling,
    strangers_allowed,
)
from ironkv.system.resolver import Resolver
from ironkv.system.tls import Port, PortLimits, interrupted_sessions

log = logging.getLogger(__name__)

HELLO_S: Final = 5.0
"""Seconds within which a connection must be made, and again within which its handshake must be complete."""
UNIDENTIFIED_MAX: Final = 128
"""Maximum connections of unidentified peers. Beyond that, the oldest one is closed."""
INBOUND_MAX: Final = 16
NAMES_MAX: Final = 1_000
"""Maximum number of different nodes that may ever connect."""
UNACKNOWLEDGED_S: Final = 5
"""Seconds for which the other machine may leave sent bytes unacknowledged."""
CHECK_S: Final = 1.0
"""Seconds between two probes on each connection that this node has dialled."""
MISSED_MAX: Final = 4
"""Checks without an answer, while other connections with the peer work, after which a link is closed."""
MISSED_IF_DEAD: Final = 2
"""Such checks after which a link counts as dead once it is closed. The kernel may close it first."""
PROBES_MISSED_MAX: Final = 10
"""Checks without an answer after which the connection for probes is replaced. The peer may just be busy."""
LARGE_PROBE_FRAMES: Final = 1_000
"""Probes in one write that test a link with full packets. Their 11 kB exceed even a jumbo frame."""
TRANSFER_BYTES: Final = 16 << 10
"""Undelivered bytes from which a link counts as busy with large messages. Heartbeats are far smaller."""
RETRY_FIRST_S: Final = 0.05
RETRY_MAX_S: Final = 0.5
STALE_INCARNATION_S: Final = 10.0
"""Seconds for which a peer's old incarnation is rejected after the peer has shown a new one.

This is long enough to reject any connection of the dead process that is still waiting to be read. The ban
expires in case this node met the two incarnations in the wrong order. However, the ban does not expire while
this node is connected to the new incarnation. Otherwise a replaced machine that boots again would keep
displacing its replacement.
"""
QUEUED_MAX: Final = 64 << 20
"""Maximum bytes waiting for a peer. Beyond that, messages are dropped."""
FORWARDED_QUEUED_MAX: Final = 4 << 20
"""Maximum bytes waiting when forwarded requests or replies are added. The sender keeps the rest."""
PUBLISHED_FRAME: Final = 1 << 20
"""Approximate bytes of published messages in one frame. A longer message has a frame to itself."""
FIRST_CONNECT_S: Final = 1.0
"""Maximum seconds after the start of a node for which publishers wait until it has reached its peers.

Scripts wait too, because they may publish. So a frozen peer or a slow name server must not cause a long wait.
"""
LOG_MISSED_S: Final = 5.0
REJECTIONS_MAX: Final = 1_000
REJECTIONS_S: Final = 3_600.0
"""The log gets at most `REJECTIONS_MAX` lines about rejected peers in this many seconds."""

Address = tuple[str, int]


class LinkView(NamedTuple):
    """Description of a connection with a peer, for status displays."""

    peer: str
    dialled: bool
    """Whether this node dialled."""
    made_ms: int
    unsent: int
    """Bytes waiting to be sent."""


class OtherShards(Protocol):
    """What the links need of a node whose cluster is a shard (`modules.shards.node.directory`)."""

    def receive(self, data: bytes, check_sender: Callable[[str, str], None] | None = None) -> None:
        """Handle a message, after calling `check_sender` with the id and the host that it names.

        Raises WireError.
        """

    def hosts(self) -> Iterable[tuple[str, str]]:
        """Return (id, host) of the known nodes of all shards."""


class Links:
    """All connections of this node with its peers. `events` handles what they report."""

    def __init__(
        self,
        cluster: str,
        node_id: str,
        peers: Mapping[str, Address],
        frame_max: int,
        events: LinkEvents,
        *,
        leads: Callable[[], int] = lambda: 0,
        replies_to_caller: Callable[[str], bool] = lambda peer: False,
        incarnation: int = 0,
        secret: bytes = b"",
        previous_secret: bytes = b"",
        allow_insecure: bool = False,
        feature_level: int = OLDEST_PEER,
    ) -> None:
        """Prepare the links, without listening or connecting yet.

        - `peers` maps the ids of the other nodes to (host, port), and `frame_max` is the largest frame in
          bytes.
        - `leads` returns the term that this node leads, or 0. Probes and their answers carry that number.
        - `replies_to_caller` returns whether a peer that cannot be dialled may get its messages on the
          connection that it has opened itself.
        - `feature_level` is the highest version of the log's formats and commands that this node supports.
        """
        self.events = events
        self.cluster = cluster
        self.node_id = node_id
        self.peers = dict(peers)
        """Addresses of the peers to dial."""
        self.learners: frozenset[str] = frozenset()
        """Members that do not vote, including standbys."""
        self._replies_to_caller = replies_to_caller
        self.ever_dialled: set[str] = set()
        """Peers that have answered a call of this node since its start."""
        self.founders: Mapping[str, Address] = {}
        """Addresses of former founders, which must learn that the cluster exists."""
        self.hosts = {peer: host for peer, (host, _) in peers.items()}
        """Last known host of each node, this one included. A certificate may name it instead of the id."""
        self.frame_max = frame_max
        self.incarnation = incarnation
        self.secret = secret
        self.feature_level = feature_level
        self.previous_secret = previous_secret
        self.proved: dict[str, bytes] = {}
        """Newest secret that each peer shares with this node, according to its last handshake."""
        self.cluster_id = 0
        """Id of this node's cluster, as the applied log names it."""
        self.feature_levels: dict[str, int] = {}
        """Highest feature level that each peer supports, according to its last hello."""
        self.allow_insecure = allow_insecure
        """Whether to accept peers with no secret or a wrong one, so that a running cluster can adopt one."""
        self.dialling_tls: ssl.SSLContext | None = None
        """TLS context for dialled connections. Accepted ones use that of the port."""
        self.failures = FailureLog()
        """Why attempts to connect have failed. The target is a peer's id, or `ID at HOST:PORT` in a shard."""
        self.resolver = Resolver(self.failures)
        self.leads = leads
        self.shards: OtherShards | None = None
        """Access to the nodes of other shards; None if this cluster is not a shard."""
        self._port = Port(
            lambda: _AcceptedLink(self),
            PortLimits(PEER_PORT_LEAVES, lambda: strangers_allowed(UNIDENTIFIED_MAX)),
            self.failures,
        )
        self._dialled: dict[str, _Dialled] = {}
        self._probing: dict[str, _Probing] = {}
        self.suspects: set[str] = set()
        """Peers to which a link was dead, and which have not answered a large probe since."""
        self._inbound: dict[str, _AcceptedLink] = {}
        """Connections from nodes that have identified themselves, but that this node does not dial.

        These are new members that this node's log does not name yet, or removed nodes that have not learned
        of their removal (Raft §6).
        """
        self._accepted: set[_AcceptedLink] = set()
        self._unidentified: dict[PeerLink, None] = {}
        """Accepted connections of unidentified peers, oldest first."""
        self._dialers: dict[tuple[type[_Dialled], str, str, int], asyncio.Task[None]] = {}
        self._checker: asyncio.Task[None] | None = None
        """Task of `_check_links`; None until this node dials."""
        self.is_transferring = False
        """Whether a large message from or to a peer was on its way, and advancing, at the last check."""
        self._first_connect_until = 0.0
        self._logged_rejections: set[str] = set()
        self._forget_rejections_at = 0.0
        self._incarnations: dict[str, int] = {}
        self._stale_incarnations: dict[tuple[str, int], float] = {}
        self._links_made = 0
        self._newest_accepted: dict[str, int] = {}
        """Number of the newest connection that each peer has dialled and sent messages on."""
        self._published_on: dict[str, int] = {}
        self._forwarded_on: dict[str, int] = {}
        self.missed = 0
        """Number of published messages that were not sent to a peer that had stalled or was too slow."""
        self._log_missed_at = 0.0

    def accept_shards(self, shards: OtherShards) -> None:
        """Accept connections with nodes of other shards from now on. Raises RuntimeError at a second call."""
        if self.shards is not None:
            raise RuntimeError("the messages of other shards already have a receiver")
        self.shards = shards

    def refuse_shards(self) -> None:
        """Undo `accept_shards`. An open connection from another shard is closed at its next message."""
        self.shards = None

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Open the cluster port. Raises OSError."""
        await self._port.open(host, port, tls)

    async def renew(self, accepting: ssl.SSLContext | None, dialling: ssl.SSLContext | None) -> None:
        """Use other TLS contexts for new connections."""
        self.dialling_tls = dialling
        await self._port.renew(accepting)

    @property
    def secrets(self) -> list[bytes]:
        """Secrets that this node accepts, the current one first."""
        return [each for each in (self.secret, self.previous_secret) if each] if self.secret else []

    def own_hello(self) -> wire.Hello:
        """Return a hello for one new connection."""
        return wire.Hello(
            wire.VERSION, self.cluster, self.node_id, self.incarnation, nonce(self.secret), self.feature_level
        )

    def dial(self) -> None:
        """Start to connect to every peer, and to reconnect while this node runs."""
        self._checker = self._checker or start_task(self._keep_checking())
        self._first_connect_until = clock.boot_s() + FIRST_CONNECT_S
        self.set_peers(self.peers, self.founders)

    def set_peers(self, peers: Mapping[str, Address], founders: Mapping[str, Address]) -> None:
        """Dial exactly these peers and former founders from now on."""
        for link in self._accepted:
            if link.peer in self.peers and link.peer not in peers:
                # The peer may still be the leader, because an old snapshot may not name it. So treat its next
                # message as its first (`on_first_message`), so that this node can reply there.
                link.has_carried = False
        self.peers = dict(peers)
        self.founders = founders
        self.hosts.update({peer: host for peer, (host, _) in {**founders, **peers}.items()})
        wanted = [(kind, peer, *where) for peer, where in peers.items() for kind in (_Dialled, _Probing)]
        wanted += [(_ToFounder, founder, *where) for founder, where in founders.items()]
        for unwanted in self._dialers.keys() - wanted:
            self._dialers.pop(unwanted).cancel()
            self.failures.clear(unwanted[1])
        if self._checker is not None:
            for new in wanted:
                if new not in self._dialers:
                    self._dialers[new] = start_task(self._keep_dialled(*new))

    def reconnect_as(self, incarnation: int) -> None:
        """Replace all connections, so that the peers learn this node's new incarnation."""
        self.incarnation = incarnation
        for link in [*self._accepted]:
            link.hang_up()
        for peer, dialled in [*self._dialled.items()]:
            dialled.hang_up()
            self.down(peer, dialled)
        while self._dialers:  # they may be amid a handshake with the old incarnation
            self._dialers.popitem()[1].cancel()
        self.set_peers(self.peers, self.founders)

    async def _keep_dialled(self, kind: type[_Dialled], peer: str, host: str, port: int) -> None:
        # It is no failure if a former founder is gone, and its name with it.
        resolver = Resolver() if kind is _ToFounder else self.resolver
        wait = RETRY_FIRST_S
        while True:
            try:
                link = await self._connect(resolver, kind, peer, host, port)
            except OSError as error:
                failure = reason_of(error)
                wait = min(wait * 2, RETRY_MAX_S)
            else:
                try:
                    if await link.closed:
                        wait = RETRY_FIRST_S
                finally:
                    link.transport.close()
                failure = link.handshake_failure
            if failure and kind is _Dialled:  # the link for probes fails for the same reasons
                self.failures.add(peer, f"cannot connect to {peer} at {host}:{port}: {failure}")
            await asyncio.sleep(wait)

    async def _connect(
        self, resolver: Resolver, kind: type[_Dialled], peer: str, host: str, port: int
    ) -> _Dialled:
        """Make one attempt to connect to a peer. Raises OSError."""
        found = await resolver.resolve(host, accepts_stale=True)
        return await resolver.connect(
            found,
            port,
            lambda ip: kind(self, peer, is_address_stale=found.is_stale),
            timeout_s=HELLO_S,
            context=self.dialling_tls,
        )

    async def _keep_checking(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            with contextlib.suppress(MemoryError):  # the next check may succeed
                self._check_links()

    def _check_links(self) -> None:
        """Close the connections that have stopped answering, to redial them, and probe the others.

        This runs once a second. If there is no data connection to a peer, the peer is not probed at all. Its
        answers would make a leader count it as alive, and so stay in office, although the leader cannot send
        it any entries.
        """
        advancing = [
            link.measure_transfer() for link in (*self._dialled.values(), *self._accepted) if link.peer
        ]
        self.is_transferring = any(advancing)
        for peer, link in self._dialled.items():
            probing = self._probing.get(peer)
            inbound = self._sending_link(peer)
            is_alive = any(each is not None and each.has_received for each in (link, probing, inbound))
            if inbound is not None:
                inbound.count_silence(is_data_due=is_alive)
            link.check(is_data_due=is_alive)
            if link.missed >= MISSED_MAX:
                link.reset(f"it has not answered for {link.missed * CHECK_S:g} s")
            if probing is not None:
                probing.check(is_data_due=True)
                # A large probe may block its connection, and is not needed while the failure is recent.
                if peer in self.suspects and DEAD_LINK + peer not in self.failures.recent():
                    probing.send_large_probe()
                if probing.missed >= PROBES_MISSED_MAX:
                    probing.transport.abort()
        for accepted in self._accepted:
            # Confirm any data. On a slow network, the peer's probe may wait for minutes behind a large frame.
            if accepted.probes and accepted.has_received:
                accepted.send_probe()
            accepted.has_received = False

    def send(self, messages: Iterable[Message], cluster_ms: float) -> None:
        """Send each Raft message to the peer in its field `to`, or drop it if that peer is unreachable.

        `cluster_ms` is the leader's time, which travels with the messages, or 0 on a follower.

        Messages are also dropped if there is not enough memory to encode them. Raft sends them again later. A
        leader that is low on memory must not exit just because a follower needs megabytes of entries.
        """
        by_peer: dict[str, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        frame = b""
        packed = None
        for peer, outgoing in by_peer.items():
            link = self._dialled.get(peer) or self._inbound.get(peer) or self._caller(peer)
            if link is not None and link.can_send():
                content = wire.plain(outgoing)
                if content != packed:  # followers usually get the same messages, so reuse the frame
                    try:
                        frame = wire.raft_messages(content, clock.wall_ms(), cluster_ms, self.cluster_id)
                    except MemoryError:
                        continue
                    packed = content
                link.transport.write(frame)

    def send_snapshot_part(self, peer: str, content: list[Any]) -> None:
        """Send a snapshot part. It is dropped if the peer is unreachable or does not read."""
        self.send_frame(peer, wire.snapshot_part(content))

    def send_frame(self, peer: str, frame: bytes) -> bool:
        """Send a frame. Return False if the peer is unreachable or does not read."""
        link = self._dialled.get(peer) or self._inbound.get(peer) or self._caller(peer)
        if link is None or not link.can_send():
            return False
        link.transport.write(frame)
        return True

    def _caller(self, peer: str) -> _AcceptedLink | None:
        """Return the connection on which the peer sends, if `replies_to_caller` allows replies there."""
        return self._sending_link(peer) if self._replies_to_caller(peer) else None

    def _sending_link(self, peer: str) -> _AcceptedLink | None:
        """Return the open connection on which the peer sends its messages, if there is one."""
        number = self._newest_accepted.get(peer)
        return next((link for link in self._accepted if link.number == number), None)

    def forward(self, peer: str, frame: bytes) -> bool:
        """Send a frame of `peers.channel`. Return False, without sending, if the caller must try again later.

        That is the case if the peer is not connected, or if so much is unsent that more would delay Raft's
        messages.
        """
        link = self._dialled.get(peer) or self._inbound.get(peer)
        if link is None or link.transport.get_write_buffer_size() > FORWARDED_QUEUED_MAX:
            return False
        link.transport.write(frame)
        return True

    def discard_undelivered(self, peer: str) -> None:
        """Reset the connection that `forward` uses if data is stuck in it, so that the data never arrives.

        A healthy connection is kept, although its last few bytes are often not yet acknowledged. After a
        reset, both nodes report a disconnect, which also empties the queues of the `Channel`.
        """
        link = self._dialled.get(peer) or self._inbound.get(peer)
        if link is not None and (is_delivering(link.transport) or unacknowledged_s(link.transport)):
            link.reset("it has not received a forwarded request whose client has left")

    def publish(self, published: wire.Published) -> None:
        """Send pub/sub messages of this node's clients to every peer, in order.

        A peer that is unreachable, stalled or too slow misses the messages. Each frame carries the number of
        messages published before it, so that the peer notices a gap. With an empty list, only that number is
        sent. The caller must stop publishing while `has_backlog` returns True.
        """
        messages, origin, before = published
        for some in _of_size(messages, PUBLISHED_FRAME) if messages else [messages]:
            frame = wire.published(some, origin, before)
            before += len(some)
            for peer, link in self._dialled.items():
                if not link.backlog.write(frame):
                    self._missed(peer, len(some))

    def has_backlog(self) -> bool:
        """Return whether publishers must wait for a peer that is connecting, or is behind (`backlog`)."""
        voters = self.peers.keys() - self.learners
        backlogs = [link.backlog for peer, link in self._dialled.items() if peer in voters]
        learners = [link.backlog for peer, link in self._dialled.items() if peer not in voters]
        return must_publishers_wait(backlogs, len(voters), learners) or self._is_connecting()

    def _is_connecting(self) -> bool:
        """Return whether this node has just started, and its first attempt to reach some peer is still open.

        Publishers wait in that time. Otherwise the peer would miss a message, and would disconnect all its
        subscribers.
        """
        if clock.boot_s() >= self._first_connect_until:
            return False
        return bool(self.peers.keys() - self.ever_dialled - self.failures.recent().keys())

    def _missed(self, peer: str, count: int) -> None:
        now = clock.boot_s()
        self.missed += count
        if count and now >= self._log_missed_at:
            self._log_missed_at = now + LOG_MISSED_S
            log.warning(
                "%s has stalled, or its link is too slow: dropping the pub/sub messages for that node (%d so "
                "far), which will disconnect its subscribers",
                peer,
                self.missed,
            )

    def is_busy(self, peer: str) -> bool:
        """Return whether a silent peer still runs, and probe it again."""
        probing = self._probing.get(peer)
        return probing is not None and peer in self._dialled and probing.probe.check(clock.boot_s())

    def on_busy_heartbeat(self, link: PeerLink, term: int) -> None:
        """Tell the node that a peer is alive, after a probe or an answer to one has arrived on `link`.

        `term` is the number in that frame: a leader sends its term, and a follower normally sends 0. A frame
        with 0 is ignored unless both nodes have a connection to each other. If a firewall allows only one
        direction, the follower either gets no entries or cannot acknowledge them. A leader that counted such
        a follower as alive would wait for it forever.
        """
        if term or (link.dialled and self._sending_link(link.peer) is not None):
            self.events.on_busy_heartbeat(link.peer, term)

    def send_busy_heartbeat(self) -> None:
        """Send a busy heartbeat to every peer that probes this node. A signal handler may call this."""
        frame = wire.busy_heartbeat(self.leads())
        interrupted = interrupted_sessions()  # such a link is receiving a probe, or answering one
        for link in [*self._accepted]:
            if link.probes and link.transport.get_extra_info("ssl_object") not in interrupted:
                link.transport.write(frame)

    def online(self, peer: str) -> bool:
        """Return whether the peer can be reached."""
        return peer in self._dialled or peer in self._inbound

    def has_dead_link(self, peer: str) -> bool:
        """Return whether the link to a peer was dead in the last minute, or has not been repaired since.

        A link only counts as repaired once the peer has answered a probe that fills whole packets. Small
        messages, such as a follower's acknowledgements, prove nothing, because they get through even with a
        wrong MTU. An unrepaired link is ignored while its peer is not connected at all.
        """
        return (peer in self.suspects and peer in self._dialled) or DEAD_LINK + peer in self.failures.recent()

    def obstacle(self) -> str:
        """Return why a peer cannot be reached, unless it is simply down; empty if there is no such peer."""
        failures = self.failures.recent()
        texts = [failures[peer].text for peer in sorted(self.peers) if peer in failures]
        return next((text for text in texts if not text.endswith(REFUSED)), "")

    def view(self) -> list[LinkView]:
        """Return the connections with identified peers, those dialled by this node first."""
        known = [*self._dialled.values(), *(link for link in self._accepted if link.peer)]
        return [
            LinkView(link.peer, link.dialled, link.made_ms, link.transport.get_write_buffer_size())
            for link in sorted(known, key=lambda link: (not link.dialled, link.peer, link.number))
        ]

    def refuse(self, label: str, why: str) -> None:
        """Log a rejected peer, once an hour per reason, because a misconfigured one calls twice a second."""
        now = clock.boot_s()
        if now >= self._forget_rejections_at:
            self._forget_rejections_at = now + REJECTIONS_S
            self._logged_rejections.clear()
        why = why[:200]
        # A stranger chooses the numbers in a reason, such as the size of a message. They make no new reason.
        rejection = label + re.sub(r" -?\d+", "", f" {why}")
        if rejection not in self._logged_rejections and len(self._logged_rejections) < REJECTIONS_MAX:
            self._logged_rejections.add(rejection)
            log.warning("peer %s rejected: %s", label, why)

    def has_met(self, peer: str, incarnation: int) -> bool:
        """Return whether this is the incarnation that the peer has last shown."""
        return self._incarnations.get(peer) == incarnation

    def met(self, peer: str, incarnation: int) -> None:
        """Handle a peer's hello. Raises WireError if a newer incarnation of the peer is known."""
        known = self._incarnations.get(peer)
        if incarnation == known:
            return
        if known is None:
            self._incarnations[peer] = incarnation
            self.events.on_incarnation(peer, incarnation)
            return
        now = clock.boot_s()
        stale_until = self._stale_incarnations.get((peer, incarnation))
        if stale_until is not None and (now < stale_until or peer in self._dialled):
            raise wire.WireError("it uses an old data directory, which a newer one has replaced")
        log.warning(
            "%s has connected with a new data directory. That is expected if its disk was replaced or "
            "emptied",
            peer,
        )
        self._stale_incarnations[peer, known] = now + STALE_INCARNATION_S
        self._incarnations[peer] = incarnation
        self._newest_accepted.pop(peer, None)
        for accepted in [link for link in self._accepted if link.peer == peer]:
            accepted.hang_up()
        if peer in self._dialled:
            dialled = self._dialled[peer]
            dialled.hang_up()
            self.down(peer, dialled)
        if peer in self._probing:
            self._probing.pop(peer).hang_up()
        self.events.on_incarnation(peer, incarnation)

    def up(self, peer: str, link: _Dialled) -> None:
        self._dialled[peer] = link
        self.ever_dialled.add(peer)
        self.failures.clear(peer)
        log.info("connected to %s", peer)
        self.events.on_connect(peer)

    def probes(self, peer: str, link: _Probing) -> None:
        self._probing[peer] = link

    def stops_probing(self, peer: str, link: _Probing) -> None:
        if self._probing.get(peer) is link:
            del self._probing[peer]

    def down(self, peer: str, link: _Dialled) -> None:
        if self._dialled.get(peer) is link:
            del self._dialled[peer]
            if link.missed >= MISSED_IF_DEAD:
                self._report_dead_link(peer)
            log.info("connection to %s lost%s", peer, f": {link.error}" if link.error else "")
            self.events.on_disconnect(peer)

    def _report_dead_link(self, peer: str) -> None:
        self.suspects.add(peer)
        self.failures.add(
            DEAD_LINK + peer,
            f"the link from {self.node_id} to {peer} carries no data, although {peer} answers probes. Check "
            "the MTU and the firewalls between the two machines",
        )
        self.events.on_dead_link(peer)

    def _on_inbound_closed(self, link: _AcceptedLink) -> None:
        """Report a dead link if a connection from a peer had gone silent before it was closed or replaced.

        A connection that is merely silent is neither reported nor closed, because the peer may be running a
        long command, and have sent nothing. Only the peer knows whether it has sent data that did not arrive.
        So this node waits until the peer closes or replaces the connection.
        """
        if link.missed >= MISSED_IF_DEAD:
            self.events.on_dead_link(link.peer)

    @property
    def full(self) -> bool:
        """Whether no more unknown nodes are accepted."""
        return len(self._inbound) >= INBOUND_MAX or len(self._incarnations) >= NAMES_MAX

    def on_accept(self, link: _AcceptedLink) -> None:
        self._accepted.add(link)
        self._unidentified[link] = None
        for oldest in [*self._unidentified][: -strangers_allowed(UNIDENTIFIED_MAX)]:
            del self._unidentified[oldest]
            oldest.transport.abort()

    def on_identified(self, link: PeerLink) -> None:
        """Remove a connection from the unidentified ones."""
        self._unidentified.pop(link, None)

    def on_first_message(self, link: _AcceptedLink) -> None:
        """Handle the first message that a peer sends on a connection which it has dialled.

        If the peer has sent on an older connection before, report a disconnect from the peer now, even if one
        was reported already. For example, a follower notices a network failure first, reconnects, and repeats
        a forwarded request. Unless the leader learns of the failure before it handles that request, it may
        write the reply into a broken connection, and the follower would wait forever.

        If the peer is not a member as far as this node knows, this node does not dial it, and sends its
        replies on `link` instead.
        """
        replaced = self._sending_link(link.peer)
        if replaced is not None and replaced.number < link.number:
            self._on_inbound_closed(replaced)
        previous = self._newest_accepted.get(link.peer, link.number)
        self._newest_accepted[link.peer] = max(previous, link.number)
        if previous < link.number:
            self._forwarded_on[link.peer] = link.number
            self.events.on_disconnect(link.peer)
            if link.peer in self._dialled:
                self.events.on_connect(link.peer)
        if link.peer not in self.peers:
            if link.peer not in self._inbound:
                log.info("%s has connected, but is not a member as far as this node knows", link.peer)
            self._inbound[link.peer] = link
            self.events.on_connect(link.peer)

    def number(self) -> int:
        """Return the number of a new connection. Later ones have higher numbers."""
        self._links_made += 1
        return self._links_made

    def on_published_frame(self, link: PeerLink, published: wire.Published) -> None:
        """Pass on pub/sub messages that a member has sent, unless they come on an outdated connection.

        Once the peer has sent pub/sub messages on a newer connection, any that still arrive on an older one
        would be out of order.
        """
        if link.peer in self.peers and link.number >= self._published_on.get(link.peer, 0):
            self._published_on[link.peer] = link.number
            self.events.on_published(published)

    def on_forwarded_frame(self, link: PeerLink, frame: wire.Forwarded | wire.Fragment) -> None:
        if link.number >= self._forwarded_on.get(link.peer, 0):
            self._forwarded_on[link.peer] = link.number
            self.events.on_forwarded(link.peer, frame)

    def left(self, link: _AcceptedLink) -> None:
        self._accepted.discard(link)
        self._unidentified.pop(link, None)
        if self._inbound.get(link.peer) is link:
            del self._inbound[link.peer]
        # The loss of an older connection was reported in `on_first_message`. Another report would drop
        # requests that came on the new connection, and the peer would never learn of that.
        if link.has_carried and link.number == self._newest_accepted.get(link.peer):
            self._on_inbound_closed(link)
            self.events.on_disconnect(link.peer)

    async def close(self) -> None:
        """Close all connections."""
        tasks = [*self._dialers.values()]
        if self._checker is not None:
            tasks.append(self._checker)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._port.close()
        for dialled in [*self._dialled.values(), *self._probing.values()]:
            dialled.transport.close()
        for accepted in [*self._accepted]:
            accepted.transport.close()


def _of_size(
    messages: Iterable[tuple[bool, bytes, bytes]], maximum: int
) -> Iterator[list[tuple[bool, bytes, bytes]]]:
    """Yield the messages in lists of about `maximum` bytes, with at least one message each."""
    some: list[tuple[bool, bytes, bytes]] = []
    size = 0
    for message in messages:
        if some and size + len(message[2]) > maximum:
            yield some
            some = []
            size = 0
        some.append(message)
        size += len(message[1]) + len(message[2]) + 16
    if some:
        yield some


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

    def __init__(self, links: Links) -> None:
        self.links = links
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
        self.mine = links.own_hello()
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
                frame = wire.parse(body, self.peer, self.links.node_id)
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
            self.links.refuse(self.peer or str(host[0]), str(error))
            self.error = str(error)
            self.transport.abort()

    def _greeted(self, hello: wire.Hello) -> None:
        links = self.links
        if self.theirs is not None:
            raise wire.WireError("it sent a second handshake")
        if hello.version != wire.VERSION:
            raise wire.WireError(
                f"it speaks peer protocol {hello.version}, this node {wire.VERSION}: these versions cannot "
                "run in one cluster. Stop all nodes for this upgrade, see docs/guides/upgrade.md"
            )
        if hello.feature_level < OLDEST_PEER:
            raise wire.WireError(
                f"it supports only feature level {hello.feature_level}: upgrade it to version 0.10.0 first"
            )
        if self._is_of_shard(hello):
            self._check_shard()
        else:
            self._check_member(hello)
        self._check_name(hello.node)
        if (session := self.transport.get_extra_info("ssl_object")) is not None:
            self._binding = channel_binding(session)
            self._check_tls(hello)
        if not links.allow_insecure:
            check_nonce(links.secret, self.mine, hello)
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
        if hello.cluster != links.cluster:
            raise wire.WireError(f"it belongs to another cluster than {links.cluster!r}: check cluster.name")
        if hello.node == links.node_id:
            raise wire.WireError("it has the same id as this node")
        if hello.node not in links.peers and links.full:
            raise wire.WireError("it is not a member of this cluster")

    def _check_shard(self) -> None:
        """Raise WireError unless this node can take a connection with a node of another shard."""
        if self.links.shards is None:
            raise wire.WireError("it belongs to a shard, but this node is still loading or is not in a shard")
        if self.transport.get_extra_info("ssl_object") is not None and not self.links.secret:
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
        proves_secret = bool(links.secret) and not links.allow_insecure
        shards = links.shards if self._is_of_shard(hello) else None
        if shards is not None and not self.dialled and proves_secret:
            # The id does not tell which shard calls, and the hosts of a shard that is just joining are
            # unknown. Its messages name its host, and `_check_sender` compares that with the certificate.
            return
        certificate = self.transport.get_extra_info("peercert")
        check_certificate(certificate, hello.node, self._hosts(shards), proves_secret=proves_secret)

    def _hosts(self, shards: OtherShards | None) -> Iterable[tuple[str, str]]:
        """Return (id, host) of this cluster's nodes, or with `shards`, of the nodes of all shards."""
        return self.links.hosts.items() if shards is None else shards.hosts()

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
        return bool(self.links.secret and self.theirs and self.theirs.nonce)

    def _prove(self) -> None:
        assert self.theirs is not None
        self.transport.write(wire.proof(proof(self.links.secrets, **self._sides(self.dialled))))

    def _proven(self, digest: bytes) -> None:
        links = self.links
        if self.theirs is None or self.peer or self.is_with_shard or not links.secret:
            raise wire.WireError("it sent an unexpected proof of the cluster secret")
        if not links.allow_insecure:
            sides = self._sides(not self.dialled)
            secret = check_proof(links.secrets, digest, **sides)
            if not self._is_of_shard(self.theirs):
                links.proved[self.theirs.node] = secret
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
            self.links.met(hello.node, hello.incarnation)
            self.links.feature_levels[hello.node] = hello.feature_level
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


class _AcceptedLink(PeerLink):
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


class _Dialled(PeerLink):
    """Connection that this node dialled. It sends once the peer has answered its hello."""

    dialled = True

    def __init__(self, links: Links, wanted: str, *, is_address_stale: bool = False) -> None:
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
        if self._is_address_stale and not self.links.has_met(self.wanted, hello.incarnation):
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


class _Probing(_Dialled):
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


class _ToFounder(_Dialled):
    """Connection to a removed node that was one of the cluster's original members, or *founders*.

    The connection carries a single message, which tells the removed node that the cluster exists, and gives
    the cluster's id. That node may have restarted with an empty directory and its old settings, which may
    name none of the current members. Without the message, it could bootstrap a second cluster.
    """

    def _ready(self) -> None:
        self.transport.write(wire.raft_messages([], clock.wall_ms(), 0, self.links.cluster_id))
