"""Snapshot policy: decides when to take a snapshot, and how much of the journal to keep.

After a restart, a node loads its newest snapshot and applies all later entries again. To keep restarts short,
the node adds up the time that it has spent applying entries since that snapshot. A new snapshot is due once
this time is a few times the cost of taking a snapshot. A snapshot is also due once the journal has grown by a
configured number of bytes or entries, or if the last snapshot is old and anything has changed.

After a snapshot, the journal is trimmed up to the snapshot's index, except for a *tail* of recent entries. A
follower that was briefly disconnected catches up from the tail, which is cheaper than receiving the whole
state. The journal also keeps the entries that a lagging follower will need soon. For example, clients keep
writing while a follower receives a snapshot. If those new entries were trimmed, the follower would
immediately need another snapshot, and would never catch up.

If the disk is small or nearly full, `fit` lowers the configured sizes.

The *journal* is the Raft log on disk. A *manifest* is the record that describes a complete snapshot.
"""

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
"""A snapshot is due once applying entries has taken this many times the CPU time of the last snapshot.

This limits the time of a restart, which must apply those entries again. Loading a snapshot takes a little
longer than writing it, so the slowest restart takes about five times as long as a restart directly after a
snapshot. A lower factor would make restarts faster, but a running node would spend more time on snapshots.
"""
PAUSE_FACTOR: Final = 2
"""After a snapshot, the rule of `WORK_FACTOR` is suspended for this many times the snapshot's duration.

This matters only on a node at full load. There, a snapshot gets about 15 % of the CPU time, and takes so long
that the next one would be due immediately. The pause lowers the average cost to 5 to 7 %, at the price of a
slower restart.
"""
SIZE_FACTOR: Final = 2
"""Minimum growth of the journal that makes a snapshot due, as a multiple of the size of the last one."""
RETRY_MS: Final = 60_000.0
"""Delay in ms before a failed snapshot is retried."""
SHORT_RETRY_MS: Final = 2_000.0
"""Delay in ms before a retry if a follower is waiting for a snapshot, or if disk space is low.

Each new snapshot may free disk space, because keys may have been deleted since the last one.
"""
SPARED: Final = 4
"""Limit on the log that is kept for a lagging follower, as a multiple of the log's growth per snapshot.

A follower that lags even further is receiving entries more slowly than clients write them. Keeping all
entries for it would let the journal grow until the disk is full.
"""


class LogPosition(msgspec.Struct, frozen=True):
    """A position in the log: an entry's index, and the total bytes and apply time of the entries up to it."""

    index: int
    bytes: int
    work_ms: float = 0.0


