"""Persistence: owns a node's data directory, with its snapshots and its *journal*, the Raft log on disk.

After `disk.recovery` has loaded the state, this module takes snapshots when they are due, exchanges them with
other nodes, and trims the journal entries that they cover. It also runs *checks*, which hash the whole state
at a certain entry so that the replicas can be compared. Snapshots and checks run on the event loop in short
slices, without a fork.

Invariants
    D1  The journal begins no later than the entry after the newest snapshot, so no entry is missing.
    D2  Only entries that the newest snapshot covers are trimmed.
    D3  A node may crash after it has installed the leader's snapshot, but before it has emptied its journal.
        The next start then empties the journal, whose entries are older than the snapshot or uncommitted.
"""

import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from ironkv import __version__
from ironkv.errors import CommandError, FatalError, FatalInternalError, InvariantViolation, OtherVersion
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry
from ironkv.replication.disk.disk_monitor import UNPACED, DiskMonitor
from ironkv.replication.disk.persistence_status import LoadProgress, PersistenceStatus
from ironkv.replication.disk.scrubbing import Scrubber
from ironkv.replication.disk.snapshot_requests import REPEAT_MS, SnapshotRequests
from ironkv.replication.disk.state_refetch import StateRefetch
from ironkv.replication.disk.undo_point import UndoPoint
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.advice import GUIDE, how_to_skip
from ironkv.storage.directory import DataDirectory, replacing
from ironkv.storage.disk_space import DiskSpace
from ironkv.storage.io_thread import Done, IoThread, fatal_error_for, is_disk_error
from ironkv.storage.journal import Journal
from ironkv.storage.journal_writer import JournalWriter
from ironkv.storage.page_cache import drop_cached_pages
from ironkv.storage.snapshots import transfer
from ironkv.storage.snapshots.hasher import StateHasher
from ironkv.storage.snapshots.journal_check import find_mismatch
from ironkv.storage.snapshots.policy import SnapshotPolicy
from ironkv.storage.snapshots.store import Damaged, Manifest, SnapshotStore, lost_for_good
from ironkv.storage.snapshots.transfer import SnapshotReceiver, SnapshotSender
from ironkv.storage.snapshots.writer import SnapshotWriter
from ironkv.system import pacing
from ironkv.system.file_status import exists

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.replication.driver import Driver
    from ironkv.replication.peers.links import Links
    from ironkv.replication.scheduler import Scheduler

log = logging.getLogger(__name__)

RECEIVING: Final = "ERR cannot take a snapshot while one is being received from the leader: try again later"
UNREPAIRED: Final = "ERR the snapshot is damaged, and cannot be replaced now: see the node's log"


class PersistenceEnv(Protocol):
    """The services of the node that `Persistence` uses."""

    @property
    def scheduler(self) -> Scheduler: ...

    @property
    def links(self) -> Links: ...

    @property
    def driver(self) -> Driver:
        """Driver of the Raft core. It exists once the state is recovered."""

    def monotonic_ms(self) -> float: ...

    def wall_ms(self) -> float: ...

    def leader(self) -> str | None:
        """Return the leader as far as this node knows."""

    def may_apply(self) -> bool:
        """Return whether the state may change."""

    def append_tick(self) -> None:
        """Log an entry without commands if this node leads."""

    def install(self, manifest: Manifest, keyspace: Keyspace) -> bool:
        """Continue from this state and its entry. Return False if the log has already caught up."""

    def discard_keys(self, index: int) -> bool:
        """See `TransferEnv.discard_keys`."""


