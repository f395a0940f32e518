"""State refetch: replaces this node's data after a comparison has shown that it differs from other replicas.

The node's Raft log is still correct, so the node keeps storing entries, acknowledging them and voting. Only
the data that it has computed from the log is wrong. The node fetches a snapshot that the leader took after
the difference was found, and applies its own later log entries to that snapshot. Once this copy has caught
up, it replaces the wrong data. Until then, clients get LOADING.

A marker file in the data directory makes the refetch survive a restart. It is removed once the leader's
snapshot is on this node's disk, and has been loaded.
"""

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final, Protocol

from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.directory import REFETCH_FILE, replacing
from ironkv.storage.flush import sync_directory
from ironkv.storage.journal import Journal
from ironkv.storage.snapshots.store import Manifest, SnapshotStore

log = logging.getLogger(__name__)

SLICE_MS: Final = 5.0
PAUSE_MS: Final = 10.0
"""Time in ms until this node checks again for entries that are not on its disk yet."""
READ_BYTES: Final = 256 << 10


def _difference_in(file: Path) -> int:
    """Return the entry index in the marker file: 0 if there is no file, and 1 if the file is corrupt."""
    try:
        return max(int(file.read_bytes()), 1)
    except FileNotFoundError:
        return 0
    except ValueError:
        return 1


class RefetchEnv(Protocol):
    """The services of the node that `StateRefetch` uses."""

    def monotonic_ms(self) -> float: ...

    def run_later(self, ms: float, work: Callable[[], None]) -> None: ...

    def durable_index(self) -> int:
        """Return the highest journal entry on disk."""

    def may_replace_state(self) -> bool: ...


class StateRefetch:
    """Refetch of this node's state."""

    def __init__(
        self,
        env: RefetchEnv,
        machine: StateMachine,
        directory: Path,
        journal: Journal,
        snapshots: SnapshotStore,
    ) -> None:
        self._env = env
        self._journal = journal
        self._snapshots = snapshots
        self._machine = machine
        self._file = directory / REFETCH_FILE
        self._difference = _difference_in(self._file)
        """Index of the entry at which the state differed; 0 once a later snapshot is on this disk."""
        self._copy: StateMachine | None = None
        """State from the leader's snapshot, while the log is applied to it."""
        self.active = self._difference > 0
        """Whether a refetch is in progress."""
        machine.set_suspect(self._difference)

    @property
    def wanted(self) -> int:
        """Minimum index of the snapshot to fetch from the leader, or 0 if none is needed.

        The snapshot must be at or after the entry at which the data differed. It must also be newer than this
        node's own snapshots, which contain the wrong data.
        """
        if not self._difference:
            return 0
        newest = self._snapshots.newest
        return max(self._difference, newest.index + 1 if newest else 0)

    def begin(self, index: int) -> None:
        """Stop using the state, which differed at entry `index`."""
        with replacing(self._file) as file:
            file.write(b"%d\n" % index)
        self._difference = index
        self._copy = None
        self.active = True
        self._machine.set_suspect(index)

    def end(self) -> None:
        """Use the state again."""
        self._forget_difference()
        self._copy = None
        self.active = False
        self._machine.set_suspect(0)

    def end_if_fetched(self, loaded: Manifest) -> None:
        """End the refetch at startup, if the node had already stored the leader's snapshot before it crashed.

        The usual cause of that crash is that the snapshot did not fit into memory next to the wrong data.
        Fetching another snapshot would crash the node in the same way, after every restart.
        """
        is_known = self._difference > 1  # a corrupt marker file does not tell when the data differed
        if is_known and loaded.index >= self._difference and loaded.index in self._snapshots.received:
            self.end()

    def _forget_difference(self) -> None:
        self._difference = 0
        self._file.unlink(missing_ok=True)
        sync_directory(self._file.parent)

    def received(self, manifest: Manifest, keyspace: Keyspace) -> None:
        """Apply the log to a snapshot of the leader that is on this disk."""
        self._forget_difference()
        copy = self._copy = StateMachine()
        copy.keyspace.close()
        copy.keyspace = keyspace
        copy.applied = manifest.index
        self._replay(copy)

    def _replay(self, copy: StateMachine) -> None:
        if copy is not self._copy:
            copy.keyspace.close()
            return
        env = self._env
        machine = self._machine
        until = env.monotonic_ms() + SLICE_MS
        while copy.applied < (last := min(machine.applied, env.durable_index())):
            for entry in self._journal.entries(copy.applied + 1, last, READ_BYTES):
                copy.apply(entry)
            if env.monotonic_ms() >= until:
                env.run_later(0.0, lambda: self._replay(copy))
                return
        if copy.applied != machine.applied or not env.may_replace_state():
            env.run_later(PAUSE_MS, lambda: self._replay(copy))
            return
        machine.keyspace.adopt(copy.keyspace, Cause.REFETCH)
        self._copy = None
        self.active = False
        machine.set_suspect(copy.suspect_index)
        log.warning("replaced this node's data with a copy from the leader, up to entry %d", machine.applied)
