"""The interface through which the offline tools read a data directory, a backup file or an archive.

A data directory has snapshots and a log (`data_dir`), and so has an archive. A backup is one snapshot without
a log. The code that reads backups and archives is in IronKV's optional archive module, which registers it in
`Module.backup_openers`.
"""

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from ironkv.cli.arguments import UnixMs, WithinEntry
from ironkv.cli.failure import Refused
from ironkv.cli.output import Report, note, utc_time
from ironkv.errors import DamagedEntry, OtherVersion
from ironkv.hooks.registry import provided
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.advice import UPGRADE_GUIDE
from ironkv.storage.snapshots.store import Manifest
from ironkv.system.units import as_unix_seconds

_NEVER_MS: Final = 1 << 62
"""Time of an entry that does not exist."""
_LOOK_BACK: Final = 16
"""Number of entries among which a message looks for one that has a time."""


def _shown(point: int) -> str:
    return utc_time(point) if isinstance(point, UnixMs) else str(point)


def note_understood(option: str, given: int, entry: object, written_ms: int) -> None:
    """Print what an option such as `--at` stands for. A time without a zone may not be the intended one."""
    asked = f"{option} {utc_time(given)}" if isinstance(given, UnixMs) else option
    meaning = ": the data is that of" if option == "--at" else " is"
    written = f", written at {utc_time(written_ms)}" if written_ms else ""
    note(f"{asked}{meaning} entry {entry}{written}")


def silent(doing: str, done: float | None) -> None:
    """Ignore a progress report. This is the default `Report`."""


class FailedWrite(OtherVersion):
    """A write has failed in a replay, so the rebuilt data may lack a write that was acknowledged."""


def must_have_all_writes(machine: StateMachine, otherwise: str = "") -> None:
    """Raise FailedWrite if a write has failed while `machine` was rebuilt.

    A snapshot or a file of that state would hide the failure for good. `otherwise` says how the operator
    continues without the write.
    """
    if index := machine.suspect_index:
        fallback = f". If every version fails on it, {otherwise}" if otherwise else ""
        raise FailedWrite(
            f"a write in entry {index} fails with this version of IronKV. Another version may have applied "
            f"and acknowledged it, so use that version ({UPGRADE_GUIDE}){fallback}"
        )


