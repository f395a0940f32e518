"""Undo point: keeps what `ironkv export --at` needs to undo a FLUSHALL or FLUSHDB.

Suppose that entry 4711 flushes a database, and the newest snapshot is at entry 4000. The next snapshot would
normally replace that one, and the journal would be trimmed. Instead, the node keeps snapshot 4000 and all
entries after it for `snapshot.undo_flush_s`. The journal has no gaps, so later flushes in that time can be
undone, too.

A node has one such point. A later flush takes its place only if it removes more keys. So a test suite's small
flush does not shorten the time for the mistake that follows it, and a second FLUSHALL of the nearly empty
database does not destroy the chance to undo the first.

The point is a convenience, and is dropped before it can cause the refusal of a write. A file keeps it across
restarts. If a crash comes before that file is written, the replay of the flush sets the point again.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from ironkv.config.settings import SnapshotSection
    from ironkv.replication.persistence import Persistence
    from ironkv.storage.snapshots.store import Manifest

log = logging.getLogger(__name__)

FILE: Final = "undo-point"


class KeptFlush(msgspec.Struct, frozen=True):
    """A flush that can be undone. `FILE` has it as JSON."""

    index: int
    time_ms: int
    """Unix time of the flush."""
    keys: int
    """Number of keys that it has removed."""
    snapshot_bytes: int
    """Size on the disk of the last snapshot before it."""


class UndoPoint:
    """The flush for which this node keeps an older snapshot and the journal, if there is one."""

    def __init__(self, settings: SnapshotSection, persistence: Persistence) -> None:
        self._settings = settings
        self._persistence = persistence
        self._snapshots = persistence.snapshots
        self._file = persistence.directory.path / FILE
        self.flush: KeptFlush | None = None
        with suppress(OSError, msgspec.DecodeError):
            self.flush = msgspec.json.decode(self._file.read_bytes(), type=KeptFlush)
        if self.flush is not None and self.flush.index > persistence.journal.last_index:
            self.flush = None  # a crash has lost the entry. The leader sends it again

    def note_flush(self, index: int, time_ms: int, keys: int) -> None:
        """Record that the entry `index`, which is being applied or replayed, has removed `keys` keys."""
        present = self.flush
        if not self._settings.undo_flush_s or self._is_over(time_ms):
            return
        if present is None or keys > present.keys or self._is_over(present.time_ms):
            self._store(KeptFlush(index, time_ms, keys, self._snapshots.space.newest_bytes))

    @property
    def pinned(self) -> frozenset[int]:
        """Index of the snapshot that must not be removed, as a set that is empty if there is none."""
        snapshot = self._snapshot()
        return frozenset() if snapshot is None else frozenset({snapshot.index})

    def last_unneeded(self) -> int:
        """Return the last entry that the journal may drop as far as the undo point is concerned."""
        if self.flush is None:
            return self._persistence.journal.last_index
        return max(self.pinned, default=0)

    def run_periodic(self) -> None:
        """Drop the point if its time is over, or if the disk needs the space. Call this before trimming."""
        flush = self.flush
        if flush is None:
            return
        newest = self._snapshots.newest
        if self._is_over(flush.time_ms):
            self._drop(flush, "snapshot.undo_flush_s has passed", logging.INFO)
        elif newest is None or newest.index < flush.index:
            # So far the node keeps nothing that it would not keep anyway. But a snapshot that began before
            # the flush may have finished since.
            if (size := self._snapshots.space.newest_bytes) != flush.snapshot_bytes:
                self._store(msgspec.structs.replace(flush, snapshot_bytes=size))
        elif not self._is_complete():
            self._drop(flush, "the snapshot or the journal from before the flush was replaced")
        elif not self._persistence.disk.has_room_for_history(flush.snapshot_bytes if self.pinned else 0):
            self._drop(flush, "the disk needs the space for the journal or the next snapshot")

    def _snapshot(self) -> Manifest | None:
        """Return the last snapshot before the flush. Without one, the journal must begin at entry 1."""
        flush = self.flush
        if flush is None:
            return None
        return next((each for each in reversed(self._snapshots.manifests) if each.index < flush.index), None)

    def _is_complete(self) -> bool:
        """Return False if a repair, a compaction or the leader's snapshot has removed what is needed."""
        snapshot = self._snapshot()
        if snapshot is not None and not self._snapshots.is_usable(snapshot):
            return False
        return self._persistence.journal.first_index <= self.last_unneeded() + 1

    def _is_over(self, time_ms: int) -> bool:
        # A clock that is set back must not keep the data for days.
        return abs(self._persistence.wall_ms() - time_ms) >= 1000 * self._settings.undo_flush_s

    def _store(self, flush: KeptFlush) -> None:
        self.flush = flush
        self._persistence.write_file(self._file, msgspec.json.encode(flush), lambda error: None)

    def _drop(self, flush: KeptFlush, reason: str, level: int = logging.WARNING) -> None:
        log.log(
            level,
            "the data from before the flush at entry %d is no longer kept: %s. This node may now be unable "
            "to undo that FLUSHALL or FLUSHDB",
            flush.index,
            reason,
        )
        self.flush = None
        self._persistence.in_thread(partial(self._file.unlink, missing_ok=True), lambda error: None)
