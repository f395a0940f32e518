"""Scrubbing: finds and repairs corruption in a node's files, while the node still has the data in memory.

A running node hardly ever reads its snapshot or its *journal*, the Raft log on disk. So a flipped bit would
only show at the next start, when the intact copy in memory is gone. The scrubber therefore reads all files in
small slices, once every `disk.scrub_interval_s`. One complete reading is a *pass*.

Other code may find corruption first, such as a backup or the transfer of entries to a follower. Whoever finds
it, the repair depends on what is corrupt:

- The snapshot: the node writes a complete new snapshot, which reuses nothing of the old one.
- An applied entry: the node takes a snapshot that covers the entry, and trims the entry. A follower that
  needs the entry gets the snapshot instead, and a continuous backup reports a gap.
- An entry that is not applied yet: if the entry is still in memory, the node applies it from there, and then
  takes a snapshot and trims the entry. If it is not in memory, the node exits. The node may have acknowledged
  the entry, and without it could vote for a leader that is missing a committed write.
- The term, the vote or the journal's write-ahead log: the node writes them again from memory.

LMDB crashes the process at a page that the disk has lost, which would destroy the copy in memory too. So a
pass first reads each file without LMDB. If a page is lost, the pass only reports that, and leaves the file
alone: a repair would have to go through LMDB.
"""

import logging
from collections.abc import Generator, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ironkv.errors import FatalError
from ironkv.raft.log import Log
from ironkv.storage.advice import GUIDE
from ironkv.storage.integrity_check import damage_of_metas
from ironkv.storage.journal import Journal
from ironkv.storage.journal_writer import JournalWriter
from ironkv.storage.lmdb_pages import LostPage, check_pages
from ironkv.storage.page_cache import drop_cached_pages
from ironkv.storage.snapshots.policy import SnapshotPolicy
from ironkv.storage.snapshots.store import Damaged, SnapshotStore
from ironkv.storage.snapshots.writer import WriterEnv
from ironkv.system import clock

log = logging.getLogger(__name__)

PAUSE_FACTOR: Final = 150
"""Pause after a slice, as a multiple of the slice's CPU time. This keeps scrubbing below 1 % of a core."""


def _check_file(file: Path) -> Iterator[None]:
    """Read an LMDB file in steps. Raises LostPage, also for meta pages that the next start would refuse."""
    if file.stat().st_size and damage_of_metas(file):
        raise LostPage
    yield from check_pages(file)


