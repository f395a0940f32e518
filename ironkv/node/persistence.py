"""Persistence: the data directory, the journal and the snapshots of a node.

At the start, the node loads the newest snapshot, checks that the journal fits it, and replays the journal's
entries after it. Later it takes snapshots when they are due, and trims the journal entries that they cover.

Invariants between two calls
    D1  the journal begins at or before the entry after the newest snapshot, so no entry is missing in between
    D2  only entries that the newest snapshot covers are trimmed
    D3  a crash may come after an installed snapshot is current and before the journal is emptied; the next
        start then empties the journal, whose entries are older than the snapshot or were never committed
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from ironkv import __version__
from ironkv.commands.reply_future import ReplyFuture
from ironkv.errors import CommandError, Fault, NoRoom
from ironkv.keyspace.keyspace import Keyspace
from ironkv.node.state_refetch import StateRefetch
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry, EntryKind
from ironkv.replication.state_machine import StateMachine
from ironkv.resp.replies import OK, Reply
from ironkv.snapshots import slot_codec, transfer
from ironkv.snapshots.journal_check import find_mismatch
from ironkv.snapshots.policy import SnapshotPolicy
from ironkv.snapshots.store import Damaged, Manifest, SnapshotStore, lost_for_good
from ironkv.snapshots.transfer import SnapshotReceiver, SnapshotSender
from ironkv.snapshots.writer import SnapshotWriter
from ironkv.storage.codec import checksum_of
from ironkv.storage.directory import DataDirectory
from ironkv.storage.disk_space import LARGE, DiskSpace
from ironkv.storage.io_thread import Done, IoThread
from ironkv.storage.journal import AFTER_A_LOSS, Journal
from ironkv.storage.journal_writer import JournalWriter

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.node.replica_comparison import ReplicaComparison
    from ironkv.node.scheduler import Scheduler
    from ironkv.peers.links import Links
    from ironkv.replication.driver import Driver

log = logging.getLogger(__name__)

KEY_BYTES: Final = 40
"""Bytes of the journal that take as long to replay as one key of a snapshot takes to load."""
BUSY_COMMANDS: Final = 20
"""Commands between two slices of a snapshot above which the event loop counts as busy."""
BUSY_MS: Final = 200.0
"""Time in ms for which it then counts as busy, because large pipelines may arrive far apart."""
WANT_EVERY_MS: Final = 1_000.0
"""Interval in ms at which a member repeats its request for a snapshot."""
WANT_MS: Final = 5_000.0
"""Time in ms after which such a request expires."""
ROOM_EVERY_MS: Final = 1_000.0
"""Interval in ms at which an idle node checks the space on its disk."""
RECEIVING: Final = "ERR a snapshot is being received from the leader, so none is taken here"
COMPARING: Final = "ERR the snapshot was aborted, because the replicas must compare their states"
REJOIN: Final = (
    "Nothing was changed. While the other nodes are up and healthy, move this node's data directory away "
    "and start it empty: it fetches everything from them"
)


class PersistenceEnv(Protocol):
    """What persistence needs of its node."""

    @property
    def commands_processed(self) -> int:
        """Number of commands of all clients since the start."""

    @property
    def scheduler(self) -> Scheduler: ...

    @property
    def links(self) -> Links: ...

    @property
    def driver(self) -> Driver:
        """Driver of the Raft core. It exists once the state is recovered."""

    @property
    def comparison(self) -> ReplicaComparison: ...

    def steady_ms(self) -> float: ...

    def wall_ms(self) -> float: ...

    def leader(self) -> str | None:
        """Return the leader as far as this node knows."""

    def may_apply(self) -> bool:
        """Return whether the state may change."""

    def append_tick(self) -> None:
        """Log an entry without commands if this node leads."""

    def install(self, manifest: Manifest, keyspace: Keyspace) -> bool:
        """Continue from this state and its entry. Return False if the log has caught up meanwhile."""


class Persistence:
    """Persistence of one node. Implements `snapshots.writer.WriterEnv`."""

    def __init__(
        self, settings: Settings, machine: StateMachine, host: PersistenceEnv, first: Configuration
    ) -> None:
        """Open the data directory. Raises Fault if it cannot be used.

        `first` has the members with which a new directory begins, until the log names them.
        """
        self._settings = settings
        self._machine = machine
        self._env = host
        cluster = settings.cluster
        path = Path(settings.node.data_dir)
        self.directory = DataDirectory(path, settings.node.id, cluster.name, first)
        self.locked_ms = host.steady_ms()
        """Steady time in ms since which no other process has used the data directory."""
        self._first = first
        self.members: list[tuple[int, Configuration]] = []
        """Configurations in the snapshot and in the log after it, each with its index. Set by `recover`."""
        try:
            # `_reconcile` refuses a loss, before anything is written.
            self.journal = Journal(
                path / "journal", settings.journal.map_size, write_ahead=True, accept_loss=True
            )
            self.snapshots = SnapshotStore(path / "snapshots")
        except BaseException:
            self.directory.close()
            raise
        loss, is_empty = self.journal.loss, self.journal.hard is None
        self._mismatch = None if is_empty else find_mismatch(self.journal, self.snapshots) or loss
        """Reason why the journal has lost writes, or is not the one of the newest snapshot; or None."""
        missing = is_empty and (self.snapshots.newest is not None or loss is not None)
        if missing or (self._mismatch and settings.snapshot.load_index):
            self.directory.renew(settings.node.id, cluster.name)
        self.writer = JournalWriter(self.journal, self._trim_failed)
        self._worker = IoThread("snapshots")
        self._snapshotting = SnapshotWriter(
            self,
            machine,
            self.snapshots,
            self._finished,
            lambda index, digest: host.comparison.hashed(index, digest),
        )
        self._snapshotting.keep = settings.snapshot.retain
        self.compaction = SnapshotPolicy(settings.snapshot, host.steady_ms())
        self._sending = SnapshotSender(self, self.snapshots)
        self._receiving = SnapshotReceiver(self, self.snapshots, self._receives, self._install)
        self.refetching = StateRefetch(self, machine, path)
        self._wants: dict[str, tuple[int, float]] = {}
        """Requests for snapshots by member: the minimum index, and the steady time in ms of the request."""
        self._room = room = DiskSpace(
            path, settings.disk.quota, settings.disk.reserve, settings.journal.map_size
        )
        self.snapshots.room_for = room.for_snapshot
        self._room_due_ms = 0.0
        """Steady time in ms at which an idle node checks the space on its disk again."""
        self._room_index = 0
        """Last durable index at the last check of the space."""
        self._free_bytes = 0
        """Free bytes on the disk after the newest journal write that needed space."""
        self.lacking: str | None = None
        """Reason why the disk is too full for commands that add data, or None."""
        self._spares = True
        """Whether the disk has space to keep the journal entries that followers still lack."""
        self._waiting: list[ReplyFuture] = []
        self._armed = self._again = False
        self._is_awaited = False
        """Whether a member serves nothing until the current check is complete."""
        self._commands = 0
        self._want_at = self._busy_until = self._saved_ms = 0.0
        self._started_ms = self._env.wall_ms()
        self._saved_changes = self._begun_changes = 0
        """Values of `Keyspace.changes` when the newest snapshot began, and when the current one did."""

    # -- starting

    def recover(self) -> Iterator[tuple[str, float]]:
        """Load the state from disk into the state machine. Raises Fault.

        Often yields (name of the task, completed share from 0 to 1), so that the caller may pause.
        """
        journal, machine = self.journal, self._machine
        machine.membership = 0, self.directory.first
        newest = self._chosen()
        loaded = self._snapshot_share(newest)
        if newest is not None:
            for done in self._load(newest):
                yield "loading the snapshot", loaded * done
        self._reconcile(newest)
        self.members = [machine.membership]
        known = min(max(journal.commit, machine.applied), journal.last_index)
        first = machine.applied + 1
        count = journal.last_index + 1 - first
        for entry in journal.replay(first):
            if entry.index <= known:
                began = self._env.steady_ms()
                try:
                    machine.apply(entry)
                except Fault as fault:
                    raise self.cannot_apply(entry, fault) from fault
                self.compaction.advanced(entry.index, len(entry.data), self._env.steady_ms() - began)
            if entry.kind is EntryKind.CONFIG:  # it is in force even if it is not committed
                self.members.append((entry.index, Configuration.decode(entry.data)))
            # Uncommitted entries are read, too: a damaged one must be found before it is sent to other nodes.
            yield "replaying the journal", loaded + (1 - loaded) * (entry.index + 1 - first) / count
        self._check_members()

    def _snapshot_share(self, newest: Manifest | None) -> float:
        """Return the expected share of the snapshot in the time to load the state.

        The rest is for the entries after it. Their size is estimated from the mean size of all entries.
        """
        if newest is None:
            return 0.0
        journal = self.journal
        sizes, stored = journal.view(), journal.last_index + 1 - journal.first_index
        after = max(journal.last_index - newest.index, 0) / max(stored, 1)
        replayed = (sizes["bytes_used"] - sizes["bytes_free"]) * min(after, 1.0)
        loaded = KEY_BYTES * newest.keys + self.snapshots.view()["bytes_used"]
        return float(loaded / max(loaded + replayed, 1))

    def cannot_apply(self, entry: Entry, fault: Fault) -> Fault:
        """Return the fault with advice for the operator about the entry."""
        where = shlex.quote(str(self.directory.path.absolute()))
        return Fault(
            f"entry {entry.index} cannot be applied: {fault}. If an upgrade does not help and the entry "
            "stops every node, skip it on all of them (docs/guides/repair.md): "
            f"ironkv skip {where} --index {entry.index} --term {entry.term} --checksum {checksum_of(entry)}"
        )

    def _check_members(self) -> None:
        """Raise Fault if the log was written by other voters than the settings name.

        A node that ran alone and then joined would bring entries that no majority has seen. Only the log
        changes the members (RAFT ADD).
        """
        ruling, rules = self.members[-1]
        changed = ruling > 1  # entry 1 names the founders, as the settings do
        if self._first.voters == rules.voters or (changed and self._first.voters):
            return
        if self.directory.first.addresses and self._first.voters:
            return  # the node joined a running cluster, so its settings need not name the other members
        held, given = (sorted(each.everybody) for each in (rules, self._first))
        raise Fault(
            f"data directory {self.directory.path} belongs to members {held}, but the settings name {given}. "
            "Members can only change while the cluster runs (RAFT ADD, RAFT REMOVE)"
        )

    def _chosen(self) -> Manifest | None:
        """Return the newest snapshot, or the one that the operator chose.

        In the latter case, delete later ones. Raises Fault if the choice is not possible.
        """
        wanted = self._settings.snapshot.load_index
        if not wanted:
            return self.snapshots.newest
        chosen = next((each for each in self.snapshots.manifests if each.index == wanted), None)
        if chosen is None:
            held = ", ".join(str(each.index) for each in self.snapshots.manifests) or "none"
            raise Fault(f"snapshot.load_index is {wanted}, but the snapshots held are: {held}")
        if self.journal.first_index > chosen.index + 1:
            raise Fault(
                f"snapshot {wanted} cannot be used: the journal begins at {self.journal.first_index}, so "
                "committed entries are missing between them"
            )
        self.snapshots.forget_above(wanted)
        return chosen

    def _load(self, manifest: Manifest) -> Iterator[float]:
        try:
            yield from self.snapshots.load(manifest, self._machine.keyspace)
        except Damaged as damage:
            raise Fault(f"{damage}. {self._repair_hint(manifest)}") from damage
        self._machine.applied = manifest.index
        if manifest.membership[0]:
            self._machine.membership = manifest.membership
        self.compaction.recovered(manifest.index, self.snapshots.view()["bytes_used"])
        self._saved_ms = manifest.taken_ms
        self._saved_changes = self._machine.keyspace.changes

    def _repair_hint(self, damaged: Manifest) -> str:
        """Return advice for the operator about a damaged snapshot."""
        older = [
            each.index
            for each in self.snapshots.manifests
            if each.index < damaged.index and self.journal.first_index <= each.index + 1
        ]
        if older:
            return f"{REJOIN}; or start it with --recover-snapshot {older[-1]}: the journal has the rest"
        return REJOIN

    def _reconcile(self, newest: Manifest | None) -> None:
        """Make the journal fit the snapshot (D1, D3). Raises Fault if entries are missing."""
        journal = self.journal
        index, term = (newest.index, newest.term) if newest is not None else (0, 0)
        if journal.first_index > index + 1:
            raise Fault(
                f"the journal begins at entry {journal.first_index}, but the newest snapshot ends at "
                f"{index}: the entries in between are missing. {REJOIN}"
            )
        done_on_loop = self._settings.snapshot.load_index
        if newest is not None and journal.hard is None and not (self.recovering or done_on_loop):
            raise Fault(
                f"the journal is missing, and no other node has the writes after snapshot {index}. Restore "
                f"the journal, or continue without these writes: --recover-snapshot {index}"
            )
        if newest is None and journal.loss and not self._others:
            raise Fault(
                f"the journal {journal.path} is missing, and this node knows no other that has its writes. "
                "Restore the journal or a backup, or move the data directory away to start empty"
            )
        # The lost entries of a cluster's only voter may have added members, so it must not simply continue.
        may_continue = newest is not None and bool(self._others or not self._settings.cluster.enabled)
        if self._mismatch and not (done_on_loop and may_continue):
            hint = f"; or continue from the newest snapshot: --recover-snapshot {index}"
            raise Fault(f"{self._mismatch}. {AFTER_A_LOSS}{hint if may_continue else ''}")
        forgot = bool(self._mismatch and self._others)
        if newest is not None and (forgot or journal.last_index < index or journal.term(index) != term):
            log.info("the journal ends before snapshot %d or differs from it: emptying the journal", index)
            journal.reset(index, term, recovering=self.recovering or forgot)

    @property
    def recovering(self) -> bool:
        """Whether this node is recovering: it has lost its votes and has not caught up since (`raft.voters`).

        A snapshot does not change that. Without its journal, the node has forgotten its votes, and the
        entries after the snapshot that it has acknowledged. An only voter has no such promises to keep. But a
        node that is empty may have been one of several voters, whatever its settings say.
        """
        hard = self.journal.hard
        if hard is not None:
            return hard.recovering
        is_empty = self.snapshots.newest is None
        return bool(self._others) or (self._settings.cluster.enabled and is_empty)

    @property
    def _others(self) -> frozenset[str]:
        """Other voters."""
        voters = self.directory.first.voters | self._machine.membership[1].voters
        return voters - {self._settings.node.id}

    # -- running

    def run_periodic(self, now: float) -> None:
        """Take, offer and request snapshots, and trim the journal.

        The node calls this a few times a second.
        """
        index = self._env.driver.core.durable_index
        if index != self._room_index or now >= self._room_due_ms or self.lacking is not None:
            self._room_index = index
            self._judge_room()
        # While this node fetches the state itself, its own snapshots are of no use to others.
        needs_snapshot = self._env.driver.core.needs_snapshot() if not self.refetching.active else ()
        self._wants = {peer: want for peer, want in self._wants.items() if now - want[1] <= WANT_MS}
        self._sending.offer((*needs_snapshot, *(peer for peer in self._wants if self._helps([peer]))))
        if not self._helps(self._wants) and self.compaction.entries_since <= 0:
            self._env.append_tick()  # a new snapshot needs an entry after the newest one
        self._want(now)
        self._receiving.run_periodic()
        self._snapshotting.pinned = self._sending.pinned
        nothing_to_send = (bool(needs_snapshot) and self.snapshots.newest is None) or not self._helps(
            self._wants
        )
        due = self.compaction.due(now, short_of_room=self.lacking is not None, wanted=nothing_to_send)
        if due and not (self._snapshotting.checking and (self.lacking is None or self._is_awaited)):
            self.begin()
        matched = self._env.driver.core.lowest_match(now) if self._spares else transfer.LATEST
        goal = self.compaction.trim_to(self._snapshotting.pinned, matched, keep_tail=self.lacking is None)
        self.writer.trim_to(min(goal, self._env.driver.core.durable_index))

    def check_room(self, size: int) -> None:
        """Raise NoRoom if the disk has no space for an entry of `size` bytes."""
        if size >= LARGE:
            journal = self.journal.view()
            free = int(journal["bytes_free"])
            used = int(journal["bytes_used"]) - free
            if lacking := self._room.for_entry(size, journal_used=used, journal_free=free):
                raise NoRoom(f"MISCONF {lacking}. The command was not executed")

    def persisted(self) -> bool:
        """Handle the end of a journal write. If the disk may be nearly full, check its space at once.

        Return whether `lacking` may have changed.
        """
        free = self.writer.free_bytes
        if free == self._free_bytes:
            return False
        self._free_bytes = free
        if free < 2 * self._room.reserve:
            self._judge_room()
        return True

    def _judge_room(self) -> None:
        self._room_due_ms = self._env.steady_ms() + ROOM_EVERY_MS
        journal, snapshots = self.journal.view(), self.snapshots.view()
        free = int(journal["bytes_free"])
        in_use = int(journal["bytes_used"]) - free
        lacking = self._room.shortage(
            used=in_use + snapshots["bytes_used"] - snapshots["bytes_free"],
            journal_used=in_use,
            journal_free=free,
            refusing=self.lacking is not None,
        )
        if (lacking is None) != (self.lacking is None):
            if lacking is None:
                log.info("the disk has space again: accepting all commands")
            else:
                log.error("%s: commands that add data are refused", lacking)
        self.lacking = lacking
        self._spares = self._room.for_followers(in_use)

    @property
    def waiting_members(self) -> frozenset[str]:
        """Members that have requested a newer snapshot than this node has."""
        return frozenset(peer for peer in self._wants if not self._helps([peer]))

    def _helps(self, peers: Iterable[str]) -> bool:
        """Return whether the newest snapshot is recent enough for the members that requested one."""
        index = self.snapshots.newest.index if self.snapshots.newest is not None else 0
        return all(self._wants[peer][0] <= index for peer in peers)

    def begin(self, *, checked: bool = False) -> bool:
        """Begin a snapshot now. Return False if one is in progress or there are no new entries.

        `checked` tells that the other replicas hash the same state.
        """
        assert not self._machine.is_within_entry, "a restart would lose the rest of the entry"
        if self._receiving.active or self._machine.suspect_index:  # a restart must meet the failure again
            return False
        if not self._snapshotting.begin(self._env.driver.applied_term, checked=checked):
            return False
        self.compaction.begun(self._env.steady_ms())
        self._begun_changes = self._machine.keyspace.changes
        log.info("taking a snapshot at entry %d", self._machine.applied)
        self._arm()
        return True

    def check(self, is_requested: bool) -> None:
        """Hash the state, as the other replicas do at this entry. If a snapshot is due soon, take it now.

        A member waits for the result of a requested check, so that check aborts a snapshot in progress.
        """
        if self._receiving.active or self.refetching.active or not (self._others or is_requested):
            return
        if is_requested:
            self._snapshotting.abandon()
            self._reply_waiting(CommandError(COMPARING))
        elif self.compaction.is_near(self._env.steady_ms(), self._machine.check_every_ms):
            self.begin(checked=True)
        self._is_awaited = self._is_awaited or is_requested
        self._snapshotting.check()
        self._arm()

    @property
    def is_hashing(self) -> bool:
        """Whether a check is in progress."""
        return self._snapshotting.checking

    def reload(self) -> None:
        """Encode and decode the state, as a restart from a snapshot would (DEBUG RELOAD)."""
        self._snapshotting.abandon()
        keyspace = self._machine.keyspace
        keyspace.adopt(slot_codec.reread(keyspace))

    def save(self) -> ReplyFuture:
        """Take a snapshot of the applied state. Raises CommandError.

        The future is resolved when the snapshot is on disk.
        """
        if self._snapshotting.active:
            raise CommandError("ERR Background save already in progress")
        if self._receiving.active:
            raise CommandError(RECEIVING)
        future = ReplyFuture()
        if self.begin():
            self._waiting.append(future)
        else:  # the newest snapshot already has all entries
            self._saved_ms = self._env.wall_ms()
            self._env.scheduler.run_later(0.0, lambda: future.resolve(OK))
        return future

    def backup(self) -> ReplyFuture:
        """Take a snapshot like `save`, and keep it for `backup_records`.

        The reply is [manifest, cluster, version].
        """
        future = ReplyFuture()

        def saved(reply: Reply) -> None:
            newest = self.snapshots.newest
            if reply is not OK or newest is None:
                future.resolve(reply if reply is not OK else CommandError("ERR there is nothing to back up"))
                return
            self._sending.pin(newest)
            self._snapshotting.pinned = self._sending.pinned
            future.resolve([newest.packed(), self._settings.cluster.name.encode(), __version__.encode()])

        self.save().then(saved)
        return future

    def backup_records(self, index: int, after: bytes) -> ReplyFuture:
        """Return a future for [key, record, …] after the key `after` in a snapshot that `backup` took.

        The list is empty at the snapshot's end.
        """
        future = ReplyFuture()
        found: list[bytes] = []

        def read() -> None:
            for key, record in self._sending.pinned_records(index, after):
                found.extend((key, record))

        def ended(error: BaseException | None) -> None:
            if error is None:
                self._sending.renew_pin(index)
                future.resolve(found)
            else:
                future.resolve(CommandError(f"ERR no snapshot {index} is being backed up: {error}"))

        self.in_thread(read, ended)
        return future

    def save_soon(self) -> None:
        """Take a snapshot outside of the current call, or after the one in progress."""

        def begin() -> None:
            if not self.begin() and self._snapshotting.active:
                self._again = True

        self.run_later(0.0, begin)

    def _arm(self) -> None:
        if not self._armed:
            self._armed = True
            self._env.scheduler.run_later(0.0, self._step)

    def _step(self) -> None:
        self._armed = False
        commands, now = self._env.commands_processed, self._env.steady_ms()
        if commands - self._commands > BUSY_COMMANDS:
            self._busy_until = now + BUSY_MS
        self._commands = commands
        is_busy = now < self._busy_until and not self._is_awaited
        wait_ms = self._snapshotting.step(is_busy, hurry=self.compaction.behind)
        if wait_ms is None:
            self._is_awaited = False
        else:
            self._armed = True
            self._env.scheduler.run_later(wait_ms, self._step)

    def _finished(self, manifest: Manifest | None) -> None:
        now = self._env.steady_ms()
        self.compaction.finished(manifest, self.snapshots.view()["bytes_used"], now)
        if manifest is not None:
            self._saved_ms = self._env.wall_ms()
            self._saved_changes = self._begun_changes
            log.info(
                "snapshot %d: %d keys, %.1f MB written in %.2f s",
                manifest.index,
                manifest.keys,
                manifest.bytes_written / 1e6,
                manifest.took_ms / 1000,
            )
        self._reply_waiting(OK if manifest is not None else CommandError(f"ERR {self._snapshotting.error}"))
        if self._again:
            self._again = False
            self.begin()

    def _reply_waiting(self, reply: Reply) -> None:
        """Send the reply to all clients that wait for the current snapshot."""
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            future.resolve(reply)

    def _trim_failed(self, error: BaseException) -> None:
        def fail() -> None:
            raise error if isinstance(error, Fault) else Fault(f"the journal could not be trimmed: {error!r}")

        self._env.scheduler.run_from_thread(fail)

    # -- snapshots between nodes

    def on_snapshot_part(self, peer: str, content: list[Any]) -> None:
        """Handle part of a snapshot transfer from a peer. Raises Damaged if it is invalid."""
        match content:
            case [transfer.OFFER, int(index), bytes(manifest)] if peer == self._env.leader():
                held = self.refetching.wanted - 1 if self.refetching.wanted else self._machine.applied
                self._receiving.offered(peer, index, manifest, held, self._env.driver.core.term)
            case [transfer.WANT, int(index)] if peer in self._env.driver.core.configuration.everybody:
                if index <= self._machine.applied + 1 and not self.refetching.active:
                    self._wants[peer] = index, self._env.steady_ms()
            case [transfer.FETCH, int(index), bytes(after)]:
                self._sending.fetched(peer, index, after)
            case [transfer.RECORDS, int(index), bytes(after), list(pairs), int(more)]:
                self._receiving.received(peer, index, after, pairs, more)

    def refetch(self, index: int) -> None:
        """Fetch the state again, because it differed from that of the other replicas at entry `index`."""
        self._snapshotting.abandon()
        self._reply_waiting(CommandError(RECEIVING))
        self.refetching.begin(index)

    def _want(self, now: float) -> None:
        leader, wanted = self._env.leader(), self.refetching.wanted
        if wanted and leader not in (None, self._settings.node.id) and now >= self._want_at:
            self._want_at = now + WANT_EVERY_MS
            self._env.links.send_snapshot_part(leader, [transfer.WANT, wanted])

    def may_replace_state(self) -> bool:
        """Return whether the state may be replaced now. It may not while a script reads it."""
        return self._env.may_apply()

    def _receives(self) -> None:
        """Abandon the current snapshot, because the state is about to be replaced."""
        self._snapshotting.abandon()
        self._reply_waiting(CommandError(RECEIVING))

    def _install(self, manifest: Manifest, keyspace: Keyspace) -> None:
        if self._env.install(manifest, keyspace):
            self.compaction.recovered(manifest.index, self.snapshots.view()["bytes_used"])
            self._saved_ms = manifest.taken_ms
            self._saved_changes = self._machine.keyspace.changes
            log.info("continuing from snapshot %d of the leader", manifest.index)
            if self.refetching.active:
                self.refetching.end()
        elif self.refetching.active:
            self.compaction.recovered(manifest.index, self.snapshots.view()["bytes_used"])
            self.refetching.received(manifest, keyspace)
        self.in_thread(lambda: self.snapshots.prune(self._snapshotting.keep, transfer.LATEST), _ignore)

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        self._env.links.send_snapshot_part(peer, part)

    def run_later(self, ms: float, work: Callable[[], None]) -> None:
        self._env.scheduler.run_later(ms, work)

    # -- snapshots.writer.WriterEnv

    def steady_ms(self) -> float:
        return self._env.steady_ms()

    def wall_ms(self) -> float:
        return self._env.wall_ms()

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        def done_on_loop(error: BaseException | None) -> None:
            if lost_for_good(error):
                # LMDB rejects everything until it is opened again, so no snapshot could be taken or received.
                raise Fault(f"{error}. Check the disk before starting again") from error
            done(error)

        self._worker.do(work, lambda error: self._env.scheduler.run_from_thread(lambda: done_on_loop(error)))

    def durable_index(self) -> int:
        return self._env.driver.core.durable_index

    # -- status

    @property
    def disk_reserve(self) -> int:
        """Bytes of the disk that are kept free. On a small disk this is less than the setting."""
        return self._room.reserve

    def view(self) -> dict[str, Any]:
        """Return the state of the snapshots, for INFO."""
        newest = self.snapshots.newest
        snapshotting = self._snapshotting
        return {
            **self.snapshots.view(),
            "index": newest.index if newest else 0,
            "last_took_ms": newest.took_ms if newest else 0,
            "last_bytes_written": newest.bytes_written if newest else 0,
            "in_progress": snapshotting.active,
            "progress": snapshotting.progress,
            "longest_slice_ms": round(snapshotting.longest_slice_ms, 3),
            "saved_s": int(self._saved_ms / 1000),
            "last_save_s": int((self._saved_ms or self._started_ms) / 1000),
            "error": snapshotting.error,
            "changes_since": self._machine.keyspace.changes - self._saved_changes,
            "lacking": self.lacking,
            "journal_waits": self.writer.full,
        }

    def note_commit(self) -> None:
        """Record the highest committed index, at an orderly stop of a node that has recovered."""
        self.writer.close()
        try:
            # A committed entry may not be on this disk yet. Another entry may then have its index there.
            self.journal.note_commit(min(self._machine.applied, self._env.driver.core.durable_index))
        except Fault as fault:
            log.warning("%s", fault)

    def close(self) -> None:
        """Close all files. No other method may be called afterwards."""
        self._snapshotting.abandon()
        self._worker.close()
        self.writer.close()
        self.snapshots.close()
        self.journal.close()
        self.directory.close()


def _ignore(error: BaseException | None) -> None:
    if error is not None:
        log.error("old snapshots could not be removed: %s", error)
