"""Window: limits how many scripts of a pipeline are in batches at once, by the size of their replies.

A script in a batch runs whether or not its client reads, and the size of its reply is unknown before. So a
pipeline begins with few scripts, and goes on with more as long as their replies are small. Between two
rounds, the client must have read most of its replies.
"""

from __future__ import annotations

from typing import Final

from ironkv.server.client import PENDING_MAX
from ironkv.server.states import State

FIRST: Final = 16
"""Number of owed replies behind which a script may always join a batch, unless the client has a window."""
GROWTH: Final = 16
WINDOW_BYTES: Final = 8 << 20
"""Bytes of replies at which a round should end."""
NOTED_BYTES: Final = WINDOW_BYTES // PENDING_MAX
"""Bytes up to which a reply cannot narrow a window."""


class Window(State):
    """State of a client that has sent a long pipeline with scripts."""

    __slots__ = ("_fitting", "_left", "_size")

    survives_reset = True

    def __init__(self) -> None:
        self._size = FIRST
        self._left: int | None = 0
        """Number of scripts that may still join this round; None between two rounds."""
        self._fitting = PENDING_MAX
        """Number of replies like the largest of this round that fit into `WINDOW_BYTES`."""

    def admits(self) -> bool:
        """Count a script behind owed replies. With False the round ends: the client must wait for them."""
        if self._left is None:
            self._left = self._size = max(1, min(GROWTH * self._size, self._fitting))
            self._fitting = PENDING_MAX
        self._left = self._left - 1 if self._left else None
        return self._left is not None

    def note(self, reply_bytes: int) -> None:
        """Narrow the window for a reply of more than `NOTED_BYTES`."""
        self._fitting = min(self._fitting, WINDOW_BYTES // reply_bytes)
        if self._left:
            self._left = min(self._left, self._fitting)
