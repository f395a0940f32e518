"""Snapshot policy: decides when to take a snapshot, and how much of the journal to keep.

A restart repeats the work of applying the entries since the last snapshot. So the next one is due once that
work is a few times that of a snapshot. It is also due once the journal has grown by a number of bytes or
entries, or if the last one is old and anything has changed.

The journal is then trimmed up to the newest snapshot, except for a tail. From this tail, a follower that was
briefly disconnected catches up, which is cheaper than a transfer of the whole state. The journal also keeps
entries that a follower will need soon. Otherwise a follower that receives a snapshot while clients write
would need the next one immediately, and so on.

A small or nearly full disk lowers the limits of the settings (`fit`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

import msgspec

from ironkv.storage.snapshots.store import Manifest

if TYPE_CHECKING:
    from ironkv.config.settings import SnapshotSection

MARK_BYTES: Final = 1 << 20
"""Approximate bytes between two recorded log positions."""
WORK_FACTOR: Final = 4
"""Work of applying entries that makes a snapshot due, as a multiple of the work of the last snapshot.

Loading a snapshot takes a little longer than writing it. So the slowest restart takes about five times as
long as one without entries. A lower factor would cost a node more of its time while it runs.
"""
PAUSE_FACTOR: Final = 2
"""Time after a snapshot in which work makes no other one due, as a multiple of that snapshot's duration.

It matters only on a saturated node. There a snapshot takes about 15 % of the processor time, and lasts until
the next one would be due. The pause lowers that to 5 to 7 %, at the price of a slower restart.
"""
SIZE_FACTOR: Final = 2
"""Minimum growth of the journal that makes a snapshot due, as a multiple of the size of the last one."""
RETRY_MS: Final = 60_000.0
"""Delay in ms before the next snapshot after a failed one."""
SHORT_RETRY_MS: Final = 2_000.0
"""Delay in ms if a follower waits for a snapshot, or if the disk is short of space.

Any snapshot may free some, because keys may have been deleted.
"""
SPARED: Final = 4
"""Maximum journal kept for a follower that catches up, as a multiple of the growth that makes a snapshot due.

