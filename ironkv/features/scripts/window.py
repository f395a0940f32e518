"""Limits how many scripts of one client's pipeline may be in progress, so that their replies fit in memory.

Once a script is queued for the log, it runs whether or not its client reads the replies, and the size of its
reply is not known in advance. Without a limit, a pipeline of short requests could fill the memory with large
replies.

So the scripts of a pipeline are admitted in *rounds*. The first round has only a few scripts, and each
further round is larger as long as the replies stay small. Before the next round begins, the client must have
read most of its replies.
"""

from typing import Final

from ironkv.server.client import PENDING_MAX
from ironkv.server.states import State

FIRST: Final = 16
"""Size of the first round. A client gets a window once it is owed this many replies."""
GROWTH: Final = 16
"""Maximum factor by which a round is larger than the one before."""
WINDOW_BYTES: Final = 8 << 20
"""Bytes of replies at which a round should end."""
NOTED_BYTES: Final = WINDOW_BYTES // PENDING_MAX
"""Size in bytes up to which replies are ignored: even the longest pipeline of them fits into a round."""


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
        """Return whether another script fits into the current round, and count the script if it does.

        After False, the client must wait until its earlier requests are answered. The next call then starts a
        new round.
        """
        if self._left is None:
            self._left = self._size = max(1, min(GROWTH * self._size, self._fitting))
            self._fitting = PENDING_MAX
        if self._left == 0:
            self._left = None
            return False
        self._left -= 1
        return True

    def note(self, reply_bytes: int) -> None:
        """Narrow the window for a reply of more than `NOTED_BYTES`."""
        self._fitting = min(self._fitting, WINDOW_BYTES // reply_bytes)
        if self._left:
            self._left = min(self._left, self._fitting)
