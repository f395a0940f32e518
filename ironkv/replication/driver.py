"""Driver: passes events to the Raft core and does what the core asks.

It has no sockets and no event loop. The node calls it on each event: messages, a finished journal write, a
timer or client requests. The driver then does the work in a `Ready`, in the order of its fields. So the same
driver runs under a simulated network, disk and clock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Final

from ironkv.errors import CommandError, FatalError, NotAvailable
from ironkv.raft.config import NotLeader
from ironkv.raft.configuration import Configuration
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import (
    BATCH,
    FOLLOWER,
    LEADER,
    Entry,
    Message,
    Persist,
    PreVote,
    PreVoteReply,
    Role,
    TimeoutNow,
    Vote,
    VoteReply,
    WriteId,
)
from ironkv.replication.driver_env import DriverEnv, DriverTransport
from ironkv.replication.peers.probes import LEADER_LIMIT_S
from ironkv.replication.proposals import Proposals
from ironkv.replication.read_index import ReadIndexQueue
from ironkv.replication.transfer import RequestedTransfer
from ironkv.state.machine.state_machine import StateMachine
from ironkv.system.clock import FAR_AHEAD_MS, SLOW_RATE, ClusterClock, seconds_to_lose

log = logging.getLogger(__name__)

SLICE_MS: Final = 10.0
"""Maximum time in ms of applying entries, before the event loop handles sockets and timers again."""
APPLY_AT_ONCE: Final = 256
"""Maximum entries applied between two checks of the clock."""
SLOW_COMMIT_MS: Final = 10.0
"""Commit latency in ms above which a batch never waits for the previous entry (`_waits_for_commit`)."""
WRITTEN_LATER_MAX: Final = 64
WRITTEN_LATER_BYTES: Final = 1 << 20
"""Number and bytes of entries that may be missing from the leader's own disk when it proposes another.

