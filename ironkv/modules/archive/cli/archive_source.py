"""An archive as the input of `ironkv dump`, `export` and `import`. The archive is only read.

As in a restore, a state comes from the newest snapshot before it, and from the segments in between. So the
tools download only those objects, and the cluster can keep running.
"""

import argparse
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from ironkv.cli import arguments
from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_source import DataSource, silent
from ironkv.cli.offline.one_key import NeedsAllKeys, apply_to_key
from ironkv.cli.output import Report, note, warn
from ironkv.modules.archive.cli import backups
from ironkv.modules.archive.cli.restore_steps import Limit, limit_at, replay, sections_of_archive
from ironkv.modules.archive.store import backup_file
from ironkv.modules.archive.store.catalog import UNLIMITED
from ironkv.modules.archive.store.objects import stamp_of
from ironkv.raft.messages import Entry
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.snapshots.store import Manifest


class ArchiveSource(DataSource):
    """One history of an archive, as it was when the constructor listed the objects.

    `at` and `ids` are the options --at and --history. All methods raise Refused, FatalError and OSError.
    """

    has_log = True

    def __init__(self, url: str, key_files: Sequence[Path], at: int | None, ids: Sequence[str]) -> None:
        self.path = url
        self._limit = limit_at(at)
        quietly = argparse.Namespace(history=ids, quiet=True)  # it would announce a restore
        history = backups.chosen_history(quietly, url, backups.identities_in(key_files), *self._limit)
        if history.shards:
            raise Refused(
                f"{url} is the archive of a sharded cluster, which only `ironkv restore` can read: restore "
                "it, or use the data directory of a stopped node of each shard"
            )
        if history.origin is not None and not ids:
            note(f"reading {backups.summary(history)}")
        self._archive = history.archive
        self._catalog = catalog = history.catalog
        self.identity = {"cluster": history.id}
        self.cluster_id = history.archive.cluster_id
        if not catalog.ranges:
            catalog.plan()  # this raises an error that says why
        for problem in catalog.problems():
            warn(arguments.one_line(problem))

    def close(self) -> None:
        pass

    @property
    def manifests(self) -> list[Manifest]:
        """Manifest of the snapshot before `--at`. Each further one would cost a download."""
        snapshot, _ = self._catalog.plan(*self._limit)
        return [self._archive.backup(snapshot).header.manifest]

    @property
    def reach(self) -> tuple[int, int]:
        """The stretch of the log around `--at` that has no gap."""
        snapshot, _ = self._catalog.plan(*self._limit)
        around = next(each for each in self._catalog.ranges if snapshot in each.snapshots)
        return around.begin.entry, around.end.entry

    @property
    def first_entry(self) -> int:
        return self._catalog.ranges[0].begin.entry + 1

    @property
    def last(self) -> int:
        return self._catalog.ranges[-1].end.entry

    def entries(self, first: int = 0, last: int = UNLIMITED) -> Iterator[Entry]:
        """Yield the entries from `first` to `last`, inclusive, and warn of each gap between them."""
        reached = UNLIMITED
        for each in self._catalog.ranges:
            if reached < last and first <= each.begin.entry:
                warn(f"the archive does not have the entries from {reached + 1} to {each.begin.entry}")
            reached = each.end.entry
            yield from self._archive.entries(
                self._catalog, max(first - 1, each.begin.entry), min(last, reached)
            )

    def last_index_until(self, time_ms: int) -> int:
        """Return the last entry at or before `time_ms`. The names of the segments show which one has it."""
        index = self.first_entry - 1
        for each in self._catalog.ranges:
            if each.begin.time_ms > time_ms:
                break
            points = [each.begin, *(segment.end for segment in each.segments)]
            index = max(point.entry for point in points if point.time_ms <= time_ms)
            for entry in self._archive.entries(self._catalog, index, each.end.entry):
                if stamp_of(entry) > time_ms:
                    break
                index = entry.index
        return index

    def chosen_index(self, at: int | None, *, certain: bool) -> int:
        return self._catalog.plan()[1] if at is None else super().chosen_index(at, certain=certain)

    def index_at(self, at: int) -> int:
        _, last = self._catalog.plan(*limit_at(at))  # this refuses a point that the archive does not have
        return self.last_index_until(at) if isinstance(at, arguments.UnixMs) else last

    def state(self, index: int | None = None, progress: Report = silent) -> StateMachine:
        limit = Limit(entry=self.last if index is None else index)
        return replay(sections_of_archive(self._archive, self._catalog, limit)[-1], progress)[0]

    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        snapshot, _ = self._catalog.plan(index)
        machine = StateMachine()
        backup_file.load(self._archive.backup(snapshot), machine.keyspace, progress, key)
        machine.applied = snapshot.point.entry
        try:
            for entry in self.entries(machine.applied + 1, index):
                apply_to_key(machine, entry, key)
                progress(f"replaying the log: entry {entry.index:,}", None)
        except NeedsAllKeys:
            machine.keyspace.close()
            return self.state(index, progress)
        return machine

    def describe(self, machine: StateMachine) -> dict[str, dict[str, Any]]:
        ranges = "; ".join(f"{each.begin} to {each.end}" for each in self._catalog.ranges)
        facts = {"history": self.identity["cluster"], "states available": ranges, "bytes": self._catalog.size}
        return {"archive": facts}
