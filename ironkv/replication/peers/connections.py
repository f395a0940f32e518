"""Connections: dials every peer, accepts their calls, and replaces the connections that have died.

Each node *dials* (connects to) every other node, and sends its messages on the connection that it has
dialled.

**Probes.** A second connection to each peer carries only *probes*, small frames that the peer answers to show
that it is alive (`peers.probes`). An answer there does not prove that the data connection works: a wrong MTU
drops only large packets, and a firewall may forget a single connection. So both connections are probed once a
second. If the data connection stays silent while another connection with that peer works, it is a *dead
link*, which is reported and replaced.

**Forwarded requests** and their replies are not repeated automatically. So when a connection breaks, the code
that forwards requests must be told on both nodes, before it gets any later message. But one node may
reconnect seconds before the other notices the break. A node therefore also reports a break whenever a peer
begins to send on a new connection.
"""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from ironkv.replication.peers import wire
from ironkv.replication.peers.events import LinkEvents
from ironkv.replication.peers.identity import Identity
from ironkv.replication.peers.peer_link import (
    HELLO_S,
    AcceptedLink,
    DialledLink,
    FounderLink,
    LoadingLink,
    PeerLink,
    ProbingLink,
)
from ironkv.system import clock
from ironkv.system.failures import DEAD_LINK, REFUSED, FailureLog, reason_of
from ironkv.system.internal_errors import start_task
from ironkv.system.open_files import (
    PEER_PORT_LEAVES,
    strangers_allowed,
)
from ironkv.system.resolver import Resolver
from ironkv.system.tls import Port, PortLimits, interrupted_sessions

log = logging.getLogger(__name__)

UNIDENTIFIED_MAX: Final = 128
"""Maximum connections of unidentified peers. Beyond that, the oldest one is closed."""
INBOUND_MAX: Final = 16
CHECK_S: Final = 1.0
"""Seconds between two probes on each connection that this node has dialled."""
MISSED_MAX: Final = 4
"""Checks without an answer, while other connections with the peer work, after which a link is closed."""
MISSED_IF_DEAD: Final = 2
"""Such checks after which a link counts as dead once it is closed. The kernel may close it first."""
PROBES_MISSED_MAX: Final = 10
"""Checks without an answer after which the connection for probes is replaced. The peer may just be busy."""
RETRY_FIRST_S: Final = 0.05
RETRY_MAX_S: Final = 0.5
FIRST_CONNECT_S: Final = 1.0
"""Maximum seconds after the start of a node for which publishers wait until it has reached its peers.

Scripts wait too, because they may publish. So a frozen peer or a slow name server must not cause a long wait.
"""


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


