"""Backpressure for PUBLISH: slows publishers down when the other nodes cannot receive messages fast enough.

PUBLISH is answered before the other nodes have the message. So a client could publish faster than the network
can carry the messages, which would pile up in the send buffers. To prevent that, the clients of a node share
a *credit* of `CREDIT_BYTES`. Once it is used up, a publisher's next message waits until no connection to
another node has a backlog (`replication.peers.backlog`), and the credit is then renewed. Usually this takes
only one iteration of the event loop.

Publishers do not wait for a node that has stalled. That node misses messages, and disconnects its subscribers
when it notices the gap.

Publishers do wait for a connection that is still being established. Otherwise, messages that are published in
the first milliseconds after a node's start would not reach the other nodes.
"""

from collections.abc import Callable
from typing import Final

from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import Args, Command

CREDIT_BYTES: Final = 1 << 20
"""Bytes of messages that may be published between two checks of the links."""
MESSAGE_BYTES: Final = 16
"""Approximate bytes of a message in a frame, without its channel and its text."""
CHECK_S: Final = 0.002
"""Seconds between two checks while a link has a backlog."""


class PublisherThrottle(Gate):
    """Gate that delays the PUBLISH commands and scripts of clients that have exceeded the credit."""

    survives_reset = True

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._scheduler = clients.group.scheduler
        self._stats = clients.group.stats
        self._checked_ms = 0.0
        self._credit = CREDIT_BYTES
        self._throttled: dict[Client, None] = {}
        self._is_check_due = False
        self.is_backlogged = False
        """Whether the last check has found a backlog. Then even a client's first PUBLISH must wait here."""
        links = clients.group.links
        self.backlogs: list[Callable[[], bool]] = [lambda: links.has_backlog()]
        """Functions that return whether a link for published messages has a backlog. Shards add theirs."""
        clients.group.events.serving_changed.subscribe(self._on_serving_changed)

    def _on_serving_changed(self) -> None:
        """Hold back even the first message of all clients, if the links are still connecting."""
        if not self._is_check_due:
            self._is_check_due = True
            self._check()
        if self.is_backlogged:
            self._clients.close_gate(self)

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return None if command.publishes or command.runs_lua else command

    def charge(self, publisher: Client | None, size: int) -> None:
        """Count a message of `size` bytes that is about to be sent to other nodes."""
        self._credit -= size + MESSAGE_BYTES
        if self._credit >= 0:
            return
        if not self._is_check_due:
            self._scheduler.call_later(0, self._check)
            self._is_check_due = True
        if publisher is not None and publisher not in self._throttled:
            self._throttled[publisher] = None
            publisher.enter(self)

    def _check(self) -> None:
        """Renew the credit and let the publishers continue, unless a link has a backlog."""
        now_ms = self._scheduler.monotonic_ms()
        if self.is_backlogged:
            self._stats.waited_s["publisher_throttle"] += (now_ms - self._checked_ms) / 1000
        self._checked_ms = now_ms
        self.is_backlogged = any(has_backlog() for has_backlog in self.backlogs)
        if self.is_backlogged:
            self._scheduler.call_later(CHECK_S, self._check)
            return
        self._is_check_due = False
        self._credit = CREDIT_BYTES
        for client in self._throttled:
            client.leave(PublisherThrottle)
        self._throttled.clear()
        self._clients.open_gate(self)
        self._clients.release(self)
