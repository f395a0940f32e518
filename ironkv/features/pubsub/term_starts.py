"""Detects a subscriber whose progress belongs to a part of the log that the cluster has lost.

Suppose that a subscriber has all messages up to entry 100, and all nodes are then started from copies of
their directories that end at entry 90. The cluster keeps its id, and soon has other entries 91 to 100. If the
subscriber were resumed behind entry 100, it would miss their messages. The terms do not reveal that either,
because the cluster may use the same terms a second time.

The timestamps do reveal it. The new entries begin with an election, and are younger than all that the
subscriber has seen. So a subscriber's progress includes the newest timestamp (`positions.STAMP`), and each
node remembers the first timestamp of each term. In a single history, whoever has reached that entry has seen
its timestamp, and nobody has seen one from the pause before that entry.
"""

from collections import deque
from typing import Final, NamedTuple

from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.views import NO_EXPIRY_MS

TERMS_MAX: Final = 1_000
"""Number of terms to remember."""


class _TermStart(NamedTuple):
    """First batch of a term."""

    entry: int
    before_ms: int
    """Newest timestamp of the earlier entries."""
    stamp_ms: int


class TermStarts:
    """The first batch of each term that this process has applied."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._starts: deque[_TermStart] = deque(maxlen=TERMS_MAX)

    def add(self, index: int, before_ms: int) -> None:
        """Remember the batch whose timestamp has just advanced the state's time from `before_ms`."""
        self._starts.append(_TermStart(index, before_ms, self._keyspace.stamp_ms))

    def contradicts(self, index: int, stamp_ms: int) -> bool:
        """Return whether no subscriber of this log can have reached entry `index` with this timestamp."""
        # During a migration, the state's time is `NO_EXPIRY_MS`, which shows nothing.
        if NO_EXPIRY_MS < self._keyspace.stamp_ms < stamp_ms:
            return True
        return any(
            start.entry <= index or NO_EXPIRY_MS < start.before_ms < stamp_ms
            for start in self._starts
            if stamp_ms < start.stamp_ms
        )