class SnapshotPolicy:
    """Tracker of log growth, whose decisions are `due` and `trim_to`. Times are monotonic, in ms."""

    def __init__(self, settings: SnapshotSection, now: float) -> None:
        self._settings = settings
        self.applied = LogPosition(0, 0)
        self.marks: deque[LogPosition] = deque()
        """Recorded log positions, oldest first."""
        self._last = LogPosition(0, 0)
        """Log position when the newest snapshot began."""
        self._begun = self._last
        self._last_at = now
        self._unchanged_at = now
        """Last time at which `due` has found no entry after the newest snapshot."""
        self._failed_at = -inf
        self._paused_until = -inf
        self._work_ms = 0.0
        """CPU time in ms of the last snapshot; 0 until this process has taken one."""
        self._size = 0
        """Compressed bytes of the newest snapshot."""
        self.snapshot_index = 0
        self._growth_max = inf
        self._tail_bytes = settings.trailing_log_bytes

    def fit(self, *, growth_max: int, tail_max: int) -> None:
        """Limit the journal's growth between snapshots, and its tail, to the bytes that the disk can hold."""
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
        """Bytes of new log entries after which a snapshot is due.

        The threshold grows with the size of the last snapshot. With a fixed threshold, the snapshots of a
        large data set would cost more than the clients' writes themselves.
        """
        return self._enough_for(self._size)

    def _enough_for(self, size: int) -> int:
        return max(self._settings.after_journal_bytes, SIZE_FACTOR * size)

    def journal_max(self, size: int) -> int:
        """Return the bytes within which the journal normally stays, if a snapshot takes `size` bytes."""
        return self._enough_for(size) + self._settings.trailing_log_bytes

    @property
    def behind(self) -> bool:
        """Whether so many bytes were logged during the running snapshot that the next one is already due.

        If so, the running snapshot gets more CPU time, at the expense of the clients. A snapshot can also be
        due because the new entries would take long to apply after a restart. That reason does not count here,
        because a faster restart is not worth slowing down a node at full load.
        """
        return self.bytes_since_begun >= self._enough

    @property
    def entries_since(self) -> int:
        """Entries applied since the newest snapshot began."""
        return self.applied.index - self._last.index

    @property
    def bytes_since(self) -> int:
        """Bytes of the entries applied since the newest complete snapshot began."""
        return self.applied.bytes - self._last.bytes

    @property
    def bytes_since_begun(self) -> int:
        """Bytes of the entries applied since the latest snapshot began, even if it is not complete yet."""
        return self.applied.bytes - self._begun.bytes

    @property
    def has_failed(self) -> bool:
        """Whether the last snapshot has failed."""
        return self._failed_at > -inf

    def bytes_at(self, index: int) -> int:
        """Return the total bytes of the applied entries up to `index`, overstated by at most `MARK_BYTES`."""
        place = bisect_left(self.marks, index, key=lambda mark: mark.index)
        return self.marks[place].bytes if place < len(self.marks) else self.applied.bytes

    def due(self, now: float, *, short_of_room: bool = False, wanted: bool = False) -> bool:
        """Return whether a snapshot should begin.

        `short_of_room` means that disk space is low, so any snapshot helps by letting the journal be trimmed.
        `wanted` means that a follower needs a snapshot, and no usable one exists.
        """
        settings = self._settings
        entries = self.entries_since
        if entries <= 0:
            self._unchanged_at = now
            return False
        is_urgent = short_of_room or wanted
        if now < self._failed_at + (SHORT_RETRY_MS if is_urgent else RETRY_MS):
            return False
        if wanted or self.bytes_since >= self._growth_max:
            return True
        if short_of_room:
            return now - self._last_at >= SHORT_RETRY_MS
        work_ms = self.applied.work_ms - self._last.work_ms
        is_much_work = work_ms >= max(settings.after_work_ms, WORK_FACTOR * self._work_ms)
        # The interval begins with the first change. Otherwise a mistaken DEL on a quiet server would itself
        # start the snapshot that makes it impossible to undo.
        waited_ms = now - max(self._last_at, self._unchanged_at)
        return (
            (is_much_work and now >= self._paused_until)
            or self.bytes_since >= self._enough
            or 0 < settings.after_entries <= entries
            or 0 < 1000 * settings.interval_s <= waited_ms
        )

    def begun(self, now: float) -> None:
        """Record that a snapshot of the applied state has begun."""
        self._begun = self.applied
        self._last_at = now

    def finished(self, manifest: Manifest | None, size: int, now: float, work_ms: float = 0.0) -> None:
        """Record that a snapshot has completed, or has failed if `manifest` is None.

        `size` is the compressed size of the whole snapshot in bytes, and `work_ms` is the CPU time that
        taking it has cost.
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
        """Return the index up to which the journal may be trimmed.

        `pinned` is the index of the oldest snapshot that is being sent, whose receiver will need all later
        entries. `matched` is the highest index that all reachable followers have. If `keep_tail` is false, no
        tail is kept for disconnected followers, because disk space matters more.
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
        """Return the index of the entry about `size` bytes before the last applied one, or else 0."""
        if self.applied.bytes <= size:
            return 0
        place = bisect_left(self.marks, self.applied.bytes - size, key=lambda mark: mark.bytes)
        return self.marks[min(place, len(self.marks) - 1)].index
