"""Feed: a link on which one node sends the messages for one client's subscriptions."""

from __future__ import annotations

from collections import deque
from typing import Final, Protocol

from ironkv.proxy.link import Address, Link, Receiver, encode
from ironkv.proxy.merge import Message
from ironkv.proxy.proxy import Proxy
from ironkv.proxy.replies import ERROR, decode, text_of
from ironkv.proxy.restoring import NOT_NOW, is_passing, needs_login_first, restore_request
from ironkv.proxy.state import ConnectionState
from ironkv.resp.positions import EVENTS
from ironkv.state.commands.table import Args

FEED: Final = [b"IRONKV", b"FEED"]
RETRY_S: Final = 0.1
"""Seconds after which a change is sent again that the node has refused for a reason that may pass."""


class Owner(Protocol):
    """What a feed reports to."""

    began_at: float
    """Time of `Network.now` since which the client has had subscriptions without interruption."""

    def on_message(self, feed: Feed, message: Message) -> None: ...

    def on_progress(self, feed: Feed) -> None:
        """Handle new values of `Feed.progress`."""

    def on_chunk_end(self, size: int) -> None: ...

    def on_failed(self, feed: Feed, reason: str) -> None: ...


class Feed(Receiver):
    """Link to one node.

    Each change of its subscriptions is one IRONKV RESTORE, so the node makes all of it or nothing. Behind it
    comes IRONKV FEED, whose reply is the node's progress.
    """

    __slots__ = (
        "_answered", "_asked", "_changed", "_changes", "_link", "_login", "_owner", "_proxy", "_refused_at",
        "_state", "backlog", "backlog_bytes", "has_events", "heard_at", "is_refused", "is_trusted", "node",
        "opened_at", "progress", "start",
    )  # fmt: skip

    def __init__(
        self,
        proxy: Proxy,
        node: str,
        address: Address,
        owner: Owner,
        state: ConnectionState,
        requests: list[Args],
    ) -> None:
        """Connect as the user of `state`, and make the first change, which consists of `requests`."""
        self._proxy = proxy
        self._owner = owner
        self._state = state
        self.node = node
        self.is_trusted = False
        """Whether no message is missing between those that the client has and the first of this feed."""
        self.backlog: list[Message] = []
        """Messages that have arrived while it was not trusted."""
        self.backlog_bytes = 0
        self.progress: dict[int, int] = {}
        """The node's last progress."""
        self.start: dict[int, int] | None = None
        """Its progress at the first subscription, without origins that were silent since `began_at`."""
        self.has_events = False
        """Whether the node has keyspace notifications enabled."""
        self.opened_at = self.heard_at = proxy.now
        self.is_refused = False
        """Whether the node has refused the last change for a reason that may pass."""
        self._refused_at: float | None = None
        """Time at which the node has first refused the present change."""
        self._asked = self._answered = self._changed = 0
        """Numbers of the last IRONKV FEED that was sent, was answered, and has followed a change."""
        self._login = state.login()
        self._link = Link(proxy.network, address, self)
        first = [restore_request([*state.logins(), [b"HELLO", b"3"], FEED, *requests])]
        if self._login and needs_login_first(first[0]):
            first.insert(0, restore_request(self._login))
        self._changes = deque([first])
        """Requests of each change that the node has not confirmed. Only the first change is in flight."""
        self._send_change()

    @property
    def is_changing(self) -> bool:
        """Whether the node has not confirmed the last change yet."""
        return bool(self._changes)

    @property
    def silent_s(self) -> float:
        """Seconds for which the node has refused a change, or has owed an answer without sending anything."""
        if self._refused_at is not None:
            return self._proxy.now - self._refused_at
        return self._proxy.now - self.heard_at if self._answered < self._asked else 0.0

    @property
    def memory(self) -> int:
        return self.backlog_bytes + self._link.memory

    def change(self, requests: list[Args]) -> None:
        """Run requests as the client's present user. If the node refuses them for good, the feed fails."""
        if self._login != self._state.login():
            self._login = self._state.login()
            requests = [*self._login, *requests]
        self._changes.append([restore_request(requests)] if requests else [])
        if len(self._changes) == 1:
            self._send_change()

    def _send_change(self) -> None:
        if self._changes:
            self.is_refused = False
            self._send(self._changes[0])
            self._changed = self._asked

    def ask(self) -> None:
        """Ask for the node's progress, unless an answer is due anyway."""
        if self._answered == self._asked:
            self._send([])

    def _send(self, requests: list[Args]) -> None:
        if self._answered == self._asked:
            self.heard_at = self._proxy.now
        self._asked += 1
        self._link.write(encode([*requests, FEED]))

    def close(self) -> None:
        self._changes.clear()
        self._link.abort()

    # -- link.Receiver

    def on_reply(self, wire: bytes) -> None:
        if (message := Message.parse(wire)) is not None:
            self.has_events |= message.origin == EVENTS
            self._owner.on_message(self, message)
        elif wire[0] == ord("*"):
            self._on_progress(decode(wire))
        elif wire[0] == ERROR:
            self._on_error(wire)

    def _on_error(self, wire: bytes) -> None:
        self.is_refused = is_passing(wire)
        # No node answers IRONKV FEED with these, so they concern the change. A new feed has nothing to lose.
        if not (self.progress and wire.startswith(NOT_NOW)):
            self._owner.on_failed(self, text_of(wire))
        elif self._refused_at is None:
            self._refused_at = self._proxy.now

    def _end_change(self) -> None:
        """Handle the progress that follows a change."""
        if self.is_refused:
            self._proxy.network.call_later(RETRY_S, self._send_change)
            return
        self._refused_at = None
        self._changes.popleft()
        self._send_change()

    def _on_progress(self, rows: list[list[int]]) -> None:
        self._answered += 1
        if self._answered == self._changed:
            self._end_change()
        self.progress = {origin: number for origin, number, _ in rows}
        self.has_events = self.progress.pop(EVENTS, None) is not None
        if self.start is None and not self.is_changing:
            # Nodes may differ for ever in the last messages of a dead node. A later subscriber needs none.
            # `Proxy.now` would be wrong here: it leaves out stalls, during which messages do age.
            age_max_ms = 1000 * (self._proxy.network.now() - self._owner.began_at)
            self.start = {each: n for each, n, age_ms in rows if each != EVENTS and age_ms <= age_max_ms}
        self._owner.on_progress(self)

    def on_chunk_end(self, size: int) -> None:
        self.heard_at = self._proxy.now
        self._owner.on_chunk_end(size)

    def on_lost(self, error: Exception | None) -> None:
        self._owner.on_failed(self, str(error or "connection closed"))
