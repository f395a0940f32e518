"""Backlog: tells a node that is slow to take published messages from one that has stalled.

Nobody sends a published message again. So publishers wait for a slow node (`features.pubsub.throttle`). But
they must not wait for a frozen one, whose connection stays open while nothing is read from it.

Nor must they wait for Raft's own messages on the same link. While a follower catches up over a slow network,
megabytes of entries are unsent for minutes.
"""

from __future__ import annotations

import asyncio
from typing import Final

from ironkv.system import clock

BACKLOG_BYTES: Final = 2 << 20
"""Unsent bytes of published messages from which a link has a backlog. Raft messages wait behind them."""
STALLED_S: Final = 3.0
"""Seconds for which a backlog may fail to shrink before the other node counts as stalled."""
STEP_MAX_S: Final = 0.1
"""Maximum seconds that count between two checks. During a pause of this node, nothing can be sent."""


class LinkBacklog:
    """Unsent bytes of one connection, and the time for which they have not shrunk."""

    def __init__(self, transport: asyncio.WriteTransport) -> None:
        self._transport = transport
        self._unsent = 0
        """Unsent bytes at the last measurement."""
        self._published = 0
        """Estimated bytes of published messages among those."""
        self._asked_s = 0.0
        self._stuck_s = 0.0

    def write(self, frame: bytes) -> bool:
        """Send a frame of published messages. Return False if it is dropped because the node has stalled."""
        self._measure()
        if self._stuck_s >= STALLED_S:
            return False
        self._transport.write(frame)
        self._unsent = self._transport.get_write_buffer_size()
        self._published = min(self._published + len(frame), self._unsent)
        return True

    def holds_up_publishers(self) -> bool:
        """Return whether there is a backlog, and the other node has not stalled.

        Only these calls count the time of a stall, because the event loop can send between two of them. It
        cannot between the writes of one turn, however long these take.
        """
        now_s = clock.boot_s()
        self._stuck_s += min(now_s - self._asked_s, STEP_MAX_S)
        self._asked_s = now_s
        self._measure()
        return self._published >= BACKLOG_BYTES and self._stuck_s < STALLED_S

    def _measure(self) -> None:
        unsent = self._transport.get_write_buffer_size()
        if self._unsent < BACKLOG_BYTES or unsent < self._unsent:
            self._stuck_s = 0.0
        if unsent < self._unsent:  # assume that published messages had their share of what was sent
            self._published = self._published * unsent // self._unsent
        self._unsent = unsent
