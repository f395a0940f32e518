"""Throttle: slows publishers down to the pace at which the other nodes take their messages.

PUBLISH is answered before the other nodes have the message. So a client can publish faster than the network
carries the messages, and these would pile up in the buffers of the links. To prevent that, the clients of a
node may publish only `CREDIT_BYTES` at a time. A client that exceeds this credit waits with its next message
until no link has a backlog (`replication.peers.backlog`), which is usually so in the next turn of the event
loop. A node that has stalled is not waited for. It closes its subscribers once it notices the gap.

A node that has just started serves clients a few milliseconds before it has connected to the other nodes. A
link that is still connecting counts as a backlog, because the other node would miss the message.
"""

from __future__ import annotations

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
    """Gate of the clients that have published beyond the credit. It holds back whatever may publish."""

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