class Connections:
    """All connections of this node with its peers. `events` handles what they report."""

    def __init__(
        self,
        identity: Identity,
        peers: Mapping[str, Address],
        frame_max: int,
        events: LinkEvents,
        *,
        leads: Callable[[], int] = lambda: 0,
        replies_to_caller: Callable[[str], bool] = lambda peer: False,
    ) -> None:
        """Prepare the links, without listening or connecting yet.

        - `peers` maps the ids of the other nodes to (host, port), and `frame_max` is the largest frame in
          bytes.
        - `leads` returns the term that this node leads, or 0. Probes and their answers carry that number.
        - `replies_to_caller` returns whether a peer that cannot be dialled may get its messages on the
          connection that it has opened itself.
        """
        self.events = events
        self.identity = identity
        self.peers = dict(peers)
        """Addresses of the peers to dial."""
        self._replies_to_caller = replies_to_caller
        self.ever_dialled: set[str] = set()
        """Peers that have answered a call of this node since its start."""
        self.founders: Mapping[str, Address] = {}
        """Addresses of former founders, which must learn that the cluster exists."""
        identity.hosts.update({peer: host for peer, (host, _) in peers.items()})
        self.frame_max = frame_max
        self.cluster_id = 0
        """Id of this node's cluster, as the applied log names it."""
        self.cluster_id_for: Callable[[str], int] = lambda peer: 0
        """Returns the id that `call_while_loading` tells a peer, or 0 to tell it nothing."""
        self.dialling_tls: ssl.SSLContext | None = None
        """TLS context for dialled connections. Accepted ones use that of the port."""
        self.failures = FailureLog()
        """Why attempts to connect have failed. The target is a peer's id, or `ID at HOST:PORT` in a shard."""
        self.resolver = Resolver(self.failures)
        self.leads = leads
        self.shards: OtherShards | None = None
        """Access to the nodes of other shards; None if this cluster is not a shard."""
        self._port = Port(
            lambda: AcceptedLink(self),
            PortLimits(PEER_PORT_LEAVES, lambda: strangers_allowed(UNIDENTIFIED_MAX)),
            self.failures,
        )
        self._dialled: dict[str, DialledLink] = {}
        self._probing: dict[str, ProbingLink] = {}
        self.suspects: set[str] = set()
        """Peers to which a link was dead, and which have not answered a large probe since."""
        self._inbound: dict[str, AcceptedLink] = {}
        """Connections from nodes that have identified themselves, but that this node does not dial.

        These are new members that this node's log does not name yet, or removed nodes that have not learned
        of their removal (Raft §6).
        """
        self._accepted: set[AcceptedLink] = set()
        self._unidentified: dict[PeerLink, None] = {}
        """Accepted connections of unidentified peers, oldest first."""
        self._dialers: dict[tuple[type[DialledLink], str, str, int], asyncio.Task[None]] = {}
        self._checker: asyncio.Task[None] | None = None
        """Task of `_check_links`; None until this node dials."""
        self.is_transferring = False
        """Whether a large message from or to a peer was on its way, and advancing, at the last check."""
        self._first_connect_until = 0.0
        self._links_made = 0
        self._newest_accepted: dict[str, int] = {}
        """Number of the newest connection that each peer has dialled and sent messages on."""
        self._published_on: dict[str, int] = {}
        self._forwarded_on: dict[str, int] = {}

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

    def dial(self) -> None:
        """Start to connect to every peer, and to reconnect while this node runs."""
        self._checker = self._checker or start_task(self._keep_checking())
        self._first_connect_until = clock.boot_s() + FIRST_CONNECT_S
        self.set_peers(self.peers, self.founders)

    def call_while_loading(self, peers: Mapping[str, Address], cluster_id_for: Callable[[str], int]) -> None:
        """Tell these peers that the cluster exists, and nothing else, until `set_peers` is called."""
        self.cluster_id_for = cluster_id_for
        for peer, (host, port) in peers.items():
            self.identity.hosts[peer] = host
            if (new := (LoadingLink, peer, host, port)) not in self._dialers:
                self._dialers[new] = start_task(self._keep_dialled(*new))

    def set_peers(self, peers: Mapping[str, Address], founders: Mapping[str, Address]) -> None:
        """Dial exactly these peers and former founders from now on."""
        for link in self._accepted:
            if link.peer in self.peers and link.peer not in peers:
                # The peer may still be the leader, because an old snapshot may not name it. So treat its next
                # message as its first (`on_first_message`), so that this node can reply there.
                link.has_carried = False
        self.peers = dict(peers)
        self.founders = founders
        self.identity.hosts.update({peer: host for peer, (host, _) in {**founders, **peers}.items()})
        wanted = [
            (kind, peer, *where) for peer, where in peers.items() for kind in (DialledLink, ProbingLink)
        ]
        wanted += [(FounderLink, founder, *where) for founder, where in founders.items()]
        for unwanted in self._dialers.keys() - wanted:
            self._dialers.pop(unwanted).cancel()
            self.failures.clear(unwanted[1])
        if self._checker is not None:
            for new in wanted:
                if new not in self._dialers:
                    self._dialers[new] = start_task(self._keep_dialled(*new))

    def reconnect_as(self, incarnation: int) -> None:
        """Replace all connections, so that the peers learn this node's new incarnation."""
        self.identity.incarnation = incarnation
        for link in [*self._accepted]:
            link.hang_up()
        for peer, dialled in [*self._dialled.items()]:
            dialled.hang_up()
            self.down(peer, dialled)
        while self._dialers:  # they may be amid a handshake with the old incarnation
            self._dialers.popitem()[1].cancel()
        self.set_peers(self.peers, self.founders)

    async def _keep_dialled(self, kind: type[DialledLink], peer: str, host: str, port: int) -> None:
        # It is no failure if a former founder is gone, and its name with it.
        resolver = Resolver() if kind in (FounderLink, LoadingLink) else self.resolver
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
            if failure and kind is DialledLink:  # the link for probes fails for the same reasons
                self.failures.add(peer, f"cannot connect to {peer} at {host}:{port}: {failure}")
            await asyncio.sleep(wait)

    async def _connect(
        self, resolver: Resolver, kind: type[DialledLink], peer: str, host: str, port: int
    ) -> DialledLink:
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

    def _sending_link(self, peer: str) -> AcceptedLink | None:
        """Return the open connection on which the peer sends its messages, if there is one."""
        number = self._newest_accepted.get(peer)
        return next((link for link in self._accepted if link.number == number), None)

    def _is_connecting(self) -> bool:
        """Return whether this node has just started, and its first attempt to reach some peer is still open.

        Publishers wait in that time. Otherwise the peer would miss a message, and would disconnect all its
        subscribers.
        """
        if clock.boot_s() >= self._first_connect_until:
            return False
        return bool(self.peers.keys() - self.ever_dialled - self.failures.recent().keys())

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
        term = self.leads()
        interrupted = interrupted_sessions()  # such a link is receiving a probe, or answering one
        for link in [*self._accepted]:
            if link.probes and link.transport.get_extra_info("ssl_object") not in interrupted:
                link.transport.write(wire.busy_heartbeat(term, is_blocked=True))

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

    def on_hello(self, peer: str, incarnation: int) -> None:
        """Handle a peer's hello. Raises WireError if a newer incarnation of the peer is known."""
        if self.identity.has_met(peer, incarnation):
            return
        if self.identity.record_incarnation(peer, incarnation, is_connected=peer in self._dialled):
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

    def up(self, peer: str, link: DialledLink) -> None:
        self._dialled[peer] = link
        self.ever_dialled.add(peer)
        self.failures.clear(peer)
        log.info("connected to %s", peer)
        self.events.on_connect(peer)

    def probes(self, peer: str, link: ProbingLink) -> None:
        self._probing[peer] = link

    def stops_probing(self, peer: str, link: ProbingLink) -> None:
        if self._probing.get(peer) is link:
            del self._probing[peer]

    def down(self, peer: str, link: DialledLink) -> None:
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
            f"the link from {self.identity.node_id} to {peer} carries no data, although {peer} answers "
            "probes. Check the MTU and the firewalls between the two machines",
        )
        self.events.on_dead_link(peer)

    def _on_inbound_closed(self, link: AcceptedLink) -> None:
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
        return len(self._inbound) >= INBOUND_MAX or self.identity.is_full

    def on_accept(self, link: AcceptedLink) -> None:
        self._accepted.add(link)
        self._unidentified[link] = None
        for oldest in [*self._unidentified][: -strangers_allowed(UNIDENTIFIED_MAX)]:
            del self._unidentified[oldest]
            oldest.transport.abort()

    def on_identified(self, link: PeerLink) -> None:
        """Remove a connection from the unidentified ones."""
        self._unidentified.pop(link, None)

    def on_first_message(self, link: AcceptedLink) -> None:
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

    def left(self, link: AcceptedLink) -> None:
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
