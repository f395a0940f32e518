"""The option `--accept-loss`: read what is intact in a damaged directory, and report what is lost.

The salvaged state is the newest snapshot plus the following entries of the *journal* (the Raft log on disk),
up to the first damaged entry. If the newest snapshot is damaged, the tool first tries to rebuild it without
loss, by replaying the journal from an older snapshot or from entry 1. If that is impossible, the tool loads
only the intact chunks of the snapshot (`storage.snapshots.salvage`).

A damaged page can make LMDB fail on a whole file. In that case, the records in the intact pages are first
copied into a temporary LMDB file (`storage.lmdb_pages`).

Acknowledged writes may be missing from a salvaged state. So the state can only start a new cluster, and never
rejoins the cluster that it came from.
"""

import shlex
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import lmdb

from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_dir import CannotApply, OfflineNode
from ironkv.cli.offline.data_source import silent
from ironkv.cli.output import Report, warn
from ironkv.errors import DamagedEntry, FatalError, OtherVersion
from ironkv.raft.messages import Entry
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slot_ranges import format_slots
from ironkv.storage.damaged_journal import DamagedJournal
from ironkv.storage.integrity_check import DATA, check_files
from ironkv.storage.journal import JOURNAL_TABLES, Journal
from ironkv.storage.lmdb_pages import copy_readable
from ironkv.storage.snapshots.salvage import SnapshotLoss, load_intact_chunks
from ironkv.storage.snapshots.store import SNAPSHOT_TABLES, Damaged, Manifest, SnapshotStore
from ironkv.system.file_status import exists

CONSEQUENCES: Final = (
    "Later writes were applied without the lost data, so they may have other results than their clients "
    "saw, even in keys that were not lost. Deleted users, revoked passwords and revoked permissions may be "
    "valid again: check ACL LIST."
)


def open_node(path: Path, *, accept_loss: bool) -> OfflineNode:
    """Open a data directory. With `accept_loss`, tolerate damage, and read as much as possible."""
    return SalvagedNode(path) if accept_loss else OfflineNode(path)


