"""Undo point: keeps the data from before a FLUSHALL or FLUSHDB, so that an operator can undo the flush.

Suppose that entry 4711 flushes a database, and the newest snapshot is at entry 4000. Normally, the next
snapshot would replace that one, and the *journal* (the Raft log on disk) would be trimmed. Instead, the node
keeps snapshot 4000 and all later entries for `snapshot.undo_flush_s` seconds. `ironkv export --without` can
then replay these entries and leave out the flush. It can also leave out a later flush, as long as the entries
are kept.

The kept snapshot and entries are the *undo point*. A node has only one, and a later flush replaces it only if
that flush deletes more keys than the earlier one did. So a mistaken FLUSHALL gets its full time even after a
test suite's small flush. And a second FLUSHALL of the nearly empty database does not destroy the chance to
undo the first.

The undo point is only a convenience. It is dropped early if the disk space is needed, or if the kept entries
make the journal larger than the snapshot policy would normally allow.

A file preserves the undo point across restarts. If the node crashes before that file is written, replaying
the flush sets the undo point again.
"""

import logging
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from ironkv.storage.kept_flush import FILE, KeptFlush, read_kept_flush

if TYPE_CHECKING:
    from ironkv.config.settings import SnapshotSection
    from ironkv.replication.disk.persistence import Persistence
    from ironkv.storage.snapshots.store import Manifest

log = logging.getLogger(__name__)


class UndoPoint:
    """The flush for which this node keeps an older snapshot and the journal, if there is one."""

    def __init__(self, settings: SnapshotSection, persistence: Persistence) -> None:
        self._settings = settings
        self._persistence = persistence
        self._snapshots = persistence.snapshots
        self._file = persistence.directory.path / FILE
        self.flush = read_kept_flush(persistence.directory.path)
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

    @property
    def until_s(self) -> int:
        """Unix time at which the point is dropped at the latest; 0 without a point."""
        return 0 if self.flush is None else self.flush.time_ms // 1000 + self._settings.undo_flush_s

    def last_unneeded(self) -> int:
        """Return the last entry that the journal may drop as far as the undo point is concerned."""
        if self.flush is None:
            return self._persistence.journal.last_index
        return max(self.pinned, default=0)

    def run_periodic(self) -> None:
        """Drop the point if its time is over, or if it takes too much space. Call this before trimming."""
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
        elif self._prolongs_journal_too_much(flush):
            self._drop(flush, "the writes since then have made the journal too long")

    def _prolongs_journal_too_much(self, flush: KeptFlush) -> bool:
        """Return whether the journal has outgrown the data from before the flush, because of this point."""
        persistence = self._persistence
        journal = persistence.journal
        # If older entries are still on the disk, for example for an archive, the point is not the cause.
        if journal.first_index <= self.last_unneeded() or journal.trimming:
            return False
        used = persistence.disk.usage.journal_used - journal.wal_bytes
        return used > persistence.compaction.journal_max(flush.snapshot_bytes)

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