class DataSource(ABC):
    """Stored data from which a state can be rebuilt. Use it as a context manager.

    The methods that read raise FatalError if the data is damaged.
    """

    path: Path | str
    """Name of the directory or the file, or URL of the archive."""
    has_log = False
    identity: dict[str, Any]
    """The name of the `cluster` and, for a data directory, the id of the `node`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @abstractmethod
    def close(self) -> None: ...

    @property
    @abstractmethod
    def manifests(self) -> list[Manifest]:
        """Manifests of all complete snapshots, oldest first."""

    @property
    @abstractmethod
    def reach(self) -> tuple[int, int]:
        """Lowest and highest entry index as of which the state can be rebuilt."""

    @abstractmethod
    def state(self, index: int | None = None, progress: Report = silent) -> StateMachine:
        """Return a state machine that has applied all entries up to `index`, by default up to `committed`."""

    @abstractmethod
    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        """Return the state as of entry `index`, in which only the keys named `key` are sure to be present."""

    @abstractmethod
    def describe(self, machine: StateMachine) -> dict[str, dict[str, Any]]:
        """Return the sections about the files for the overview of `ironkv dump`, by their titles."""

    # -- A source with a log overrides the following defaults, which describe a single snapshot.

    @property
    def first_entry(self) -> int:
        """Index of the first entry in the log. It is above `last` if the log is empty."""
        return self.last + 1

    @property
    def committed(self) -> int:
        """Index of the last entry known to be committed."""
        return self.last

    @property
    def last(self) -> int:
        """Index of the last entry, committed or not."""
        return self.manifests[-1].index

    @property
    def last_listed(self) -> int:
        """Index of the last entry that `ironkv dump --log` can show."""
        return self.last

    def entries(self, first: int = 0, last: int = 1 << 62) -> Iterator[Entry]:
        """Yield the entries from `first` to `last`, inclusive."""
        return iter(())

    def states(self, indexes: Iterable[int], progress: Report = silent) -> Iterator[StateMachine]:
        """Yield the state as of each of these entries, in ascending order."""
        return (self.state(index, progress) for index in sorted(indexes))

    def must_be_complete(self) -> None:
        """Raise Refused if acknowledged writes up to `last` may be missing."""
        return

    def warn_of_doubts(self, shown: StateMachine) -> None:
        """Print to stderr each reason why the cluster's real data may differ from the state `shown`."""
        return

    # -- choosing an entry

    def last_index_until(self, time_ms: int) -> int:
        """Return the index of the last entry written at or before `time_ms`, or else `first_entry - 1`."""
        indexes = range(self.first_entry, self.last + 1)
        return self.first_entry - 1 + bisect_right(indexes, time_ms, key=self._time_from)

    def _time_from(self, index: int) -> int:
        """Return the time in ms of the log entry `index`, or of the next entry that has a time.

        Some entries have no time, such as the empty entry (NOOP) of a new leader.
        """
        batches = (entry for entry in self.entries(index) if entry.kind is BATCH)
        return next((entry_codec.decode(entry.data)[0] for entry in batches), _NEVER_MS)

    def chosen_index(self, at: int | None, *, certain: bool) -> int:
        """Return the index of the last log entry to apply.

        `at` is the option `--at`: a log index, or a time as a `UnixMs`. Raises Refused if the state at that
        point cannot be rebuilt. If `at` is None, the result is the last entry of the log, or with `certain`
        the last entry that is known to be committed.
        """
        if at is None:
            return self.committed if certain else self.last
        index = self.index_at(at)
        place = f"{index}:{at.position}" if isinstance(at, WithinEntry) else index
        note_understood("--at", at, place, self._time_until(index))
        return index

    def index_at(self, at: int) -> int:
        """Return the last entry to apply for the option `--at`. Raises Refused."""
        index = self._index_at_time(at) if isinstance(at, UnixMs) else at
        first, last = self.reach
        if not first <= index <= last and all(each.index != index for each in self.manifests):
            advice = as_unix_seconds(at)
            raise Refused(
                f"--at {_shown(at)} is out of reach: {self.path} can only rebuild the data as of "
                f"{self._range(first, last)}{f'. {advice}' if advice else ''}"
            )
        return index

    def chosen_range(self, start: int, end: int | None) -> tuple[int, int]:
        """Return the first and the last entry for the options `--from` and `--to`. Raises Refused.

        Each option is a log index or a `UnixMs`. Without the options, `start` is 0 and `end` is None.
        """
        first = self.last_index_until(start - 1) + 1 if isinstance(start, UnixMs) else start
        last = self.last_index_until(end) if isinstance(end, UnixMs) else end
        last = self.last_listed if last is None else last
        wrong = None
        if start and first > self.last_listed:
            wrong = "--from", start
        elif end is not None and last > self.last_listed and as_unix_seconds(end):
            wrong = "--to", end
        if wrong:
            advice = as_unix_seconds(wrong[1])
            raise Refused(
                f"{wrong[0]} {_shown(wrong[1])} is after the end of the log: {self.path} has "
                f"{self._range(self.first_entry, self.last_listed)}{f'. {advice}' if advice else ''}"
            )
        # The listing shows the time of each entry, so only a time needs an explanation.
        if isinstance(start, UnixMs):
            note_understood("--from", start, first, self._time_until(first))
        if isinstance(end, UnixMs) and last < self.first_entry:
            listed = self._range(self.first_entry, self.last_listed)
            note(f"--to {utc_time(end)} is before the first entry: {self.path} has {listed}")
        elif isinstance(end, UnixMs):
            note_understood("--to", end, last, self._time_until(last))
        return first, last

    def _range(self, first: int, last: int) -> str:
        """Return a text such as `entries 3 to 9 (TIME to TIME)`."""
        if first > last:
            return "no entries"
        indexes = [*dict.fromkeys((first, last))]
        times = [self._time_until(each) for each in indexes]
        with suppress(DamagedEntry):
            times[0] = times[0] or self._time_from(first)
        text = f"entries {first} to {last}" if first < last else f"entry {last}"
        if not all(0 < each < _NEVER_MS for each in times):
            return text
        return f"{text} ({' to '.join(map(utc_time, times))})"

    def _time_until(self, index: int) -> int:
        """Return the time in ms of the entry `index` or of the last one before it that has a time, else 0."""
        if index > self.last:
            return 0
        with suppress(DamagedEntry):
            for each in range(index, max(self.first_entry - 1, index - _LOOK_BACK), -1):
                for entry in self.entries(each, each):
                    if entry.kind is BATCH:
                        return entry_codec.decode(entry.data)[0]
        return next((each.stamp_ms for each in self.manifests if each.index == index), 0)

    def _index_at_time(self, time_ms: int) -> int:
        """Return the entry whose state was current at a time, or -1 if it is unknown. Raises Refused."""
        index = self.last_index_until(time_ms)
        if index >= self.first_entry:
            written_ms = self._time_from(index)
        elif index == 0:  # before the first write
            return -1
        else:
            written_ms = next((each.stamp_ms for each in self.manifests if each.index == index), _NEVER_MS)
        # As in `ironkv restore`: an idle cluster cannot be told from a node that has missed later writes.
        if written_ms < time_ms and self._time_from(index + 1) == _NEVER_MS:
            raise Refused(
                f"--at {utc_time(time_ms)} is after the last write in {self.path}, at "
                f"{utc_time(written_ms)}: omit --at to get the newest data, or choose among "
                f"{self._range(*self.reach)}"
            )
        return index if written_ms <= time_ms else -1


type BackupOpener = Callable[[Path | str, Sequence[Path], int | None, Sequence[str]], DataSource | None]
"""A function with the arguments and the result of `open_backup`."""


def open_backup(
    location: Path | str, key_files: Sequence[Path], at: int | None = None, history: Sequence[str] = ()
) -> DataSource | None:
    """Open a backup file, or the URL of an archive. Return None for what may be a data directory.

    `key_files` have the private keys for encrypted data. The options --at and --history choose among the
    histories of an archive. Raises Refused, WrongUsage, FatalError and OSError.
    """
    openers: list[BackupOpener] = provided(lambda module: module.backup_openers)
    return next(filter(None, (opener(location, key_files, at, history) for opener in openers)), None)
