"""Limits how many connections (*links*) to one node are opened at a time, and opens the urgent ones first.

After a failover, every client needs a new link. If the proxy opened thousands of links together, all of them
would be ready late, and their TLS handshakes could time out and start over. A client with a write in flight
would also have to wait for idle subscribers and connection pools.

So a link must get a permit, called a *slot*, before it connects. There are three separate pools of slots:

- `URGENT_MAX` slots for links that a request is waiting for. Clients with a write in flight go first.
- `BLOCKED_MAX` slots for clients in a command such as `BLPOP jobs 0`.
- `IDLE_MAX` slots for idle clients. Subscribers go first, because their messages wait.

With separate pools, blocked and idle clients cannot delay a request for long, and a steady stream of new
connections cannot starve them either. The leader tracker's polling connections bypass the queue, because all
other links depend on them.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from enum import IntEnum, auto
from math import inf
from typing import Final

from ironkv.proxy.cluster.link import LinkOwner, NodeAddress, NodeLink, ProxyNetwork
from ironkv.system import tls

URGENT_MAX: Final = 3 * tls.AT_ONCE
"""Maximum number of links to one node that are connecting for a waiting request, including the TLS handshake.

A handshake takes about three turns of the node's event loop, and the node accepts `tls.AT_ONCE` connections
in each turn. Turns are long on a busy node, so the limit is chosen to fill each of them.
"""
BLOCKED_MAX: Final = URGENT_MAX
"""The same maximum for the links of blocked clients, which are as fast as the others if they are alone."""
IDLE_MAX: Final = tls.AT_ONCE
"""Maximum number of idle links to one node that are being opened.

An idle link keeps its slot until the node has answered it. Without TLS, the node's kernel accepts thousands
of connections immediately, so only a reply shows that the node keeps up.

A link needs several turns of the node's event loop until that answer, and a busy node has long turns. With
only four slots, such a node accepted 15 subscribers a second, and the others waited for their messages.
"""
BACKLOG_FROM: Final = 16
"""Number of new links without an answer from which a node counts as behind."""


class Urgency(IntEnum):
    """Reason for opening a link, which determines its place in the queue."""

    WRITE_IN_FLIGHT = auto()
    """The link must find out what has become of a write. If it comes too late, the client gets UNKNOWN."""
    REQUEST = auto()
    """A request or a new client is waiting for the link."""
    BLOCKED = auto()
    """A command such as `BLPOP jobs 0` is waiting for the link, so the application expects no reply soon."""
    MESSAGES = auto()
    """No request is waiting for the link, but a subscriber's messages may be."""
    IDLE = auto()
    """Nothing is waiting for the link."""


class LinkQueues:
    """One `LinkQueue` for each address that a network leads to."""

    def __init__(self, network: ProxyNetwork, now: Callable[[], float]) -> None:
        """`now` returns `ProxyCore.now`, in which all times of the links are given."""
        self._network = network
        self._now = now
        self._by_address: dict[NodeAddress, LinkQueue] = {}

    @property
    def has_backlog(self) -> bool:
        """Whether a node is behind with its new links. Its kernel accepts them long before it answers."""
        return any(len(queue.unanswered) >= BACKLOG_FROM for queue in self._by_address.values())

    def open(self, address: NodeAddress, owner: LinkOwner, urgency: Urgency) -> QueuedLink:
        """Return a new link, which connects when it is its turn. Requests can be written to it already."""
        if address not in self._by_address:
            self._by_address[address] = LinkQueue(self._network, address, self._now)
        return QueuedLink(self._by_address[address], owner, urgency)