A follower that lags further is receiving more slowly than clients write. Keeping its entries would let the
journal grow until the disk is full.
"""


class LogPosition(msgspec.Struct, frozen=True):
    """Position in the log: the applied entry, and the bytes and apply time of all entries up to it."""

    index: int
    bytes: int
    work_ms: float = 0.0


class SnapshotPolicy:
    """Counts log growth; `due` and `trim_to` return the decisions. Times are in ms of the steady clock."""

    def __init__(self, settings: SnapshotSection, now: float) -> None:
        self._settings = settings
        self.applied = LogPosition(0, 0)
        self.marks: deque[LogPosition] = deque()
        """Recorded log positions, oldest first."""
        self._last = LogPosition(0, 0)
        """Log position when the newest snapshot began."""
        self._begun = self._last
        self._last_at = now
        self._failed_at = -inf
        self._paused_until = -inf
        self._work_ms = 0.0
        """Processor time in ms of the last snapshot; 0 until this process has taken one."""
        self._size = 0
        """Compressed bytes of the newest snapshot."""
        self.snapshot_index = 0
        self._growth_max = inf
        self._tail_bytes = settings.trailing_log_bytes

    def fit(self, *, growth_max: int, tail_max: int) -> None:
        """Set the bytes of new entries, and those of the tail, for which the disk has space."""
        self._growth_max = growth_max
        self._tail_bytes = min(self._settings.trailing_log_bytes, tail_max)

    def recovered(self, index: int, size: int) -> None:
        """Record that the state was loaded from a snapshot of `size` bytes."""
        self.applied = self._last = self._begun = LogPosition(index, 0)
        self.snapshot_index = index
        self._size = size
        self.marks.clear()

    def advanced(self, index: int, size: int, took_ms: float = 0.0) -> None:
        """Record that entries up to `index` were applied. The new ones, of `size` bytes, took `took_ms`."""
        self.applied = LogPosition(index, self.applied.bytes + size, self.applied.work_ms + took_ms)
        if not self.marks or self.applied.bytes - self.marks[-1].bytes >= MARK_BYTES:
            self.marks.append(self.applied)
            longest = max(self._settings.trailing_log_bytes, SPARED * self._enough)
            while self.marks[0].bytes < self.applied.bytes - longest:
                self.marks.popleft()

    @property
    def _enough(self) -> int:
        """Bytes of journal growth that make a snapshot due.

        The value grows with the data. Otherwise rewriting a large state would cost more than the writes
        themselves.
        """
        return max(self._settings.after_journal_bytes, SIZE_FACTOR * self._size)

    @property
    def behind(self) -> bool:
        """Whether the journal has grown enough for the next snapshot while one is being taken.

        The work of the entries does not count: a shorter restart is no reason to slow down a saturated node.
        """
        return self.bytes_since_begun >= self._enough

    @property
    def entries_since(self) -> int:
        """Entries applied since the newest snapshot began."""
        return self.applied.index - self._last.index

    @property
    def bytes_since(self) -> int:
        """Size of these entries."""
        return self.applied.bytes - self._last.bytes

    @property
    def bytes_since_begun(self) -> int:
        """Size of the entries applied since the last snapshot began, which may still be in progress."""
        return self.applied.bytes - self._begun.bytes

    @property
    def has_failed(self) -> bool:
        """Whether the last snapshot has failed."""
        return self._failed_at > -inf

    def bytes_at(self, index: int) -> int:
        """Return the position of an applied entry in bytes. It may be up to `MARK_BYTES` too high."""
        place = bisect_left(self.marks, index, key=lambda mark: mark.index)
        return self.marks[place].bytes if place < len(self.marks) else self.applied.bytes

    def due(self, now: float, *, short_of_room: bool = False, wanted: bool = False) -> bool:
        """Return whether a snapshot should begin.

        `short_of_room`: the disk is short of space, and any snapshot lets the journal be trimmed. `wanted`: a
        follower needs a snapshot, and there is none.
        """
        settings = self._settings
        entries = self.entries_since
        is_urgent = short_of_room or wanted
        if entries <= 0 or now < self._failed_at + (SHORT_RETRY_MS if is_urgent else RETRY_MS):
            return False
        if wanted or self.bytes_since >= self._growth_max:
            return True
        if short_of_room:
            return now - self._last_at >= SHORT_RETRY_MS
        work_ms = self.applied.work_ms - self._last.work_ms
        is_much_work = work_ms >= max(settings.after_work_ms, WORK_FACTOR * self._work_ms)
        return (
            (is_much_work and now >= self._paused_until)
            or self.bytes_since >= self._enough
            or 0 < settings.after_entries <= entries
            or 0 < 1000 * settings.interval_s <= now - self._last_at
        )

    def begun(self, now: float) -> None:
        """Record that a snapshot of the applied state has begun."""
        self._begun = self.applied
        self._last_at = now

    def finished(self, manifest: Manifest | None, size: int, now: float, work_ms: float = 0.0) -> None:
        """Record the end of a snapshot. `manifest` is None if it failed.

        `size` has the bytes of all its images, and `work_ms` the processor time that it took.
        """
        if manifest is None:
            self._failed_at = now
            return
        self._failed_at = -inf
        self._paused_until = now + PAUSE_FACTOR * (now - self._last_at)
        self._work_ms = work_ms
        self._last = self._begun
        self.snapshot_index = manifest.index
        self._size = size

    def trim_to(self, pinned: int, matched: int, keep_tail: bool = True) -> int:
        """Return the last entry that the journal may drop.

        `pinned` is the index of the oldest snapshot that is being sent: its receiver needs all later entries.
        `matched` is the highest index that all reachable followers have. Without `keep_tail`, free space is
        more important than a short catch-up of the others.
        """
        spared = max(matched, self._back(SPARED * self._enough))
        if not keep_tail:
            return min(self.snapshot_index, pinned, spared)
        tail = max(
            self.applied.index - self._settings.trailing_log_entries,
            self._back(self._tail_bytes),
        )
        return min(self.snapshot_index, pinned, tail, spared)

    def _back(self, size: int) -> int:
        """Return the entry after which about `size` bytes were applied; 0 if there were fewer."""
        if self.applied.bytes <= size:
            return 0
        place = bisect_left(self.marks, self.applied.bytes - size, key=lambda mark: mark.bytes)
        return self.marks[min(place, len(self.marks) - 1)].index