class Scrubber:
    """Background check of one node's files, and the record of all damage that was found in them."""

    def __init__(
        self,
        env: WriterEnv,
        journal: Journal,
        writer: JournalWriter,
        snapshots: SnapshotStore,
        compaction: SnapshotPolicy,
    ) -> None:
        self._env = env
        self._journal = journal
        self._writer = writer
        self._snapshots = snapshots
        self._compaction = compaction
        journal.on_damage = self._on_damage
        snapshots.on_damage = self._on_damage
        self.damage_count = 0
        """Number of times that damage was found since the start of the node."""
        self._damage_ms: float | None = None
        """Monotonic time in ms at which damage was last found."""
        self.scrubbed_s = 0
        """Unix time at which the last pass finished; 0 before the first one."""
        self._steps: Iterator[None] | None = None
        """Pass in progress."""
        self._began_ms = env.monotonic_ms()
        """Monotonic time in ms at which the last pass began. Reading the files at startup counts as one."""
        self._next_step_ms = 0.0
        self._is_reading = False
        self._was_damaged = False
        self._with_lost_page: set[Path] = set()
        """Files in which the last pass has found a lost page."""

    def _on_damage(self, what: str) -> None:
        """Log and count damage. The thread that has found it calls this."""
        self.damage_count += 1
        if self.is_damaged:  # the repair may finish before `watch_repair` looks again
            self._was_damaged = True
        self._damage_ms = self._env.monotonic_ms()
        log.error("%s. The node tries to repair this from the data in memory. Check the disk", what)

    @property
    def damage_age_s(self) -> int:
        """Seconds since damage was last found; -1 if none was."""
        if self._damage_ms is None:
            return -1
        return int((self._env.monotonic_ms() - self._damage_ms) / 1000)

    # -- repair

    @property
    def is_damaged(self) -> bool:
        """Whether the files have known damage that is not repaired yet."""
        return self._snapshots.is_damaged or self._journal.is_damaged or bool(self._with_lost_page)

    @property
    def needs_snapshot(self) -> bool:
        """Whether the repair waits for a new snapshot."""
        return self._snapshots.is_damaged or (self._journal.is_damaged and not self.must_trim_to)

    @property
    def must_trim_to(self) -> int:
        """Index up to which the journal must be trimmed to get rid of a corrupt entry.

        If entry 70 is corrupt, the value is 71. The journal keeps the term and the checksum of the last entry
        that it trims, so that entry must be intact. The value is 0 if no entry is corrupt, or if no snapshot
        covers entry 71 yet. A received snapshot only counts once it is loaded, because it is deleted again if
        the load fails.
        """
        after = self._journal.damaged_index + 1
        if not self._journal.is_damaged or self._compaction.snapshot_index < after:
            return 0
        return after

    def watch_repair(self, raft_log: Log) -> None:
        """Log a completed repair. Raises FatalError if the node has no intact copy of an unapplied entry."""
        damage = self._journal.damage
        if damage is not None and raft_log.must_read(damage.index):
            raise damage
        if self._was_damaged and not self.is_damaged:
            log.warning("the damage is repaired")
            self._was_damaged = False

    # -- the search

    def run_periodic(self, now_ms: float, interval_s: int) -> None:
        """Read the next slice of the files, or begin a new pass every `interval_s` seconds (0: never)."""
        if self._steps is None and 0 < 1000 * interval_s <= now_ms - self._began_ms:
            self._began_ms = now_ms
            self._steps = self._pass()
        steps = self._steps
        if steps is None or self._is_reading or now_ms < self._next_step_ms:
            return
        took_s = 0.0
        has_ended = False

        def step() -> None:
            nonlocal took_s, has_ended
            began_s = clock.cpu_s()
            try:
                next(steps)
            except StopIteration:
                has_ended = True
            took_s = clock.cpu_s() - began_s

        def done(error: BaseException | None) -> None:
            self._is_reading = False
            self._next_step_ms = self._env.monotonic_ms() + 1000 * PAUSE_FACTOR * took_s
            if error is not None:
                self._fail(error)
            elif has_ended:
                self._steps = None
                self.scrubbed_s = int(self._env.wall_ms() / 1000)

        self._is_reading = True
        self._env.in_thread(step, done)

    def _fail(self, error: BaseException) -> None:
        """Give up the pass for lack of memory or file descriptors. Raises FatalError for any other error."""
        if isinstance(error, FatalError):
            raise error
        if not isinstance(error, MemoryError | OSError):
            directory = self._journal.path.parent
            raise FatalError(f"the files in {directory} cannot be read: {error!r}. Check the disk") from error
        log.error("the files could not be checked for damage: %r", error)
        self._steps = None

    def _pass(self) -> Iterator[None]:
        """Read all that the next start, a follower or an archive would read. It runs in the disk thread."""
        drop_cached_pages(self._snapshots.path)
        file = self._snapshots.path / "data.mdb"
        if (yield from self._has_all_pages(file, _check_file(file))):
            with suppress(Damaged):  # the store has noted it
                yield from self._snapshots.check_newest()
        drop_cached_pages(self._journal.path)
        file = self._journal.path / "data.mdb"
        if (yield from self._has_all_pages(file, self._writer.between_writes(_check_file(file)))):
            yield from self._writer.between_writes(self._journal.check_entries())
            yield from self._writer.between_writes(self._journal.repair_from_memory())

    def _has_all_pages(self, file: Path, steps: Iterator[None]) -> Generator[None, None, bool]:
        """Run the `steps` that read the pages of a file, and return whether LMDB may read the file."""
        try:
            yield from steps
        except LostPage:
            if file not in self._with_lost_page:
                self._with_lost_page.add(file)
                self.damage_count += 1
            self._damage_ms = self._env.monotonic_ms()
            log.error(
                "%s has lost a page. The node cannot repair this, and may crash at its next snapshot or "
                "backup. The data in memory is intact. See %s",
                file,
                GUIDE,
            )
            return False
        self._with_lost_page.discard(file)
        return True
