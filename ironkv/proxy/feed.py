"""Feed: a link on which one node sends the messages for one client's subscriptions."""

from __future__ import annotations

from typing import Final, Protocol

from ironkv.commands.table import Args
from ironkv.proxy.link import Address, Link, Receiver, encode
from ironkv.proxy.merge import Message
from ironkv.proxy.proxy import Proxy
from ironkv.proxy.replies import ERROR, decode, text_of
from ironkv.resp.positions import EVENTS

FEED: Final = [b"IRONKV", b"FEED"]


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
    """Link to one node. Each of its pipelines ends with IRONKV FEED, whose reply is the node's progress."""

    __slots__ = (
        "_answered", "_asked", "_changed", "_link", "_login", "_owner", "_proxy", "backlog",
        "backlog_bytes", "has_events", "heard_at", "is_trusted", "node", "opened_at", "progress", "start",
    )  # fmt: skip

    def __init__(self, proxy: Proxy, node: str, address: Address, owner: Owner, login: list[Args]) -> None:
        self._proxy, self._owner, self._login = proxy, owner, login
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
        self._asked, self._answered, self._changed = 1, 0, 1
        """Numbers of the last IRONKV FEED that was sent, was answered, and has followed a change."""
        self._link = Link(proxy.network, address, self)
        self._link.write(encode([*login, [b"HELLO", b"3"], FEED]))

    @property
    def is_changing(self) -> bool:
        """Whether the node has not confirmed the last change yet."""
        return self._answered < self._changed

    @property
    def silent_s(self) -> float:
        """Seconds for which the node has owed an answer without sending anything."""
        return self._proxy.now - self.heard_at if self._answered < self._asked else 0.0

    @property
    def memory(self) -> int:
        return self.backlog_bytes + self._link.memory

    def change(self, requests: list[Args], login: list[Args]) -> None:
        """Send requests as the client's present user. If the node refuses one, the feed fails."""
        self._send(requests if login == self._login else [*login, *requests])
        self._login, self._changed = login, self._asked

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
        self._link.abort()

    # -- link.Receiver

    def on_reply(self, wire: bytes) -> None:
        if (message := Message.parse(wire)) is not None:
            self.has_events |= message.origin == EVENTS
            self._owner.on_message(self, message)
        elif wire[0] == ord("*"):
            self._on_progress(decode(wire))
        elif wire.startswith(b"-LIMITED ") and not self.is_changing:  # it has only refused a question
            self._answered += 1
        elif wire[0] == ERROR:
            self._owner.on_failed(self, text_of(wire))

    def _on_progress(self, rows: list[list[int]]) -> None:
        self._answered += 1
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
