"""Exchange: sends the messages that this node's clients publish to the other nodes, and receives theirs.

Nothing is acknowledged or sent again. But each process is an *origin* with a random id, and numbers its
messages from 1. So a message has the same identity on all nodes, and a receiver notices that it missed some.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from ironkv.replication.events import Event
from ironkv.replication.group import Group
from ironkv.replication.peers import wire
from ironkv.resp.positions import FIRST_PROCESS, UNNUMBERED, Position

ANNOUNCE_S: Final = 1.0
"""Seconds between the frames that tell the number of the last message, in case that one was lost."""
ORIGINS_MAX: Final = 64
"""Maximum origins that a node remembers. Each start of a node that publishes adds one."""


class Exchange:
    """Published messages between this node and its peers."""

    def __init__(self, group: Group, deliver: Callable[[bool, bytes, bytes, Position], None]) -> None:
        self._group = group
        self._deliver = deliver
        self._has_peers = group.settings.cluster.enabled
        self._origin = random.SystemRandom().randrange(FIRST_PROCESS, 1 << 62)
        self._number = 0
        """Number of this node's last message."""
        self._unsent: list[tuple[bool, bytes, bytes]] = []
        self._heard: dict[int, tuple[int, float]] = {}
        """By origin, the most recent last: (number of its last message, steady time of its arrival in ms)."""
        self.missed: Event[[]] = Event()
        """Messages of a peer will never arrive. Its later ones are not delivered yet."""
        if self._has_peers:
            group.events.published.subscribe(self._on_published)
            group.events.peer_connected.subscribe(lambda peer: self._announce())
            group.cron.every(ANNOUNCE_S, self._announce)

    def send(self, sharded: bool, channel: bytes, message: bytes) -> Position:
        """Send a message to all other nodes at the end of this loop turn, and return its position."""
        self._number += 1
        if self._has_peers:
            if not self._unsent:
                self._group.events.flush.subscribe(self._flush)
                self._group.wake()
            self._unsent.append((sharded, channel, message))
        return self._origin, self._number, 0

    def progress(self) -> list[tuple[int, int, int]]:
        """Return for each origin: (its id, the number of its last message, the age of that message in ms).

        An age is never too high, because the proxy ignores the loss of a message older than its subscriber.
        """
        now_ms = self._group.scheduler.steady_ms()
        heard = [(origin, number, int(now_ms - at_ms)) for origin, (number, at_ms) in self._heard.items()]
        return [*heard, (self._origin, self._number, 0)]

    def _flush(self) -> None:
        self._group.events.flush.unsubscribe(self._flush)
        unsent = self._unsent
        self._unsent = []
        self._group.links.publish(wire.Published(unsent, self._origin, self._number - len(unsent)))

    def _announce(self) -> None:
        if self._number:
            self._flush()

    def _on_published(self, published: wire.Published) -> None:
        messages, origin, before = published
        if origin == UNNUMBERED:
            for sharded, channel, message in messages:
                self._deliver(sharded, channel, message, (UNNUMBERED, 0, 0))
            return
        known, _ = self._heard.get(origin, (0, 0.0))
        if before + len(messages) <= known:
            return
        if before > known:
            self.missed()
        self._heard.pop(origin, None)
        self._heard[origin] = before + len(messages), self._group.scheduler.steady_ms()
        if len(self._heard) > ORIGINS_MAX:
            del self._heard[next(iter(self._heard))]
        for number, (sharded, channel, message) in enumerate(messages, before + 1):
            if number > known:
                self._deliver(sharded, channel, message, (origin, number, 0))