class SalvagedNode(OfflineNode):
    """A data directory that may be damaged. After `state`, call `losses` to learn what is missing."""

    def __init__(self, path: Path) -> None:
        self._journal_failure = ""
        """Reason why the journal cannot be opened at all, or an empty string."""
        self._snapshots_failure = ""
        """Reason why the snapshot database cannot be opened at all, or an empty string."""
        self._snapshot_loss = SnapshotLoss()
        super().__init__(path, accept_loss=True)
        self._stored_last = self.journal.last_index
        """Index of the last entry in the journal, even if that entry or an earlier one is damaged."""
        with suppress(DamagedEntry):
            self._stored_last = super().last
        self._last = self._last_intact()

    def _open_journal(self, opened: ExitStack, *, writable: bool) -> Journal:
        """Open the journal. If that fails, substitute an empty one, so that the snapshot can be saved."""
        try:
            return DamagedJournal(self.path / "journal", self._readable("journal", JOURNAL_TABLES, opened))
        except OtherVersion:
            raise
        except (FatalError, lmdb.Error) as failure:
            self._journal_failure = str(failure)
        return Journal(Path(opened.enter_context(TemporaryDirectory())) / "journal")

    def _open_snapshots(self, opened: ExitStack) -> SnapshotStore | None:
        """Open the snapshots. If that fails, return None, so that the journal can still be read."""
        if not exists(self.path / "snapshots" / DATA):
            return None
        try:
            path = self._readable("snapshots", SNAPSHOT_TABLES, opened)
            return SnapshotStore(path, readonly=True, accept_loss=True)
        except OtherVersion:
            raise
        except (FatalError, lmdb.Error) as failure:
            self._snapshots_failure = str(failure)
            return None

    def _readable(self, part: str, tables: tuple[bytes, ...], opened: ExitStack) -> Path:
        """Return the path of the LMDB database `part`, or of a temporary copy without its damaged pages."""
        with suppress(FatalError):
            check_files(self.path, [part])
            return self.path / part
        copy = Path(opened.enter_context(TemporaryDirectory()))
        try:
            copy_readable(self.path / part / DATA, tables, copy)
        except lmdb.Error as error:
            raise Refused(
                f"cannot write a temporary copy of the {part} to {copy}: {error}. Set TMPDIR to a directory "
                "with more free space"
            ) from error
        return copy

    def _find_loss(self) -> str | None:
        if self._journal_failure:
            return self._journal_failure
        if self.is_recovering:
            return (
                "the node lost its journal (the Raft log on disk) earlier, and has not caught up with the "
                "cluster since then"
            )
        with suppress(DamagedEntry):  # harmless: the snapshot already includes the damaged entry
            return super()._find_loss()
        return self.journal.loss

    # -- the journal

    @property
    def last(self) -> int:
        """Index of the last entry that can be applied, which is before any damaged entry."""
        return self._last

    def _last_intact(self) -> int:
        """Return the index of the last entry in the unbroken run of intact entries after the snapshot."""
        last = self.manifests[-1].index if self.manifests else 0
        if self.journal.first_index <= last + 1:
            with suppress(DamagedEntry):
                for entry in self.journal.replay(last + 1):
                    last = entry.index
        return min(last, self._stored_last)

    @property
    def last_listed(self) -> int:
        return min(self._stored_last, self.journal.last_index)

    def intact_entries(self, first: int, last: int) -> Iterator[Entry]:
        """Yield all intact entries, even those after a damaged one, so that an operator can redo them."""
        index = max(first, self.journal.first_index)
        last = min(last, self._stored_last, self.journal.last_index)
        while index <= last:
            try:
                entries = self.journal.entries(index, last, 4 << 20)
            except DamagedEntry:
                warn(f"entry {index} is damaged, and is left out")
                index += 1
            else:
                yield from entries
                index += len(entries)
        if self.loss is not None:
            warn(f"later entries may be lost: {self.loss}")

    # -- the state

    def state(self, index: int | None = None, progress: Report = silent) -> StateMachine:
        """Return as much of the state as of entry `index` as can be rebuilt. `losses` reports the rest.

        Raises FatalError if there is neither a usable snapshot nor a journal that starts at entry 1.
        """
        if not self.last:
            reasons = "".join(
                f"{each}. " for each in (self._snapshots_failure, self._journal_failure) if each
            )
            raise FatalError(
                f"{reasons}{self.path} has no usable snapshot, and the journal (the Raft log on disk) does "
                "not reach back to entry 1, so the data cannot be rebuilt. Restore a backup. `ironkv dump "
                f"{shlex.quote(str(self.path))} --accept-loss --log` shows the writes that are still readable"
            )
        index = min(self.committed if index is None else index, self.last)
        newest = self._snapshot_before(index)
        if newest is None:
            return super().state(index, progress)
        for begin in [newest, *self._ways_to(newest)]:
            with suppress(Damaged, DamagedEntry):
                return self._replay(self._load(begin, progress), index, progress)
        try:
            return self._replay(self._load_intact(newest), index, progress)
        except CannotApply as failure:  # the entry depends on lost data, so stop before it
            self._last = failure.index - 1
        return self._replay(self._load_intact(newest), self.last, progress)

    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        """Return the state with all keys, because only a full load detects everything that is lost."""
        return self.state(index, progress)

    def _ways_to(self, manifest: Manifest) -> Iterator[Manifest | None]:
        """Yield each older snapshot from which a replay of the journal can rebuild the snapshot `manifest`.

        None stands for a replay from entry 1.
        """
        try:
            if self.journal.term(manifest.index) != manifest.term:
                return  # the snapshot came from a leader, and this journal holds obsolete entries
        except KeyError, DamagedEntry:
            return
        yield from (
            each for each in self.manifests[::-1] if each.index < manifest.index and self._joins(each)
        )
        if self.journal.first_index == 1:
            yield None

    def _load_intact(self, manifest: Manifest) -> StateMachine:
        machine = self._machine_at(manifest)
        self._snapshot_loss = load_intact_chunks(self.path / "snapshots", manifest, machine.keyspace)
        return machine

    # -- the loss

    def losses(self) -> dict[str, str]:
        """Describe what is missing from the latest result of `state`. The result is empty if nothing is lost.

        For example: `{"lost slots": "5056-5063 of database 0", "lost entries": "812 to 840"}`.
        """
        found = {}
        loss = self._snapshot_loss
        slots = [f"{format_slots(bits)} of database {number}" for number, bits in sorted(loss.slots.items())]
        if loss.has_unknown_slots:
            slots.append(
                "further slots that cannot be identified, whose keys may be missing or have outdated values"
            )
        if slots:
            found["lost slots"] = "; ".join(slots)
        if self.loss is not None:
            found["lost entries"] = f"any from {self.last + 1} on: {self.loss}"
        elif self.last < self._stored_last:
            found["lost entries"] = f"{self.last + 1} to {self._stored_last}"
        if loss.has_lost_tables:
            found["lost tables"] = "users, functions, indexes and all other state outside the keys"
        return found

    def warn_of_doubts(self, shown: StateMachine) -> None:
        super().warn_of_doubts(shown)
        losses = self.losses()
        for kind, what in losses.items():
            warn(f"{kind}: {what}")
        if losses:
            warn(CONSEQUENCES)

    def must_be_complete(self) -> None:
        """Accept even a recovering node, which may hold the last copy. `losses` reports what is missing."""

    def must_have_tables(self) -> None:
        """Raise Refused if the users and the other tables are missing from the latest result of `state`."""
        if self._snapshot_loss.has_lost_tables:
            raise Refused(
                f"the part of the snapshot in {self.path} that holds the users, functions and indexes is "
                "damaged, and a cluster without its users could let anybody log in. Restore a backup, or "
                f"copy the keys into a new server with `ironkv dump {shlex.quote(str(self.path))} "
                "--accept-loss --format resp | redis-cli --pipe`"
            )