class LinkQueue:
    """Links to one node that wait for a slot, or have one."""

    def __init__(self, network: ProxyNetwork, address: NodeAddress, now: Callable[[], float]) -> None:
        self.network = network
        self.address = address
        self.now = now
        self.connected_at = -inf
        """Time at which a link last got its connection."""
        self.unanswered: set[QueuedLink] = set()
        """Links that wait for a slot, for their connection, or for the node's first reply."""
        self._waiting = {urgency: OrderedDict[QueuedLink, None]() for urgency in Urgency}
        self._urgent_slots: set[QueuedLink] = set()
        self._blocked_slots: set[QueuedLink] = set()
        self._idle_slots: set[QueuedLink] = set()

    def add(self, link: QueuedLink) -> None:
        self._waiting[link.urgency][link] = None
        self._fill_slots()

    def is_waiting(self, link: QueuedLink) -> bool:
        """Return whether a link has not begun to connect yet."""
        return link in self._waiting[link.urgency]

    def remove(self, link: QueuedLink) -> None:
        """Take a link out of the queue, or give its slot to the next link."""
        self._waiting[link.urgency].pop(link, None)
        for slots in (self._urgent_slots, self._blocked_slots, self._idle_slots):
            if link in slots:
                slots.remove(link)
                self._fill_slots()

    def _fill_slots(self) -> None:
        self._start(Urgency.WRITE_IN_FLIGHT, self._urgent_slots, URGENT_MAX)
        self._start(Urgency.REQUEST, self._urgent_slots, URGENT_MAX)
        self._start(Urgency.BLOCKED, self._blocked_slots, BLOCKED_MAX)
        self._start(Urgency.MESSAGES, self._idle_slots, IDLE_MAX)
        self._start(Urgency.IDLE, self._idle_slots, IDLE_MAX)

    def _start(self, urgency: Urgency, slots: set[QueuedLink], limit: int) -> None:
        waiting = self._waiting[urgency]
        while waiting and len(slots) < limit:
            link, _ = waiting.popitem(last=False)
            slots.add(link)
            link.start()


class QueuedLink(NodeLink):
    """Link of one client, which connects when its `LinkQueue` has a free slot."""

    __slots__ = ("_connected_at", "_is_connecting", "_queue", "urgency")

    def __init__(self, queue: LinkQueue, owner: LinkOwner, urgency: Urgency) -> None:
        self._queue = queue
        self.urgency = urgency
        self._is_connecting = False
        self._connected_at = -inf
        super().__init__(queue.network, queue.address, owner)

    def _open(self, network: ProxyNetwork, address: NodeAddress) -> None:
        self._queue.unanswered.add(self)
        self._queue.add(self)

    def start(self) -> None:
        """Begin to connect, because the link has got a slot."""
        self._is_connecting = True
        self._queue.network.connect(self._queue.address, self)

    @property
    def is_queued(self) -> bool:
        """Whether the link waits for its slot."""
        return self._queue.is_waiting(self)

    @property
    def is_unconnected(self) -> bool:
        """Whether the link waits for its slot or for its connection."""
        return self._is_connecting or self.is_queued

    @property
    def progress_at(self) -> float:
        """Time at which this link connected, or while it still waits, at which the last other link did."""
        if self.is_unconnected:
            return self._queue.connected_at
        return self._connected_at

    def hurry(self, urgency: Urgency) -> None:
        """Move the link ahead if `urgency` is more pressing than its own. A link never moves back."""
        if self.urgency <= urgency:
            return
        was_queued = self.is_queued
        if was_queued:
            self._queue.remove(self)
        self.urgency = urgency
        if was_queued:
            self._queue.add(self)

    def release_slot(self) -> None:
        """Let the next link connect. The owner calls this when the node has answered (`IDLE_MAX`)."""
        self._queue.unanswered.discard(self)
        self._queue.remove(self)

    def abort(self) -> None:
        super().abort()
        if not self._is_connecting:  # a handshake cannot be stopped, so it keeps the slot until it is over
            self.release_slot()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._is_connecting = False
        self._connected_at = self._queue.now()
        self._queue.connected_at = self._connected_at
        if self.urgency < Urgency.MESSAGES:
            self._queue.remove(self)
        super().connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_connecting = False
        super().connection_lost(exc)
