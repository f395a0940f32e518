"""Salvage: what `--accept-loss` reads from a damaged directory, and the statement of what is lost.

The state is that of the newest snapshot and of the entries behind it, up to the first damaged one. If that
snapshot is damaged, the journal may still rebuild it without a loss: from an older snapshot, or from entry 1.
Otherwise its intact chunks are loaded (`storage.snapshots.salvage`). If LMDB cannot read a file because of a
damaged page, it gets a temporary copy of the records in the other pages (`storage.lmdb_pages`).

Such a state may lack acknowledged writes. So it can only begin a new cluster, and never rejoins its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import lmdb

from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_dir import CannotApply, OfflineNode, silent
from ironkv.cli.output import Report, warn
from ironkv.errors import DamagedEntry, FatalError
from ironkv.raft.messages import Entry
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slot_ranges import format_slots
from ironkv.state.tables.feature_level import TooOld
from ironkv.storage.damaged_journal import DamagedJournal
from ironkv.storage.integrity_check import DATA, check_files
from ironkv.storage.journal import JOURNAL_TABLES, Journal
from ironkv.storage.lmdb_pages import copy_readable
from ironkv.storage.snapshots.salvage import SnapshotLoss, load_intact_chunks
from ironkv.storage.snapshots.store import SNAPSHOT_TABLES, Damaged, Manifest, SnapshotStore

CONSEQUENCES: Final = (
    "Later writes were applied without the lost data, so they may have other results than their clients "
    "saw, even in keys that were not lost. Deleted users, revoked passwords and revoked permissions may be "
    "valid again: check ACL LIST."
)


def open_node(path: Path, *, accept_loss: bool) -> OfflineNode:
    """Open a directory for a tool that has the option `--accept-loss`."""
    return SalvagedNode(path) if accept_loss else OfflineNode(path)


class SalvagedNode(OfflineNode):
    """Data directory that is read as far as it is intact."""

    def __init__(self, path: Path) -> None:
        self._journal_failure = ""
        """Reason why the journal cannot be read at all; empty if it can."""
        self._snapshots_failure = ""
        """Reason why the snapshots cannot be read at all; empty if they can."""
        self._snapshot_loss = SnapshotLoss()
        super().__init__(path, accept_loss=True)
        self._stored_last = self.journal.last_index
        """Index of the last entry, damaged or not."""
        with suppress(DamagedEntry):
            self._stored_last = super().last
        self._last = self._last_intact()

    def _open_journal(self, opened: ExitStack, *, writable: bool) -> Journal:
        """Open the journal, or an empty one in its place, so that the snapshot can still be saved."""
        try:
            return DamagedJournal(self.path / "journal", self._readable("journal", JOURNAL_TABLES, opened))
        except TooOld:
            raise
        except (FatalError, lmdb.Error) as failure:
            self._journal_failure = str(failure)
        return Journal(Path(opened.enter_context(TemporaryDirectory())) / "journal")

    def _open_snapshots(self, opened: ExitStack) -> SnapshotStore | None:
        """Open the snapshots if possible. The journal can be read without them."""
        try:
            path = self._readable("snapshots", SNAPSHOT_TABLES, opened)
            return SnapshotStore(path, readonly=True, accept_loss=True)
        except (FatalError, lmdb.Error) as failure:
            self._snapshots_failure = str(failure)
            return None

    def _readable(self, part: str, tables: tuple[bytes, ...], opened: ExitStack) -> Path:
        """Return the path of an LMDB environment, or of a temporary copy without its damaged pages."""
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
            return "the node lost its journal earlier, and has not caught up with the cluster since then"
        with suppress(DamagedEntry):  # the snapshot covers that entry
            return super()._find_loss()
        return self.journal.loss

    # -- the journal

    @property
    def last(self) -> int:
        """Index of the last entry that can be applied."""
        return self._last

    def _last_intact(self) -> int:
        """Return the last entry up to which the journal continues the newest snapshot without damage."""
        last = self.manifests[-1].index if self.manifests else 0
        if self.journal.first_index <= last + 1:
            with suppress(DamagedEntry):
                for entry in self.journal.replay(last + 1):
                    last = entry.index
        return min(last, self._stored_last)

    def intact_entries(self, first: int, last: int) -> Iterator[Entry]:
        """Yield all intact entries, also those behind damage, so that an operator can repeat their writes."""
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
        """Return what is left of the state as of an entry. `losses` then says what it lacks."""
        if not self.last:
            reasons = "".join(
                f"{each}. " for each in (self._snapshots_failure, self._journal_failure) if each
            )
            raise FatalError(
                f"{reasons}{self.path} has no usable snapshot, and the journal does not reach back to entry "
                "1, so the data cannot be rebuilt. Restore a backup. `ironkv dump --accept-loss --log` "
                "shows the writes that are still readable"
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
        except CannotApply as failure:  # the entry needs something that is lost
            self._last = failure.index - 1
        return self._replay(self._load_intact(newest), self.last, progress)

    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        """Return the whole state, because only that shows what is lost."""
        return self.state(index, progress)

    def _ways_to(self, manifest: Manifest) -> Iterator[Manifest | None]:
        """Yield the older snapshots from which the journal leads to this one. None is the empty state."""
        try:
            if self.journal.term(manifest.index) != manifest.term:
                return  # the snapshot was received, and has replaced this log
        except (KeyError, DamagedEntry):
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
        """Return what the directory and the last result of `state` lack, by its kind."""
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
        """Accept a recovering node, which may be the last one. `losses` says what it lacks."""

    def must_have_tables(self) -> None:
        """Raise Refused if the last result of `state` lacks the users and the other tables."""
        if self._snapshot_loss.has_lost_tables:
            raise Refused(
                f"the part of the snapshot in {self.path} that holds the users, functions and indexes is "
                "damaged, and a cluster without its users could let anybody log in. Restore a backup, or "
                f"copy the keys into a new server with `ironkv dump {self.path} --accept-loss --format resp "
                "| redis-cli --pipe`"
            )
