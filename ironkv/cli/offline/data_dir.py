"""Access to the data directory of a stopped node, on which all offline tools build.

The directory holds snapshots, and the *journal*, which is the node's copy of the Raft log. `OfflineNode`
locks the directory, so that no node can start while a tool is working. It opens the files read-only, unless
the tool asks for a writable journal.

A stopped node does not know exactly which of its entries are committed. The journal stores a commit index,
but the node updates that index only every few writes, and when writes pause. For example, after a crash the
journal may hold entries 1 to 10 and the commit index 8. Entries 9 and 10 are then *unconfirmed*: their
clients may have received OK, or the next leader may discard them. Here, `committed` is 8 and `last` is 10.
"""

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from itertools import groupby, islice
from pathlib import Path
from typing import Any

from ironkv import exit_status
from ironkv.cli.failure import Refused
from ironkv.cli.files import disk_usage, must_exist
from ironkv.cli.offline.data_source import DataSource, silent
from ironkv.cli.offline.log_listing import lines_of
from ironkv.cli.offline.one_key import NeedsAllKeys, apply_to_key
from ironkv.cli.output import Report, note, utc_time, warn
from ironkv.errors import FatalError, OtherVersion, check_format
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.advice import after_damage
from ironkv.storage.directory import (
    FORMAT,
    REFETCH_FILE,
    first_of,
    locked,
    refuse_if_moved,
    release,
)
from ironkv.storage.integrity_check import check_files
from ironkv.storage.journal import WAL_FILE, Journal
from ironkv.storage.origins import Ancestry, read_origins, shown_id
from ironkv.storage.snapshots.journal_check import find_mismatch
from ironkv.storage.snapshots.store import Damaged, Manifest, SnapshotStore
from ironkv.system.cgroups import replay_cache_bytes
from ironkv.system.file_status import exists, is_file


class CannotApply(FatalError):
    """The entry at `index` is intact on disk, but the state machine fails when it applies the entry."""

    def __init__(self, index: int, reason: Exception) -> None:
        super().__init__(f"entry {index} cannot be applied: {str(reason) or repr(reason)}")
        self.index = index