The disk space that the leader knows (`DriverEnv.check_room`) does not account for these entries yet.
"""
TICK_EVERY_MS: Final = 100.0
"""Interval in ms at which a leader checks for expired keys."""
TICK_LEEWAY_MS: Final = 5.0
"""Time in ms by which a tick may be early or late, so that it shares a wake-up with a heartbeat."""
LOG_TIME_EVERY_MS: Final = 1_000
"""Time between two ticks of an idle leader whose clock is far ahead."""
TICK_AGAIN_MS: Final = 25.0
"""Interval in ms while ticks are needed. Each frees only 1,000 keys, and a million may have expired."""
STORE_COMMIT_MS: Final = 1_000.0
"""Time in ms for which the commit index must stand still before it gets a journal write of its own."""
_OF_ELECTIONS: Final = frozenset({PreVote, PreVoteReply, Vote, VoteReply, TimeoutNow})


class Driver:
    """Driver of one node's Raft core, its proposals and its state machine."""

    def __init__(
        self,
        env: DriverEnv,
        transport: DriverTransport,
        core: RaftCore,
        machine: StateMachine,
        proposals: Proposals,
        reads: ReadIndexQueue,
        cluster_clock: ClusterClock,
        not_leader: Callable[[], NotAvailable],
        unknown_after_ms: float,
        applied_term: int = 0,
    ) -> None:
        self._env = env
        self._transport = transport
        self.core = core
        self.machine = machine
        self.proposals = proposals
        self.reads = reads
        self.clock = cluster_clock
        self._not_leader = not_leader
        self._unknown_after_ms = unknown_after_ms
        self._writing = False
        self._proposed = 0
        """Number of items in the last batch."""
        self._expected = 0
        """Expected number of items in the next batch: the size of the last batch, plus what arrived since.

        Most clients send their next request as soon as they get a reply.
        """
        self._gathered = 0
        """Number of items in the open batch at the last call of `on_client_requests`."""
        self._seen: tuple[Role, int, str | None] = (FOLLOWER, 0, None)
        self._members_seen = (core.configuration, machine.membership)
        self._tick_at = 0.0
        self._commit_seen = core.commit
        self._store_commit_at = inf
        """Steady time in ms at which `_commit_seen` is written to the journal; inf once that is done."""
        self._progress_at = -inf
        """Steady time in ms up to which this follower knows, or assumes, that its leader was making progress.

        A leader that is silent but still running keeps this follower's support for `LEADER_LIMIT_S` after
        that.
        """
        self._transfer = RequestedTransfer(core, env.hold_writes)
        self.expires_actively = True
        """Whether the leader logs a tick for expired keys that no command has touched."""
        self.readable_until = -inf
        """Steady time in ms until which reads of this node's state are linearizable without a round.

        It is the end of the leader's lease, or -inf while a committed entry is not applied yet.
        """
        self.leading = False
        """Whether this node accepts writes, because it leads as far as it knows."""
        self.applied_term = applied_term
        """Term of the last applied entry."""
        self._committed: list[Entry] = []
        """Committed entries that are not applied yet."""
        self._is_applying = False

    # -- events

    def received(self, messages: Iterable[Message], now: float) -> None:
        """Handle messages from a peer. `now` is the time of the steady clock in ms."""
        for message in messages:
            if type(message) in _OF_ELECTIONS:
                log.debug("election: received %r", message)
            self.core.step(message, now)
            if message.sender == self.core.leader and now > self._progress_at:
                self._progress_at = now
        self._process_ready(now)
        if self.proposals.closed:  # the log was overloaded, and may accept batches now
            self._propose(now)
            self._process_ready(now)

    def persisted(self, mark: WriteId) -> None:
        """Handle the journal's report that the write `mark` is on disk."""
        self._writing = False
        now = self._env.monotonic_ms()
        self.core.persisted(mark, now)
        if self.leading:
            self._propose(now)
        self._process_ready(now)

    def on_client_requests(self) -> None:
        """Propose what clients have sent.

        An entry costs much more than the commands in it. So while fewer items have arrived than expected,
        wait for another iteration of the event loop, until one brings nothing new.
        """
        now = self._env.monotonic_ms()
        waiting = len(self.proposals.open_batch.items)
        if self._gathered < waiting < self._expected and self.leading and not self._writing:
            self._gathered = waiting
            self._env.wake()
        else:
            self._gathered = 0
            self._propose(now)
        self._process_ready(now)

    def on_link_change(self, peer: str, up: bool) -> None:
        """Handle a broken or restored connection to a peer."""
        now = self._env.monotonic_ms()
        if up:
            self.core.peer_back(peer, now)
        else:
            self.core.peer_lost(peer, now)
        self._process_ready(now)

    def peer_met(self, peer: str, incarnation: int) -> None:
        """Handle the incarnation of a peer's data directory, which a new connection reports."""
        now = self._env.monotonic_ms()
        self.core.peer_met(peer, incarnation, now)
        self._process_ready(now)

    def on_busy_heartbeat(self, peer: str, term: int) -> None:
        """Handle a busy heartbeat: `peer` runs, and leads `term` (0 if it does not lead)."""
        now = self._env.monotonic_ms()
        self.core.on_busy_heartbeat(peer, term, now)
        if peer == self.core.leader and term == self.core.term:
            self._progress_at = max(self._progress_at, now)

    def set_active_expiry(self, is_on: bool) -> None:
        """Say whether a leader logs entries only to expire keys (DEBUG SET-ACTIVE-EXPIRE)."""
        self.expires_actively = is_on

    def announce_commit(self, peer: str | None = None) -> None:
        """Send the commit index now: to a `peer` whose clients wait for it, or to all followers.

        All followers need it before a write that may take long, so that they apply that write at once. During
        one long call into C, this node cannot send busy heartbeats. Followers that were idle meanwhile would
        elect another leader. Followers that apply the same write are just as busy, and do not.
        """
        if messages := self.core.commit_notices(peer):
            self._transport.send(messages, self.clock.now_ms(self._env.monotonic_ms()))

    def install(
        self, index: int, term: int, configuration: Configuration | None, adopt: Callable[[], None]
    ) -> bool:
        """Continue from a snapshot at entry `index`, which is on disk and loaded. `adopt` makes it the state.

        Return False, without calling `adopt`, if the log has caught up meanwhile.
        """
        now = self._env.monotonic_ms()
        if not self.core.install(index, term, now, configuration):
            return False
        adopt()
        self._committed.clear()
        self.applied_term = term
        self._process_ready(now)
        return True

    def change(self, wanted: Callable[[Configuration], Configuration]) -> None:
        """Begin the change to the configuration that `wanted` returns for the current one.

        Raises NotAvailable.
        """
        now = self._env.monotonic_ms()
        self.core.change(wanted(self.core.configuration), now)
        self._env.guard(self._process_ready, now)

    def transfer(self, target: str | None = None, *, drains: bool = True) -> None:
        """Transfer leadership to `target`, or to the best follower if it is None.

        Writes wait until the next leader is known, as with Redis's FAILOVER. Without `drains`, earlier
        writes get no time to reach the log. Raises NotAvailable if no follower can take over.
        """
        now = self._env.monotonic_ms()
        self._transfer.request(target, now, drains=drains)
        if self.machine.is_within_entry:  # no script, read or further entry may see this state
            self._env.wake()
            return
        # The caller is a command or a periodic job, whose exceptions do not stop the node. But this work may
        # apply entries, and a node must not continue with a half-applied entry. Hence the guard.
        self._env.guard(self._propose, now)
        self._env.guard(self._process_ready, now)

    @property
    def transferring(self) -> bool:
        """Whether a leadership transfer is requested or in progress."""
        return self._transfer.is_active

    @property
    def settled(self) -> bool:
        """Whether this node leads and has applied its whole log. A node without peers is then ready to serve.

        `readable_until` does not tell that: it stays -inf if reads do not use leases.
        """
        return self.leading and self.machine.applied == self.core.last_index

    def timer(self, paused_ms: float = 0.0) -> float:
        """Do what is due, and return the maximum time in ms until the next call.

        `paused_ms` is how long the event loop was blocked before this call.
        """
        now = self._env.monotonic_ms()
        if paused_ms:
            self.core.resumed(paused_ms, now)
        for peer in self.core.silent(now):
            if self._transport.is_busy(peer) and (
                self.leading or now < self._progress_at + 1000 * LEADER_LIMIT_S
            ):
                self.core.alive(peer, now)
        self.core.tick(now)
        self.proposals.in_flight.expire(now)
        self._transfer.log_progress(is_writing=self._writing)
        self._store_idle_commit(now)
        if now >= self._tick_at - TICK_LEEWAY_MS:
            self._tick_at = now + TICK_EVERY_MS
            self._pace_clock(now)
            self._tick(now)
        self._propose(now)
        self._process_ready(now)
        if not self.leading:  # only a leader logs ticks
            return max(1.0, min(self.core.next_wakeup() - now, TICK_EVERY_MS))
        tick_at = self._tick_at + TICK_LEEWAY_MS
        return max(1.0, min(self.core.next_wakeup() - now, TICK_EVERY_MS / 2, tick_at - now))

    def _store_idle_commit(self, now: float) -> None:
        """Store the commit index when writes pause.

        Otherwise it reaches the disk only with later entries. After a crash, the offline tools would then
        take the last entries for unconfirmed, however old they are.
        """
        if self.core.commit != self._commit_seen:
            self._commit_seen = self.core.commit
            self._store_commit_at = now + STORE_COMMIT_MS
        elif now >= self._store_commit_at and not self._writing:
            self._store_commit_at = inf
            self.core.store_commit()

    def _pace_clock(self, now: float) -> None:
        """Let a leader's clock follow most voters: forward by a step, and back by running slowly."""
        if not self.leading:
            return
        clock = self.clock
        before = clock.rate
        wall_ms = self._wall_at(now)
        others = self.core.other_voters
        if step_ms := clock.catch_up(now, wall_ms, others):
            log.warning("the cluster's time steps %.1f s forward, to that of most machines", step_ms / 1000)
        clock.pace(now, wall_ms, others)
        self._guard_deadlines()
        if clock.rate < before:
            log.warning(
                "the cluster's time is %.1f s ahead of most machines: it runs at %d %% for about %d s",
                clock.ahead_ms / 1000, 100 * SLOW_RATE, seconds_to_lose(clock.ahead_ms),
            )  # fmt: skip
        elif clock.rate > before:
            log.info("the cluster's time agrees with the machines again")

    def _wall_at(self, now: float) -> float:
        """Return what the wall clock showed at the steady time `now`, in ms.

        The process may have been paused since. That pause would look like a step of the wall clock, and keys
        would lose it twice. In this order of the readings, a further pause can only make the result earlier.
        """
        wall_ms = self._env.wall_ms()
        return wall_ms - (self._env.monotonic_ms() - now)

    def _guard_deadlines(self) -> None:
        """Have the deadlines in clients' writes checked, but only while the cluster's time is far ahead."""
        self.machine.keyspace.check_deadlines_with(self._check_deadline if self.clock.is_far_ahead else None)

    def _check_deadline(self, deadline_ms: int) -> None:
        """Raise CommandError if a Unix time has passed by the cluster's time, but not on most machines.

        The write would reply OK and delete its key. The thread of a script may call this, too.
        """
        now_ms = self.clock.now_ms(self._env.monotonic_ms())
        skew_ms = self.clock.skew_ms
        if now_ms - skew_ms < deadline_ms <= now_ms:
            raise CommandError(
                f"ERR the expire time has passed only by the cluster's time, which is {skew_ms / 1000:.0f} s "
                "ahead of its machines. If their clocks are wrong, correct them. Otherwise use a relative "
                "time, or set the cluster's time back with 'ironkv recover --reset-time' "
                "(docs/guides/repair.md#the-cluster-time-is-ahead)"
            )

    def _tick(self, now: float) -> None:
        """Propose a tick if keys may have expired and no entry is about to advance the state's time.

        A batch that only waits does not count: its scripts may log nothing, and more may keep coming.
        """
        if not self.leading or self.proposals.in_flight.batches:
            return
        if self._frees_dead_keys(now) or self._must_log_time(now):
            self.proposals.open_batch.ticks = True
            self._tick_at = now + TICK_AGAIN_MS

    def _must_log_time(self, now: float) -> bool:
        """Return whether a time that is far ahead is due to be logged.

        No machine has that time, so a restart or `--reset-time` continues at the last entry. Without these
        ticks, all keys would get back the time for which the cluster was idle.
        """
        keyspace = self.machine.keyspace
        return (
            self.clock.is_far_ahead
            and self.clock.now_ms(now) >= keyspace.stamp_ms + LOG_TIME_EVERY_MS
            and keyspace.due_from_ms() is not None
        )

    def _frees_dead_keys(self, now: float) -> bool:
        """Return whether an entry with the current timestamp would free expired keys."""
        due_ms = self.machine.keyspace.due_from_ms() if self.expires_actively else None
        return due_ms is not None and due_ms <= self.clock.now_ms(now)

    # -- proposals
    def _propose(self, now: float) -> None:
        """Propose what clients have sent. While the journal is busy, batches keep growing instead."""
        proposals = self.proposals
        if not proposals.waiting or (self._writing and self._needs_disk()):
            if self._transfer.drains_until is not None:
                self._begin_transfer()
            return
        if not self.leading:
            proposals.refuse(self._not_leader())
            return
        if self._waits_for_commit() or self.must_wait():
            return
        proposals.stats.now_ms = now
        stamp_ms = max(self.clock.now_ms(now), self.machine.keyspace.stamp_ms)
        if proposals.outpaces_expiry and self._frees_dead_keys(now):
            proposals.append_expiry_entries()
        self._expected = self._proposed = len(proposals.open_batch.items)
        proposals.propose(stamp_ms, self)
        if self._transfer.drains_until is not None:
            self._begin_transfer()

    def _begin_transfer(self) -> None:
        self._transfer.begin_if_due(self._env.monotonic_ms(), is_drained=not self.proposals.waiting)

    def _needs_disk(self) -> bool:
        """Return whether the open batch waits for this node's own journal write.

        The batch need not wait if the followers have committed the last entry without the leader's disk. So a
        slow disk on the leader does not slow down its clients (Raft thesis, section 10.2.1).
        """
        log = self.core.log
        return (
            log.commit < log.last_index
            or log.last_index - log.durable >= WRITTEN_LATER_MAX
            or log.volatile_bytes >= WRITTEN_LATER_BYTES
        )

    def _waits_for_commit(self) -> bool:
        """Return whether the open batch waits for the commit of the last entry, because it is smaller.

        The clients of the last entry then get their replies, and add their next requests to the open batch.
        Otherwise the clients would split into two halves that take turns, and twice as many entries would be
        needed.
        """
        core = self.core
        proposals = self.proposals
        return (
            core.commit < core.last_index
            and len(proposals.open_batch.items) < self._expected
            and not proposals.closed
            and self._transfer.drains_until is None
            and proposals.stats.last_commit_ms < SLOW_COMMIT_MS
        )

    # -- replication.proposals.ProposalLog

    @property
    def next_index(self) -> int | None:
        """Index of the next entry; None while the log has entries that are not applied."""
        last = self.core.last_index
        return last + 1 if self.machine.applied == last else None

    def must_wait(self) -> bool:
        """Return whether the next batch must wait for disk space. Before a leadership transfer, none does."""
        return self._transfer.drains_until is None and self._env.must_wait_for_disk(self._env.monotonic_ms())

    def append(self, data: bytes) -> Entry:
        """Append an entry to the log. Raises NotAvailable or Overloaded."""
        self._env.check_room(len(data))
        try:
            return self.core.propose(data)
        # Leadership was lost just now. Give clients the usual error, which names the leader.
        except NotLeader:
            raise self._not_leader() from None

    def confirm(self, confirmed: Callable[[NotAvailable | None], None]) -> None:
        """Call `confirmed` once the state is known to be current: under a lease now, else after a round."""
        if self._env.monotonic_ms() < self.readable_until:
            confirmed(None)
        else:

            def ended(is_current: bool) -> None:
                confirmed(None if is_current else self._not_leader())
                self._env.wake()

            self.reads.waiting.append(ended)

    # -- requests of the core

    def _process_ready(self, now: float) -> None:
        """Do what the core asks until it asks for nothing more."""
        core = self.core
        env = self._env
        reads = self.reads
        if self._is_applying:  # an event amid an entry: nothing may see or change the half-applied state
            env.wake()
            return
        hard = core.hard
        if reads.waiting:
            reads.start(core, now)
        while True:
            ready = core.ready(now)
            if ready is not None:
                # This comes first: a new leader's messages must have the cluster's time, not its own clock's.
                if (core.role, hard.term, core.leader) != self._seen:
                    self._role_changed(now)
                if ready.committed:  # before any callback that may enter this function again
                    self._committed += ready.committed
                leads = core.role is LEADER
                # Start the write before sending: a follower on the same machine may take this processor.
                if leads and ready.persist is not None:
                    self._persist(ready.persist, now)
                if ready.messages:
                    if core.leader is None:
                        _log_election(ready.messages)
                    self._transport.send(ready.messages, self.clock.now_ms(now) if leads else 0)
                if ready.reads:
                    reads.end(ready.reads)
                if not leads and ready.persist is not None and self._persist(ready.persist, now):
                    continue  # the leader waits for the acknowledgement, which `ready` returns next
            if self._committed and not self._apply_committed(now):
                env.wake()  # heartbeats must not wait until a long backlog is applied
                break
            if ready is None or not core.has_more:
                break
        if (core.role, hard.term, core.leader) != self._seen:
            self._role_changed(now)
        current, applied = self._members_seen
        if core.members.current is not current or self.machine.membership is not applied:
            self._members_seen = core.configuration, self.machine.membership
            env.members_changed()
        if self._transfer.holds_writes:
            self._transfer.end_if_over()
        self.readable_until = (
            core.lease_until() if self.leading and self.machine.applied == core.log.commit else -inf
        )
        if reads.granted:
            reads.release(self.machine.applied)
        env.flush()

    def _persist(self, persist: Persist, now: float) -> bool:
        """Start a journal write. Return True if it is durable already.

        Only a follower waits for that: a leader has other work meanwhile.
        """
        self._writing = True
        self._env.persist(persist)
        if self.core.role is not FOLLOWER or not self._env.has_persisted():
            return False
        self._writing = False
        self.core.persisted(persist.mark, now)
        return True

    def _apply_committed(self, now: float) -> bool:
        """Apply committed entries while the state may change. Return False if `SLICE_MS` ran out."""
        committed = self._committed
        while committed:
            count = min(len(committed), APPLY_AT_ONCE)
            if not self._env.may_apply():
                count = next((n for n, entry in enumerate(committed) if entry.kind is BATCH), count)
                if not count:
                    return True
            entries = committed[:count]
            del committed[:count]
            if self._apply(entries) - now > SLICE_MS:
                return False
        return True

    def _apply(self, entries: Sequence[Entry]) -> float:
        """Apply entries, and return the steady time in ms at the end."""
        size = 0
        meter = self.proposals.stats
        meter.now_ms = began = self._env.monotonic_ms()
        self._is_applying = True
        for entry in entries:
            try:
                self.proposals.in_flight.apply(entry, self._not_leader)
            except FatalError as fault:
                raise self._env.cannot_apply(entry, fault) from fault
            size += len(entry.data)
            self.applied_term = entry.term
        self._is_applying = False
        if self.leading:
            self._advance_clock(began)
        ended = self._env.monotonic_ms()
        self._env.applied(entries[-1].index, size, ended - began)
        meter.applies.add(int(1000 * (ended - began)))
        # The leader applies the same entries, and is silent meanwhile. Allow it twice the time that this node
        # has needed, because its machine may be slower.
        self._progress_at = max(self._progress_at, ended + (ended - began))
        if self.leading:
            # The clients of this entry get their replies now, and most send the next request at once.
            self._expected = self._proposed + len(self.proposals.open_batch.items)
            if self.proposals.waiting:
                self._env.wake()
        return ended

    def _advance_clock(self, now: float) -> None:
        """Advance the cluster clock to the newest applied timestamp.

        Otherwise no key would expire until a slow clock has caught up with the time of an earlier leader.
        """
        self.clock.heard_leader(self.machine.keyspace.stamp_ms, now)
        if self.clock.skew_ms > FAR_AHEAD_MS:  # after a crash, only the last entries may show that
            self._guard_deadlines()

    def _role_changed(self, now: float) -> None:
        core = self.core
        before = self._seen
        self._seen = (core.role, core.term, core.leader)
        led = before[0] is LEADER
        leads = core.role is LEADER
        if led and (not leads or before[1] != core.term):
            self.clock.note_shown(before[1], self.clock.now_ms(now))  # its own reads have seen this time
            self.clock.step_down(now)
            self.proposals.in_flight.orphan(now + self._unknown_after_ms)
        if leads and (not led or before[1] != core.term):
            self._advance_clock(now)
            off = self.clock.anchor(now, self._wall_at(now), core.other_voters)
            if abs(off) > 1000:
                log.warning(
                    "this machine's clock is %+.1f s off the cluster's: using the cluster's time", off / 1000
                )
        self._guard_deadlines()
        self.leading = leads
        self._expected = 0
        if not leads:
            self.proposals.refuse(self._not_leader())
        self._env.role_changed()


def _log_election(sent: Iterable[Message]) -> None:
    for message in sent:
        if type(message) in _OF_ELECTIONS:  # other messages may hold the values of keys
            log.debug("election: sending %r", message)