class Persistence:
    """Persistence of one node. Implements `WriterEnv`, `TransferEnv` and `RefetchEnv` for its components."""

    def __init__(
        self, settings: Settings, machine: StateMachine, env: PersistenceEnv, first: Configuration
    ) -> None:
        """Open the data directory. Raises FatalError if it cannot be used.

        `first` is the cluster membership to record if the directory is new. It applies until the log contains
        a configuration.
        """
        self._settings = settings
        self._machine = machine
        self._env = env
        cluster = settings.cluster
        path = Path(settings.node.data_dir)
        self.directory = DataDirectory(path, settings.node.id, cluster.name, first)
        self.locked_ms = env.monotonic_ms()
        """Monotonic time in ms since which no other process has used the data directory."""
        self.configured = first
        """Members that the settings name."""
        self.members: list[tuple[int, Configuration]] = []
        """Configurations in the snapshot and in the log after it, each with its index. Recovery sets them."""
        self.progress = LoadProgress()
        try:
            # Recovery refuses a loss, before anything is written.
            self.journal = Journal(
                path / "journal", settings.journal.map_size, write_ahead=True, accept_loss=True
            )
            self.snapshots = SnapshotStore(path / "snapshots")
        except BaseException:
            self.directory.close()
            raise
        loss = self.journal.loss
        is_empty = self.journal.hard is None
        self.mismatch = None if is_empty else loss or find_mismatch(self.journal, self.snapshots)
        """Reason why the journal has lost writes, or is not the one of the newest snapshot; or None."""
        missing = is_empty and (self.snapshots.newest is not None or loss is not None)
        if missing or (self.mismatch and settings.snapshot.load_index):
            self.directory.renew(settings.node.id, cluster.name)
        self.writer = JournalWriter(self.journal, self._trim_failed)
        self._worker = IoThread("snapshots")
        self.on_hashed: Callable[[int, bytes], None] = lambda index, digest: None
        """Called with the index and the digest of the state after each check."""
        self._trim_limits: list[Callable[[], int]] = []
        self._unwritable_files: set[Path] = set()
        self.hasher = StateHasher(self, machine, self._hashed)
        self._snapshotting = SnapshotWriter(self, machine, self.snapshots, self._finished)
        self._snapshotting.keep = settings.snapshot.retain
        self.compaction = SnapshotPolicy(settings.snapshot, env.monotonic_ms())
        self._sending = SnapshotSender(self, self.snapshots)
        self._receiving = SnapshotReceiver(self, self.snapshots, self._before_replacing, self._install)
        self.refetching = StateRefetch(self, machine, path, self.journal, self.snapshots)
        self.requests = SnapshotRequests(self.snapshots)
        mapped = int(self.journal.view()["bytes_mapped"])
        space = DiskSpace(path, settings.disk.quota, settings.disk.reserve, mapped)
        self.disk = DiskMonitor(space, self.journal, self.snapshots, self.compaction, self.is_in_place)
        self.undo_point = UndoPoint(settings.snapshot, self)
        self.limit_trimming(self.undo_point.last_unneeded)
        self.scrubber = Scrubber(self, self.journal, self.writer, self.snapshots, self.compaction)
        self._waiting: list[ReplyFuture] = []
        """Replies that wait for the current snapshot."""
        self._queued: list[ReplyFuture] = []
        """Replies that wait for the next one, because the current one may not include the latest writes."""
        self._is_requested = False
        """Whether the next snapshot begins as soon as it can."""
        self._armed = False
        self._is_hurried = False
        """Whether the snapshot or the check in progress must finish before the memory runs out."""
        self._is_awaited = False
        """Whether a member serves nothing until the current check is complete."""
        self._request_at = self._saved_ms = 0.0
        self._started_ms = self._env.wall_ms()
        self._saved_changes = self._begun_changes = 0
        """Values of `counters.changes` when the newest snapshot began, and when the current one did."""

    def cannot_apply(self, entry: Entry, fault: Exception) -> FatalError:
        """Return the fatal error for an entry whose application has raised `fault`, with advice."""
        if isinstance(fault, OtherVersion):  # skipping the entry would lose acknowledged writes
            return FatalError(f"entry {entry.index} cannot be applied: {fault}")
        advice = how_to_skip(self.directory.path)
        if isinstance(fault, FatalInternalError) or not isinstance(fault, FatalError):
            cause = str(fault) if isinstance(fault, FatalError) else repr(fault)
            return FatalInternalError(
                f"entry {entry.index} cannot be applied: {cause}. If neither a restart nor the previous or a "
                f"newer version helps, {advice}"
            )
        return FatalError(
            f"entry {entry.index} cannot be applied: {fault}. If the previous or a newer version does not "
            f"help, {advice}"
        )

    @property
    def recovering(self) -> bool:
        """Whether this node has lost its journal, and has not caught up with a leader since (`raft.voters`).

        Such a node has forgotten how it voted and which entries it acknowledged, even if it still has a
        snapshot. So Raft must not count its vote as usual.

        The value is False if the node still has a snapshot, and the snapshot lists it as the only voter,
        because it has then promised nothing to other nodes. A cluster node without a snapshot cannot know
        whether it was the only voter, whatever its settings say, so the value is True for it.
        """
        hard = self.journal.hard
        if hard is not None:
            return hard.recovering
        is_empty = self.snapshots.newest is None
        return bool(self.other_voters) or (self._settings.cluster.enabled and is_empty)

    @property
    def other_voters(self) -> frozenset[str]:
        voters = self.directory.first.voters | self._machine.membership[1].voters
        return voters - {self._settings.node.id}

    @property
    def lacking(self) -> str | None:
        """Reason why the disk is too full for commands that add data, or None."""
        return self.disk.lacking

    # -- taking snapshots

    @property
    def is_saving(self) -> bool:
        """Whether a snapshot is being taken."""
        return self._snapshotting.active

    def allowance(self) -> int:
        """Return the bytes that may be logged until the current or the next snapshot has made progress."""
        if self._snapshotting.active:
            return self.disk.allowance(self._snapshotting.done_share)
        return self.disk.allowance(None) if self._can_begin else UNPACED

    @property
    def _can_begin(self) -> bool:
        # A snapshot of a suspect state would hide the failed effect from the next start.
        return not (self._receiving.active or self._machine.suspect_index)

    def is_in_place(self) -> bool:
        """Return whether a restart would find the files to which this node writes."""
        return self.directory.is_in_place() and not self.journal.has_lost_wal()

    def _exit_without_directory(self) -> None:
        """Raise FatalError if the data directory is gone, and this node follows a leader.

        A follower that can store nothing is of no use. Any other node may hold the last copy of the data in
        its memory. It keeps running, so that an operator can take a backup.
        """
        path = self.directory.path
        if self.lacking and self._env.leader() and not self._env.driver.leading and not exists(path):
            raise FatalError(
                f"{path.absolute()} was deleted or moved while the node ran. If it was moved, move it back. "
                f"Otherwise see {GUIDE} before you start the node again"
            )

    def run_periodic(self, now: float) -> None:
        """Take, offer and request snapshots, and trim the journal. This is due a few times a second."""
        core = self._env.driver.core
        self.disk.run_periodic(core.durable_index, now)
        self._exit_without_directory()
        self.requests.expire(now)
        # While this node fetches the state itself, its own snapshots are of no use to others.
        needs_snapshot = core.needs_snapshot(self.requests.satisfiable) if not self.refetching.active else ()
        if self.disk.is_journal_too_long:
            self._sending.withdraw_old_offers()
        self._sending.offer(needs_snapshot)
        self._scrub(now)
        needs_newer = bool(self.requests.waiting) or self.scrubber.needs_snapshot
        if needs_newer and self.compaction.entries_since <= 0:
            self._env.append_tick()  # a new snapshot needs an entry after the newest one
        self._request_snapshot(now)
        self._receiving.caught_up_to(self._covered_index)
        self._receiving.run_periodic()
        self.undo_point.run_periodic()
        if not self._receiving.active:  # the old snapshot is needed until a received one is loaded
            keep = min(self._settings.snapshot.retain, self.disk.snapshots_max)
            self._snapshotting.retain(keep, self._sending.pinned | self.undo_point.pinned)
        is_wanted = needs_newer or bool(needs_snapshot and self.snapshots.newest is None)
        self._begin_requested()
        if self.compaction.due(now, short_of_room=self.disk.wants_snapshot, wanted=is_wanted):
            self.begin()
        matched = core.lowest_match(now) if self.disk.keeps_for_followers else transfer.LATEST
        goal = self.compaction.trim_to(self._sending.offered, matched, keep_tail=self.lacking is None)
        goal = min([goal, *(limit() for limit in self._trim_limits)])
        # Followers and archives cannot get past a damaged entry, so the journal does not keep it for them.
        goal = max(goal, min(self.scrubber.must_trim_to, self._machine.applied))
        if goal > 0 and not self.snapshots.covers(goal):  # D2
            raise InvariantViolation(f"the journal would be trimmed to entry {goal}, which no snapshot has")
        self.writer.trim_to(min(goal, core.durable_index))

    def _scrub(self, now: float) -> None:
        """Look for damage. Raises FatalError if it cannot be repaired."""
        self.scrubber.run_periodic(now, self._settings.disk.scrub_interval_s)
        self.scrubber.watch_repair(self._env.driver.core.log)
        if not self._snapshotting.active and (self._env.leader() is None or self._machine.suspect_index):
            self._reply_waiting(CommandError(UNREPAIRED))

    def limit_trimming(self, last_unneeded: Callable[[], int]) -> None:
        """Register a function that returns the last index which may be trimmed, for example for backups."""
        self._trim_limits.append(last_unneeded)

    def limit_snapshots(self, has_room: Callable[[int], bool]) -> None:
        """Register a function that says whether a snapshot or check may use so many extra bytes of memory."""
        self._snapshotting.has_room = has_room
        self.hasher.has_room = has_room
        self._receiving.has_room = has_room

    def hurry_snapshot(self) -> None:
        """Run the snapshot and the check in progress at full speed, whatever the load."""
        self._is_hurried = self._armed

    def give_up_snapshot(self) -> None:
        """Abort a running snapshot or check to free the old values that it holds. It is repeated later."""
        self._snapshotting.give_up()
        self.hasher.give_up()

    def begin(self) -> bool:
        """Begin a snapshot now. Return False if one is in progress or there are no new entries."""
        assert not self._machine.is_within_entry, "a restart would lose the rest of the entry"
        if not self._can_begin:
            return False
        self._snapshotting.pinned |= self.undo_point.pinned  # the flush may be newer than `run_periodic`
        if not self._snapshotting.begin(self._env.driver.applied_term):
            return False
        self._env.driver.assert_applied_index()  # nothing is written yet
        self.compaction.begun(self._env.monotonic_ms())
        self._begun_changes = self._machine.keyspace.counters.changes
        log.info("taking a snapshot at entry %d", self._machine.applied)
        log.debug(
            "the last snapshot is at entry %d, and the journal has the entries %d to %d",
            self.compaction.snapshot_index, self.journal.first_index, self.journal.last_index,
        )  # fmt: skip
        self._arm()
        return True

    def check(self, is_requested: bool) -> None:
        """Start hashing the state at the current entry, so that it can be compared with the other replicas.

        `is_requested` means that this is not a periodic check: some member doubts its data, and serves no
        clients until it has the result. A requested check therefore aborts and replaces a check in progress.
        """
        if self._receiving.active or self.refetching.active or not (self.other_voters or is_requested):
            return
        if is_requested:
            self.hasher.abandon()
            self._is_awaited = True
        self.hasher.begin()
        self._arm()

    def _hashed(self, index: int, digest: bytes) -> None:
        self._machine.check_every_ms = 1000 * self._settings.cluster.compare_every_s * self.hasher.intervals
        self.on_hashed(index, digest)

    def reload(self) -> None:
        """Encode and decode the state, as a restart from a snapshot would (DEBUG RELOAD)."""
        if self._snapshotting.active:
            self.save_soon()  # clients may wait for the snapshot
        self._snapshotting.abandon()
        self.hasher.abandon()
        keyspace = self._machine.keyspace
        keyspace.adopt(slot_codec.reread(keyspace), Cause.RELOAD)

    def save(self) -> ReplyFuture:
        """Take a snapshot of the applied state, for SAVE. Return a future that resolves once it is on disk.

        If a snapshot is already in progress, the new one starts after it. Redis rejects the request in that
        case, but a busy IronKV node is taking a snapshot much of the time. Raises CommandError while the node
        is receiving a snapshot from the leader.
        """
        if self._receiving.active:
            raise CommandError(RECEIVING)
        future = ReplyFuture()
        self._queued.append(future)
        self._is_requested = True
        self._begin_requested()
        return future

    def save_soon(self) -> None:
        """Take a snapshot outside of the current call, or after the one in progress."""
        self._is_requested = True
        self.run_later(0.0, self._begin_requested)

    def _begin_requested(self) -> None:
        """Begin one snapshot for all requests so far, unless it has to wait."""
        if self._snapshotting.active or not self._can_begin or not self._is_requested:
            return
        futures = self._queued
        self._queued = []
        self._is_requested = False
        # An operator may reboot next, so the check must read the disk. Automatic snapshots are too frequent
        # for that, and leave it to the scrubber.
        self.in_thread(lambda: drop_cached_pages(self.snapshots.path), lambda error: None)
        if self.begin():
            self._waiting += futures
        else:  # the newest snapshot already has all entries
            self._snapshotting.verify_newest(partial(self._confirm_save, futures))

    def _confirm_save(self, futures: list[ReplyFuture], error: BaseException | None) -> None:
        """Answer requests that had nothing to write, or let them wait for the repair of the snapshot."""
        if self.snapshots.is_damaged and not self._receiving.active:
            self._waiting += futures
            return
        reply: Reply = OK
        if error is None:
            self._saved_ms = self._env.wall_ms()
        else:
            reply = CommandError(f"ERR the snapshot could not be checked: {error}")
        for future in futures:
            future.resolve(reply)

    def backup(self) -> ReplyFuture:
        """Take a snapshot like `save`, and protect it from deletion so that `backup_records` can read it.

        The future resolves to [packed manifest of the snapshot, name of the cluster, version of IronKV], or
        to an error.
        """
        future = ReplyFuture()

        def saved(reply: Reply) -> None:
            newest = self.snapshots.newest
            if reply is not OK:
                future.resolve(reply)
                return
            if newest is None:
                future.resolve(CommandError("ERR there is nothing to back up"))
                return
            self._sending.pin(newest)
            self._snapshotting.pinned |= {newest.index}
            future.resolve([newest.packed(), self._settings.cluster.name.encode(), __version__.encode()])

        self.save().then(saved)
        return future

    def keep_backup(self, index: int) -> None:
        """Keep the snapshot that `backup` has taken. Call this periodically while its reader is connected.

        A slow link may need any time for one page. But if the disk is short of space, only a read keeps the
        snapshot, so that a reader which hangs cannot stop the writes.
        """
        if not self.disk.wants_snapshot:
            self._sending.renew_pin(index)

    def backup_records(self, index: int, after: bytes) -> ReplyFuture:
        """Read the next page of the snapshot at entry `index`, which `backup` has taken.

        The future resolves to a flat list [key, record, key, record, …] with the snapshot's storage records
        after the storage key `after`. The list is empty at the end of the snapshot. On failure, the future
        resolves to an error.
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
            elif isinstance(error, Damaged):
                future.resolve(
                    CommandError(f"ERR {error}. The node is replacing the snapshot: retry the backup")
                )
            else:
                future.resolve(CommandError(f"ERR no snapshot {index} is being backed up: {error}"))

        self.in_thread(read, ended)
        return future

    def _arm(self) -> None:
        if not self._armed:
            self._armed = True
            self.run_later(0.0, partial(self._step, pacing.Pacer()))

    def _step(self, pacer: pacing.Pacer) -> None:
        """Do a slice of the snapshot and of the check, and continue later while either is in progress."""
        slice_ms = pacer.begin_slice()
        self._snapshotting.step(slice_ms)
        self.hasher.step(slice_ms)
        self._is_awaited = self._is_awaited and self.hasher.active
        self._armed = self._snapshotting.active or self.hasher.active
        self._is_hurried = self._is_hurried and self._armed
        if self._armed:
            self.run_later(pacer.end_slice(self._longest_pause_ms()), partial(self._step, pacer))

    def _longest_pause_ms(self) -> float:
        """Return the pause between two slices under full load."""
        # A snapshot speeds up well before writes have to wait for it.
        is_near_pacing = self.is_saving and self.allowance() < self.compaction.bytes_since_begun
        if self._is_awaited or self._is_hurried or self.disk.is_pressed or is_near_pacing:
            return pacing.PAUSE_MS
        return pacing.HURRIED_PAUSE_MS if self.compaction.behind else pacing.BUSY_PAUSE_MS

    def _finished(self, manifest: Manifest | None) -> None:
        if manifest is None and self._snapshotting.has_met_damage:
            self.save_soon()  # clients that have sent SAVE wait for that snapshot
            return
        now = self._env.monotonic_ms()
        self.compaction.finished(manifest, self.snapshots.space.newest_bytes, now, self._snapshotting.work_ms)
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
        self._begin_requested()

    def _reply_waiting(self, reply: Reply) -> None:
        """Send the reply to all clients that wait for the current snapshot."""
        waiting = self._waiting
        self._waiting = []
        for future in waiting:
            future.resolve(reply)

    def _trim_failed(self, error: BaseException) -> None:
        def fail() -> None:
            raise fatal_error_for(error, "deleting old entries from the journal (the Raft log on disk)")

        self._env.scheduler.run_from_thread(fail)

    # -- snapshots between nodes

    def on_connect(self, peer: str) -> None:
        self._receiving.on_connect(peer)

    def on_snapshot_part(self, peer: str, content: list[object]) -> None:
        """Handle a message of a snapshot transfer from a peer. Raises Damaged if it is invalid."""
        match content:
            case [transfer.OFFER, int(index), bytes(manifest), *_] if peer == self._env.leader():
                log.debug("%s offers snapshot %d", peer, index)
                self._receiving.offered(
                    peer, index, manifest, self._covered_index, self._env.driver.core.term
                )
            case [transfer.WANT, int(index), *_] if peer in self._env.driver.core.configuration.everybody:
                if index <= self._machine.applied + 1 and not self.refetching.active:
                    self.requests.add(peer, index, self._env.monotonic_ms())
            case [transfer.FETCH, int(index), bytes(after), *_]:
                log.debug("%s fetches a piece of snapshot %d", peer, index)
                self._sending.fetched(peer, index, after)
            case [transfer.KEEP, int(index), *_]:
                self._sending.keep(peer, index)
            case [transfer.RECORDS, int(index), bytes(after), list(pairs), int(more), *_]:
                self._receiving.received(peer, index, after, pairs, more)

    @property
    def receiving_steps(self) -> int:
        """Counter that keeps rising while this node receives or loads another node's snapshot."""
        return self._receiving.steps

    @property
    def _covered_index(self) -> int:
        """Index up to which a snapshot from another node would be of no use to this node."""
        return self.refetching.wanted - 1 if self.refetching.wanted else self._machine.applied

    def refetch(self, index: int) -> None:
        """Fetch the state again, because it differed from that of the other replicas at entry `index`."""
        self._before_replacing()
        self.refetching.begin(index)

    def _request_snapshot(self, now: float) -> None:
        leader = self._env.leader()
        wanted = self.refetching.wanted
        if not wanted and self.scrubber.needs_snapshot and self.compaction.entries_since <= 0:
            # This makes an idle leader log an entry, at which this node can take its own snapshot.
            wanted = self._machine.applied + 1
        if wanted and leader not in (None, self._settings.node.id) and now >= self._request_at:
            self._request_at = now + REPEAT_MS
            self._env.links.send_snapshot_part(leader, [transfer.WANT, wanted])

    def may_replace_state(self) -> bool:
        """Return whether the state may be replaced now. It may not while a script reads it."""
        return self._env.may_apply()

    def _before_replacing(self) -> None:
        """Abandon the current snapshot and check, because the state is about to be replaced."""
        self._snapshotting.abandon()
        self.hasher.abandon()
        self._waiting += self._queued
        self._queued = []
        self._is_requested = False
        self._reply_waiting(CommandError(RECEIVING))

    def continue_from(self, manifest: Manifest) -> None:
        """Note that the state is now that of this snapshot."""
        self.compaction.recovered(manifest.index, self.snapshots.space.newest_bytes)
        self._saved_ms = manifest.taken_ms
        self._saved_changes = self._machine.keyspace.counters.changes

    def _install(self, manifest: Manifest, keyspace: Keyspace) -> None:
        self._snapshotting.error = None  # the received snapshot makes up for a failed one
        if self._env.install(manifest, keyspace):
            self.continue_from(manifest)
            log.info("installed snapshot %d from the leader", manifest.index)
            if self.refetching.active:
                self.refetching.end()
        elif self.refetching.active:
            self.compaction.recovered(manifest.index, self.snapshots.space.newest_bytes)
            self.refetching.received(manifest, keyspace)
        else:
            keyspace.close()
        self._snapshotting.prune()

    def discard_keys(self, index: int) -> bool:
        return self._env.discard_keys(index)

    def send_snapshot_part(self, peer: str, part: list[object]) -> None:
        self._env.links.send_snapshot_part(peer, part)

    def run_later(self, ms: float, work: Callable[[], None]) -> None:
        self._env.scheduler.run_later(ms, work)

    # -- for its parts

    def monotonic_ms(self) -> float:
        return self._env.monotonic_ms()

    def wall_ms(self) -> float:
        return self._env.wall_ms()

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        def done_on_loop(error: BaseException | None) -> None:
            if lost_for_good(error):
                # LMDB rejects everything until it is opened again, so no snapshot could be taken or received.
                raise FatalError(f"{error}. Check the disk before starting again") from error
            # `done` reports a failed disk or a lack of memory, and the work is repeated later.
            if isinstance(error, Exception) and not (is_disk_error(error) or isinstance(error, MemoryError)):
                self._env.scheduler.report(work, error)
            done(error)

        self._worker.do(work, lambda error: self._env.scheduler.run_from_thread(lambda: done_on_loop(error)))

    def write_file(self, file: Path, data: bytes, done: Done) -> None:
        """Replace a small file durably in the background, and then call `done` with the error or None.

        Callers keep retrying while the disk is full. So repeated failures for the same file are only logged
        once.
        """

        def write() -> None:
            with replacing(file) as out:
                out.write(data)

        def written(error: BaseException | None) -> None:
            if error is None:
                self._unwritable_files.discard(file)
            elif file not in self._unwritable_files:
                self._unwritable_files.add(file)
                log.warning("%s cannot be written: %s", file, error)
            done(error)

        self.in_thread(write, written)

    def durable_index(self) -> int:
        return self._env.driver.core.durable_index

    # -- status

    def status(self) -> PersistenceStatus:
        newest = self.snapshots.newest
        snapshotting = self._snapshotting
        return PersistenceStatus(
            **self.snapshots.view(),
            newest_index=newest.index if newest else 0,
            last_took_ms=newest.took_ms if newest else 0,
            last_bytes_written=newest.bytes_written if newest else 0,
            in_progress=snapshotting.active,
            progress=snapshotting.progress,
            steps=snapshotting.steps,
            longest_slice_ms=round(snapshotting.longest_slice_ms, 3),
            saved_s=int(self._saved_ms / 1000),
            last_save_s=int((self._saved_ms or self._started_ms) / 1000),
            error=snapshotting.error,
            changes_since=self._machine.keyspace.counters.changes - self._saved_changes,
            lacking=self.lacking,
            journal_waits=self.writer.full,
            is_damaged=self.scrubber.is_damaged,
            damage_count=self.scrubber.damage_count,
            scrubbed_s=self.scrubber.scrubbed_s,
        )

    def note_commit(self) -> None:
        """Record the highest committed index, at an orderly stop of a node that has recovered."""
        self.writer.close()
        try:
            # A committed entry may not be on this disk yet. Another entry may then have its index there.
            self.journal.note_commit(min(self._machine.applied, self._env.driver.core.durable_index))
        except FatalError as fault:
            log.warning("%s", fault)

    def close(self) -> None:
        """Close all files. No other method may be called afterwards."""
        self._snapshotting.abandon()
        self.hasher.abandon()
        self._worker.close()
        self.writer.close()
        self.snapshots.close()
        self.journal.close()
        self.directory.close()