class OfflineNode(DataSource):
    """The journal, the snapshots and the identity of a stopped node. Use it as a context manager.

    The constructor raises Refused if the path is not a data directory or is in use, and FatalError if the
    directory is damaged. A journal that has lost its latest writes counts as damaged, unless `accept_loss` is
    set. In that case the directory is opened anyway, and `loss` describes the problem.
    """

    path: Path
    has_log = True

    def __init__(self, path: Path, *, writable: bool = False, accept_loss: bool = False) -> None:
        self.path = path
        if not is_file(must_exist(path) / "identity"):
            refuse_if_moved(path)
            why = f"{path} is not the data directory of an IronKV node: it has no identity file"
            if exists(path / "journal") or exists(path / "snapshots"):
                raise FatalError(why)
            if inner := sorted([*path.glob("*/identity"), *path.glob("data/*/identity")]):
                why += f". Try {' or '.join(str(each.parent) for each in inner[:3])}"
            raise Refused(why, exit_status.NO_INPUT)
        self.identity = _identity(path / "identity")
        self.first = first_of(self.identity)
        """Members of the cluster when the directory was created."""
        with ExitStack() as opened:
            opened.callback(release, _taken(path))
            self.journal = self._open_journal(opened, writable=writable)
            opened.callback(self.journal.close)
            self.snapshots = self._open_snapshots(opened)
            if self.snapshots is not None:
                opened.callback(self.snapshots.close)
            self.loss = self._find_loss()
            """Reason why acknowledged writes may be missing from the directory, or None."""
            self._opened = opened.pop_all()
        if self.loss is not None and not accept_loss:
            self.close()
            raise FatalError(f"{self.loss}. Acknowledged writes may be missing. {after_damage(path)}")

    def close(self) -> None:
        self._opened.close()

    def _open_journal(self, opened: ExitStack, *, writable: bool) -> Journal:
        """Open the journal. A subclass can register temporary files for cleanup in `opened`."""
        check_files(self.path, ["journal"])
        return Journal(self.path / "journal", readonly=not writable, accept_loss=True)

    def _open_snapshots(self, opened: ExitStack) -> SnapshotStore | None:
        if not exists(self.path / "snapshots" / "data.mdb"):
            return None
        check_files(self.path, ["snapshots"])
        return SnapshotStore(self.path / "snapshots", readonly=True)

    def _find_loss(self) -> str | None:
        """Return the evidence that the journal has lost writes, or None if there is none."""
        mismatch = find_mismatch(self.journal, self.snapshots) if self.snapshots is not None else None
        return self.journal.loss or mismatch  # a mismatch may be just the result of that loss

    def ancestry(self) -> Ancestry:
        """Return the earlier clusters from which this directory's data comes (`storage.origins`).

        The result also has a field for the id of the present cluster. That field is filled only for a
        standalone server, whose id comes from its identity file. For a member of a cluster it is empty,
        because the id is part of the replicated state. Use `cluster_id` to get it.
        """
        incarnation = self.identity.get("birth")
        if type(incarnation) is not int:
            return Ancestry()
        cluster_id = "" if self.first.voters else shown_id(incarnation)
        return Ancestry(cluster_id, read_origins(self.path, incarnation))

    def cluster_id(self, index: int) -> int:
        """Return the Raft cluster id, or 0 if there is none.

        If no snapshot has the id, this replays the committed entries up to `index` to find it.
        """
        for manifest in self.manifests:
            if manifest.membership[1].cluster_id:
                return manifest.membership[1].cluster_id
        return self.state(max(self.reach[0], min(index, self.committed))).membership[1].cluster_id

    @property
    def manifests(self) -> list[Manifest]:
        return self.snapshots.manifests if self.snapshots is not None else []

    @property
    def first_entry(self) -> int:
        return self.journal.first_index

    @property
    def committed(self) -> int:
        """Index of the last entry known to be committed. A restart applies up to here without a leader."""
        newest = self.manifests[-1].index if self.manifests else 0
        return max(newest, min(self.journal.commit, self.journal.last_index))

    @property
    def last(self) -> int:
        """Index of the last entry that a restart would keep, committed or not."""
        if self.manifests:
            newest = self.manifests[-1]
            is_in_journal = self._joins(newest) and newest.index <= self.journal.last_index
            # If the terms differ, the node crashed after it had received this snapshot from a leader, and
            # before it had emptied its journal. The entries in the journal are obsolete then.
            if is_in_journal and self.journal.term(newest.index) != newest.term:
                return newest.index
        return max(self.committed, self.journal.last_index)

    @property
    def last_term(self) -> int:
        """Term of the last entry. A log with a higher last term is newer, even if shorter (Raft §5.4.1)."""
        if self.manifests and self.manifests[-1].index == self.last:
            return self.manifests[-1].term
        return self.journal.term(self.last)

    @property
    def reach(self) -> tuple[int, int]:
        joined = [manifest.index for manifest in self.manifests if self._joins(manifest)]
        if not joined or self.journal.first_index == 1:  # replay can begin with an empty state
            return self.journal.first_index - 1, self.last
        return min(joined), self.last

    @property
    def is_recovering(self) -> bool:
        """Whether the node started with an empty directory, and has not caught up with the leader yet."""
        return self.journal.hard is not None and self.journal.hard.recovering

    def must_be_complete(self) -> None:
        """Raise Refused if the node is recovering, because acknowledged writes may then be missing."""
        if self.is_recovering:
            raise Refused(
                f"{self.path} is recovering: the node started without data and has not caught up yet. Use "
                "the directory of another node. If there is none, see "
                "docs/repair.md#the-only-copy-is-damaged"
            )

    def has_unconfirmed_writes(self, last: int) -> bool:
        """Return whether an unconfirmed entry up to `last` has a command of a client.

        Entries without such commands do not count, because they are often unconfirmed even after a clean
        stop. For example, if all nodes stop together, the leader hands over to another node, which logs an
        empty entry (NOOP) and exits before that entry is committed.
        """
        try:
            entries = self.entries(self.committed + 1, last)
            return any(line.write for entry in entries for line in lines_of(entry)[1])
        except FatalError:  # an unreadable entry may hold anything
            return True

    def warn_of_doubts(self, shown: StateMachine) -> None:
        # A single server commits its whole log when it starts, so none of its entries is in doubt.
        if (self.first.voters or shown.membership[1].voters) and self.has_unconfirmed_writes(shown.applied):
            unconfirmed = shown.applied - self.committed
            entries = "entry is" if unconfirmed == 1 else f"{unconfirmed:,} entries are"
            note(
                f"the last {entries} unconfirmed (not known to be committed), which is normal if the node "
                "stopped while clients were writing. A write whose client got OK will take effect, but the "
                "cluster may discard the others. Use --certain to leave out unconfirmed entries"
            )
        if self.is_recovering:
            warn(
                f"{self.path} is recovering: the node started without data, and may still be missing "
                "entries that the other nodes have"
            )
        if exists(self.path / REFETCH_FILE):
            warn(
                f"the data in {self.path} may be wrong: it did not match the data of the other nodes. Use "
                "the directory of another node if you can"
            )

    def describe(self, machine: StateMachine) -> dict[str, dict[str, Any]]:
        journal = self.journal
        view = journal.view()
        return {
            "node": {
                "node": self.identity.get("node"),
                "cluster": self.identity.get("cluster"),
                "members": _members(machine.membership[1]),
                "term": journal.term_at_open,
                "voted for": journal.voted_for or "none",
                "recovering": "yes: it does not vote yet" if self.is_recovering else "no",
            },
            "journal": {
                "first entry": journal.first_index,
                "last entry": self.last,
                "last term": self.last_term,
                "committed up to": self.committed,
                "states available": f"{self.reach[0]} to {self.reach[1]}",
                "can undo": self._describe_undo(),
                "bytes": int(view["bytes_used"]),
                "bytes free": int(view["bytes_free"]),
                "bytes of the write-ahead log": disk_usage(journal.path / WAL_FILE),
                "bytes of snapshots": self.snapshots.view()["bytes_used"] if self.snapshots else 0,
                "bytes free in snapshots": self.snapshots.view()["bytes_free"] if self.snapshots else 0,
                "bytes of the whole directory": disk_usage(self.path),
            },
        }

    def _describe_undo(self) -> str:
        """Return how far back `--without` reaches, such as `entry 4001 and later, since 2026-…`."""
        first = self.reach[0] + 1
        with suppress(FatalError):  # with --accept-loss, the entry may be damaged
            times = (lines_of(entry)[0] for entry in self.entries(first))
            if since_ms := next(filter(None, times), 0):
                return f"entry {first} and later, since {utc_time(since_ms)}"
        return "nothing"

    def must_be_owner(self) -> None:
        """Raise Refused if the tool runs as root, but the directory belongs to another user.

        New files would belong to root and be readable only by root, so the node could not start afterwards.
        Users other than root need no check, because the permissions of the existing files already stop them.
        """
        owner = (self.path / "identity").stat().st_uid
        if os.geteuid() == 0 and owner != 0:
            raise Refused(
                f"{self.path} belongs to the user with id {owner}, and the node could not open files that "
                f"root creates: run this command with `sudo -u '#{owner}'`",
                exit_status.NO_PERMISSION,
            )

    def _joins(self, manifest: Manifest) -> bool:
        """Return whether no entry is missing between this snapshot and the start of the journal."""
        return self.journal.first_index <= manifest.index + 1

    def entries(self, first: int = 0, last: int = 1 << 62) -> Iterator[Entry]:
        """Yield the entries from `first` to `last`, inclusive. Raises DamagedEntry for a wrong checksum."""
        last = min(last, self.last)
        # Stop without reading the entry after `last`, which may be damaged.
        count = max(last + 1 - max(first, self.journal.first_index), 0)
        yield from islice(self.journal.replay(first), count)

    def state(self, index: int | None = None, progress: Report = silent) -> StateMachine:
        """Return a state machine that has applied all entries up to `index`, by default up to `committed`.

        This loads the newest suitable snapshot, and replays the journal from there. Raises CannotApply if an
        entry fails, and FatalError if the files are damaged or `index` is out of reach.
        """
        index = self.committed if index is None else index
        return self._replay(self._load(self._snapshot_before(index), progress), index, progress)

    def states(self, indexes: Iterable[int], progress: Report = silent) -> Iterator[StateMachine]:
        """Yield the state as of each of these entries, in ascending order. Raises FatalError.

        To avoid loading a snapshot twice, the same state machine is advanced from one index to the next. So
        the caller must finish with each state before it asks for the next one.
        """
        for begin, following in groupby(sorted(indexes), self._snapshot_before):
            machine = self._load(begin, progress)
            with closing(machine.keyspace):
                for index in following:
                    yield self._replay(machine, index, progress)

    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        """Return the state as of entry `index`, in which only the keys named `key` are sure to be present.

        There can be one such key in each database. This is much faster than loading all keys with `state`,
        unless a logged command such as RENAME makes the key depend on other keys (see `one_key`).
        """
        machine = self._load(self._snapshot_before(index), progress, key)
        try:
            return self._replay(machine, index, progress, key)
        except NeedsAllKeys:
            machine.keyspace.close()
        return self.state(index, progress)

    def _machine_at(self, begin: Manifest | None) -> StateMachine:
        """Return a state machine without keys, positioned at the snapshot `begin`, or before entry 1."""
        machine = StateMachine()
        machine.keyspace.unpacked_budget = replay_cache_bytes()
        machine.membership = 0, self.first
        if begin is not None:
            machine.applied = begin.index
            if begin.membership[0]:
                machine.membership = begin.membership
        return machine

    def _load(self, begin: Manifest | None, progress: Report, key: bytes | None = None) -> StateMachine:
        """Return a state machine with the data of the snapshot `begin`: all keys, or only `key`."""
        machine = self._machine_at(begin)
        if begin is not None:
            assert self.snapshots is not None
            if key is None:
                steps = self.snapshots.load(begin, machine.keyspace)
            else:
                steps = self.snapshots.load_key(begin, machine.keyspace, key)
            try:
                for done in steps:
                    progress("loading the snapshot", done)
            except Damaged as damage:
                machine.keyspace.close()
                raise Damaged(f"{damage}. {after_damage(self.path)}") from damage
        return machine

    def _replay(
        self, machine: StateMachine, index: int, progress: Report, key: bytes | None = None
    ) -> StateMachine:
        """Apply the entries up to `index`, to all keys or only to `key`, and return the machine."""
        first = machine.applied + 1
        for entry in self.entries(first, index):
            try:
                if key is None:
                    machine.apply(entry)
                else:
                    apply_to_key(machine, entry, key)
            except OtherVersion:
                raise
            except (FatalError, MemoryError) as error:
                machine.keyspace.close()
                raise CannotApply(entry.index, error) from error
            progress("replaying the journal", (entry.index + 1 - first) / max(index + 1 - first, 1))
        if machine.applied != index:
            raise FatalError(
                f"entry {index} does not exist: the last entry in {self.path} is {machine.applied}"
            )
        return machine

    def _snapshot_before(self, index: int) -> Manifest | None:
        """Return the newest snapshot from which entry `index` can be reached; None to replay from entry 1."""
        found = [
            each
            for each in self.manifests
            if each.index == index or (each.index < index and self._joins(each))
        ]
        if found:
            return found[-1]
        if self.journal.first_index > 1:
            first, last = self.reach
            raise FatalError(
                f"entry {index} is out of reach: {self.path} can only rebuild the data as of entries "
                f"{first} to {last}"
            )
        return None


def _members(configuration: Configuration) -> str:
    """Return the members as text, such as `node1, node2, node3 (learner)`."""
    leaving = configuration.outgoing - configuration.voters
    kinds = dict.fromkeys(configuration.learners, "learner") | dict.fromkeys(
        configuration.standbys, "standby"
    )
    shown = [*sorted(configuration.voters), *(f"{each} ({kinds[each]})" for each in sorted(kinds))]
    return ", ".join([*shown, *(f"{each} (leaving)" for each in sorted(leaving))]) or "alone"


def _identity(file: Path) -> dict[str, Any]:
    """Read and check an identity file. Raises FatalError."""
    try:
        found = json.loads(file.read_bytes())
    except PermissionError:
        raise
    except (OSError, ValueError) as error:
        raise FatalError(f"{file} cannot be read: {error}") from error
    if not isinstance(found, dict) or "node" not in found:
        raise FatalError(f"{file} is not an identity file of an IronKV node")
    check_format(file, found.get("format"), FORMAT)
    return found


def _taken(path: Path) -> list[int]:
    """Lock a data directory, and return the file descriptors that hold the lock."""
    try:
        return locked(path, make=False)
    except BlockingIOError as error:
        raise Refused(f"{path} is in use: stop the node first", exit_status.UNAVAILABLE) from error
    except PermissionError:
        raise
    except OSError as error:
        raise FatalError(f"{path}: {error.strerror}") from error
