"""Raft core: the consensus algorithm for one node. It does no I/O and never waits.

The caller passes in messages (`step`), the time (`tick`), new data (`propose`) and completed disk writes
(`persisted`). After each of these events, `ready` returns what the caller must send, write and apply. The
package's `__init__.py` has a running example, and explains the terms.

This module has the rules that hold in every role: how terms change, and which votes are granted. The rest is
divided by role among leader.py, follower.py and election.py.

The *driver* is the caller of the core, and the *journal* is the log on disk. A *lease* lets the leader serve
reads without asking the followers (reads.py). A *recovering* node has started with an empty disk, and has not
caught up yet (voters.py).
"""

from collections.abc import Collection, Sequence
from math import inf
from random import Random
from typing import Final

from ironkv.errors import FatalError, InvariantViolation, LeaderLacksWrites
from ironkv.raft.config import HardState, NotLeader, RaftConfig
from ironkv.raft.configuration import Configuration, Members
from ironkv.raft.delivery import WRITTEN_PER_MS
from ironkv.raft.election import Election
from ironkv.raft.follower import Follower
from ironkv.raft.leader import Leader
from ironkv.raft.log import Log, Stored, size_of
from ironkv.raft.messages import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    Append,
    AppendReply,
    Entry,
    Message,
    Persist,
    PreVote,
    PreVoteReply,
    ReadGrant,
    ReadIndex,
    ReadIndexReply,
    Ready,
    Role,
    TimeoutNow,
    Vote,
    VoteReply,
    WriteId,
)
from ironkv.raft.persistent_state import PersistentState
from ironkv.raft.progress import Progress
from ironkv.raft.reads import ForwardedReads
from ironkv.raft.stickiness import LeaderStickiness
from ironkv.raft.term_limit import TermLimit

STALL_TIMEOUTS: Final = 10
"""Election timeouts that a journal write may take before the leader tries to transfer leadership."""
YIELD_TIMEOUTS: Final = 5
"""Election timeouts for which a leader that could not commit lets the other nodes try to win an election."""
CALL_HEARTBEATS: Final = 2
"""Heartbeat intervals for which a node that has just started waits to hear from an existing leader."""
EARLIEST: Final = 1.01
"""Election timeouts after the leader's last message at which a follower stands at the earliest."""
SILENT_HEARTBEATS: Final = 2
"""Heartbeat intervals without a message after which this node checks whether a peer is still alive."""


class RaftCore:
    def __init__(
        self,
        config: RaftConfig,
        hard: HardState,
        stored: Stored,
        random: Random,
        now: float,
        applied: int = 0,
        members: Sequence[tuple[int, Configuration]] = (),
        since: float | None = None,
    ) -> None:
        """Create the core from the state that the node has found on disk. All times are monotonic, in ms.

        `hard` has the term and the vote, and `stored` gives access to the log on disk. `applied` is the index
        of the last entry that the state machine already contains. `members` lists the cluster configurations
        in the snapshot and in the later log entries, as (index, configuration). If it is empty,
        `RaftConfig.voters` applies.

        After a restart, a node must not vote for one election timeout, because a leader's lease may depend on
        that. The timeout counts from `since`, which can be any time at which the previous process had already
        exited. The default is `now`. With an earlier time, the node may vote sooner, because the time that it
        has spent loading its data counts toward the timeout.
        """
        since = now if since is None else since
        self._config = config
        self._me = config.node_id
        self._timeout = config.election_timeout_ms
        first = ((0, Configuration(config.voters)),)
        self._members = Members(config.node_id, members or first, config.incarnation)
        self._replaced: set[tuple[str, int]] = set()
        """Each peer and incarnation that a later incarnation has replaced."""
        self._random = random
        self._log = Log(stored, hard.commit, applied)
        self._hard = PersistentState(hard.term, hard.voted_for, hard.recovering)
        self.members, self.log, self.hard = self._members, self._log, self._hard
        """Internal state, which the caller may read but not change. Properties would cost more CPU time."""
        self._outbox: list[Message] = []
        self._grants: list[ReadGrant] = []

        self.role: Role = FOLLOWER
        self.leader: str | None = None
        """Leader of this term, as far as this node knows."""
        self.taken_over_in: int | None = None
        """Last term that this node started because a leader transferred leadership to it."""
        self.blockers: list[str] = []
        """Voters that this node's entries did not reach, if it has stepped down for that reason."""
        self._last_confirmed = 0
        """Last confirmed round when this node last ceased to lead."""
        self._lead: Leader | None = None
        self.reads_alone = False
        """Whether this node grants reads although it is only a candidate (see `commit_alone`)."""
        # The time spent loading the state counts toward the election timeout. But always leave an existing
        # leader enough time to contact this node.
        self._deadline = max(since + self._draw_timeout(), now + CALL_HEARTBEATS * config.heartbeat_ms)
        self._stands_at = inf
        """Value of `_deadline` when this node last decided to stand in place of another follower."""
        self._stickiness = LeaderStickiness(self._timeout, hard.term, since)
        self._terms = TermLimit(self._timeout, hard.term, now)
        self._follower = Follower(self._me, self._log, self._members, self._hard, self._outbox)
        self._election = Election(
            self._me, config.heartbeat_ms, self._members, self._log, self._hard, self._outbox
        )
        self._forwarded = ForwardedReads(self._me, self._timeout, self._outbox, self._grants, random)

        self._serial = 0
        self._writing: WriteId | None = None
        self._write_began = now
        self._writing_ms = 0.0
        """Age of the running write at the last `tick`, without the time in which this node was paused."""
        self._last_write_ms = 0.0
        self._stalled_at = inf

        self.founding_at = now + config.founding_wait_ms
        """Time from which this node may help to found a cluster."""
        self._founds_until = self._forced_until = -inf
        if self._may_found:
            self._deadline += config.founding_wait_ms
        # A sole voter elects itself immediately, but only if the configuration is known to be committed.
        # Otherwise another leader may still be serving reads under a lease that depends on a promise which
        # this node made before the restart.
        elif self._is_only_voter and self._members.index <= self._log.commit:
            self._become_candidate(now, None)

    # -- for the driver: queries ------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self._hard.term

    @property
    def voted_for(self) -> str | None:
        return self._hard.voted_for

    @property
    def recovering(self) -> bool:
        """Whether this node started with an empty directory and has not caught up yet (voters.py)."""
        return self._hard.recovering

    @property
    def is_blank(self) -> bool:
        """Whether this node belongs to no cluster: it has no log, and has not joined one."""
        return self._hard.recovering and not (self._log.last_index or self._members.is_of_cluster)

    @property
    def knows_of_cluster(self) -> bool:
        """Whether another node has shown that the cluster exists."""
        return self._members.cluster_exists

    @property
    def has_forgotten(self) -> bool:
        """Whether this node may have lost earlier votes or acknowledgements (`Members.has_forgotten`)."""
        return self._members.has_forgotten(self._me, self._hard.recovering)

    @property
    def commit(self) -> int:
        return self._log.commit

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def awaits_first_commit(self) -> bool:
        """Whether this node has the current leader's first entry, but has not heard that it is committed."""
        log = self._log
        return self.leader is not None and log.last_term == self.term and log.term(log.commit) != self.term

    def drop_tail(self) -> None:
        """Evict from memory the entries that are durable and have been returned as committed."""
        self._log.trim(0)

    @property
    def durable_index(self) -> int:
        """Index of the last entry that is fsynced on this node's disk.

        This can be lower than the commit index, because the other nodes can form a majority without this one.
        """
        return self._log.durable

    @property
    def write_ms(self) -> float:
        """Duration in ms of the running journal write so far, or of the previous one if that was longer.

        The value is only as exact as the interval of `tick`, so it is usually 0 on a healthy disk.
        """
        return max(self._writing_ms, self._last_write_ms)

    @property
    def other_voters(self) -> frozenset[str]:
        """Voters in the newest configuration, except this node."""
        return self.configuration.electors - {self._me}

    @property
    def configuration(self) -> Configuration:
        """Configuration that is in effect. It may not be committed yet."""
        return self._members.current

    @property
    def followers(self) -> dict[str, Progress]:
        """Replication progress of each follower (read-only); empty unless this node leads."""
        return self._lead.followers if self._lead is not None else {}

    def needs_snapshot(self, requesters: Collection[str] = ()) -> tuple[str, ...]:
        """Return the followers to which a snapshot may be sent; empty unless this node leads.

        They need compacted entries, or they are among the `requesters`, which have asked for a snapshot.
        """
        return self._lead.needs_snapshot(requesters) if self._lead is not None else ()

    def lowest_match(self, now: float) -> int:
        """Return the index up to which the log can be compacted without making a follower need a snapshot.

        That is the lowest match index of the reachable followers, not counting those that need a snapshot
        already. If there is no such follower, or this node is not the leader, the result is the commit index.
        """
        return self._lead.lowest_match(now) if self._lead is not None else self._log.commit

    @property
    def transferring_to(self) -> str | None:
        transfer = self._lead.transfer if self._lead is not None else None
        return transfer.target if transfer is not None else None

    @property
    def next_round(self) -> int:
        """Number of this leader's next round. Once `has_confirmed` it, this node is known to lead now."""
        assert self._lead is not None
        return self._lead.rounds.number + 1

    def has_confirmed(self, number: int) -> bool:
        """Return whether a majority has answered a round of the last term that this node has led."""
        return number <= (self._last_confirmed if self._lead is None else self._lead.rounds.confirmed)

    def has_valid_lease(self, now: float) -> bool:
        """Return whether the lease holds, so that a read at `commit` needs no ReadIndex round."""
        return self._lead is not None and self._lead.has_valid_lease(now)

    def lease_until(self) -> float:
        """Return the time in ms at which the lease expires unless it is extended; -inf without a lease."""
        return self._lead.lease_until() if self._lead is not None else -inf

    def next_wakeup(self) -> float:
        """Return the time in ms when `tick` is due, if no other event comes first."""
        reads = self._forwarded.next_deadline()
        if self._lead is not None:
            return min(self._lead.next_wakeup(), self._stalled_at, reads)
        return min(self._deadline, self._election.ask_at, reads)

    # -- for the driver: actions ------------------------------------------------------------------

    def propose(self, data: bytes) -> Entry:
        """Append `data` to the log, and return the new entry.

        The proposal has succeeded once `ready` returns a committed entry with the same index and term. Raises
        NotLeader, Overloaded or Transferring.
        """
        if self._lead is None:
            raise NotLeader(self.leader)
        return self._lead.propose(data)

    def announce_next_commit(self) -> None:
        """Make the leader notify the followers without the usual delay once the next entry is committed."""
        if self._lead is not None:
            self._lead.awaited = self._log.last_index + 1

    def set_idle(self, is_idle: bool) -> None:
        """Set whether this node serves no clients. A leader may then let it lag by one heartbeat interval."""
        self._follower.set_idle(is_idle)

    def hurry(self) -> None:
        """Let the spare followers get their entries now, because a commit is late (`Ready.hurry_at`)."""
        if self._lead is not None:
            self._lead.spares.use_all()

    def replicate_to_all(self) -> None:
        """Let no follower be spare for a while, because a client waits for more copies than a majority."""
        if self._lead is not None:
            self._lead.spares.suspend()

    def commit_notices(self, peer: str | None = None) -> list[Message]:
        """Return messages that announce `commit` to `peer`, or to all followers. Empty unless leading."""
        if self._lead is None:
            return []
        if peer is None:
            self._lead.notice_commit()
        else:
            self._lead.notice_commit_to(peer)
        messages = [*self._outbox]
        self._outbox.clear()
        return messages

    def commit_alone(self) -> None:
        """Let the only voter of a cluster serve reads, although it cannot write to its disk.

        A node that restarts on a full disk cannot store a new term, so it stays a candidate and commits
        nothing. If it is the only voter, this call commits the entries on its disk and allows reads. That is
        safe, because no other node can be elected without this node's log, or commit without this node's
        disk. So the entries on this disk can never be replaced, and they include every acknowledged write.
        The node appends and sends nothing in the new term, since a restart may forget that term.

        The call does nothing while the membership change that made this node the only voter is uncommitted,
        because the previous voters could still elect a leader.
        """
        if self.role is CANDIDATE and self._is_only_voter and self._members.index <= self._log.commit:
            self._log.commit_to(max(self._log.commit, self._log.durable))
            self.reads_alone = not self._hard.recovering

    def read(self, read_id: int, now: float) -> None:
        """Request a linearizable read. A later `Ready` has a `ReadGrant` that allows or denies the read."""
        if self._lead is not None:
            self._lead.read(read_id, None, now)
        elif self.reads_alone:
            self._grants.append(ReadGrant(read_id, self._log.commit))
        elif self.leader is None:
            self._grants.append(ReadGrant(read_id, None))
        else:
            self._forwarded.ask(read_id, self.leader, self._hard.term, now)

    def successor(self, target: str | None, now: float) -> str:
        """Return the node that would take over in a leadership transfer.

        That is `target`, or the follower with the most complete log if `target` is None. Raises NotLeader,
        Transferring or NoSuccessor.
        """
        if self._lead is None:
            raise NotLeader(self.leader)
        return self._lead.successor(target, now)

    def successors(self, now: float) -> list[str]:
        """Return the nodes that `successor` would accept, best first. Empty unless this node leads."""
        return [] if self._lead is None else self._lead.successors(now)

    def transfer(self, target: str | None, now: float) -> None:
        """Start a leadership transfer to the node that `successor` returns. Raises the same errors."""
        if self._lead is None:
            raise NotLeader(self.leader)
        self._lead.begin_transfer(target, self.write_ms, now)

    def change(self, wanted: Configuration, now: float) -> None:
        """Start a membership change to `wanted`. Raises NotLeader, ChangeRefused or Transferring."""
        if self._lead is None:
            raise NotLeader(self.leader)
        self._lead.change(wanted, now)

    def can_install(self, index: int) -> bool:
        """Return whether a snapshot at `index` is useful: this node does not lead, and has committed less."""
        return index > self._log.commit and self._lead is None

    def install(self, index: int, term: int, now: float, configuration: Configuration | None = None) -> bool:
        """Tell the core that a snapshot from the leader is on disk, and ends with entry (`index`, `term`).

        Return False, and change nothing, if `can_install` is false. Otherwise the entries up to `index` count
        as committed and applied. If the log does not contain that entry, the whole log is discarded (§7), and
        `Persist.reset` in the next disk write tells the journal to do the same. `configuration` has the
        members according to the snapshot.
        """
        if not self.can_install(index):
            return False
        committed = self._log.commit
        replaced = self._log.install(index, term)
        if replaced:
            # An uncommitted membership change disappears with the log that held it.
            self._members.cut(committed + 1)
        self._members.installed(index, configuration, replaced=replaced)
        self._follower.installed(index, replaced=replaced)
        if replaced and (self.role is CANDIDATE or self._election.in_pre_vote):
            self._become_follower(self._hard.term, None, now)  # the campaign was based on the old log
        return True

    def persisted(self, mark: WriteId, now: float) -> None:
        """Handle the journal's report that the write `mark` is on disk."""
        if mark != self._writing:
            return  # a stale report, which says nothing about the entries that are in the log now
        self._writing = None
        self._last_write_ms = self._writing_ms
        self._writing_ms = 0.0
        self._stalled_at = inf
        self._log.end_write()
        was_durable = self._hard.durable
        self._hard.end_write(self._outbox)
        if self._lead is not None:
            # This node's disk is usually the first, and a follower's acknowledgement completes the majority.
            may_commit = self._lead.highest_ack > self._log.commit or self._members.voters.alone
            if may_commit and self._log.durable > self._log.commit:
                self._lead.advance_commit(now)
        elif self.leader is None and self._hard.durable and not was_durable:
            # The requests for votes, or this node's vote, leave only now (election.py).
            self._deadline = max(self._deadline, now + self._patience)
            if self.role is CANDIDATE:
                self._count_vote(self._me, self._hard.recovering, now)

    def store_commit(self) -> None:
        """Make `ready` ask for a journal write even if only the commit index has changed."""
        self._hard.written = False

    def silent(self, now: float) -> tuple[str, ...]:
        """Return the peers that have sent nothing for two heartbeat intervals.

        A follower watches only its leader, and a leader watches its connected followers. The caller can then
        check whether such a peer is merely busy, and prevent an election by calling `alive`.
        """
        since = now - SILENT_HEARTBEATS * self._config.heartbeat_ms
        if self._lead is not None:
            return self._lead.silent(since)
        leads = self.leader is not None and self._stickiness.heard <= since
        return (self.leader,) if leads and self.leader is not None else ()

    def alive(self, peer: str, now: float) -> None:
        """Record that `peer` is running, although it is too busy to send Raft messages.

        This prevents an election while, for example, a long command blocks the peer. On a follower whose
        leader is `peer`, the election timer restarts. On a leader, `peer` counts as reachable, so the leader
        does not step down.

        A wrong call cannot harm safety. The follower only refuses to vote for longer. The leader's lease is
        not extended, and still expires unless a majority answers the heartbeats.
        """
        if self._lead is not None:
            if peer in self._lead.followers:
                self._lead.followers[peer].alive = now
        elif self.role is FOLLOWER and peer == self.leader:
            self._stickiness.heard = now
            self._deadline = now + self._draw_timeout()
            self._election.withdraw()

    def on_busy_heartbeat(self, sender: str, term: int, now: float) -> None:
        """Handle a message by which a peer with a blocked event loop says that it is still running.

        `term` is the term that `sender` leads, or 0 if `sender` is not a leader. A follower that gets the
        message from its current leader restarts its election timer. A leader that gets it from a follower
        counts that follower as reachable. No lease is extended.
        """
        if term == (self._hard.term if self._lead is None else 0):
            self.alive(sender, now)

    def on_dead_link(self, peer: str, now: float) -> None:
        """Handle a connection to or from `peer` that has carried no data, although `peer` is alive."""
        if self._lead is not None:
            self._lead.delivery.on_dead_link(peer, now)

    def excuse_followers(self) -> None:
        """Give the followers more time to store entries, so that this leader does not step down.

        A leader normally steps down if too many followers keep losing the entries that they are sent
        (delivery.py). That is pointless while no other leader could be elected, for example because most
        disks are full. Call this repeatedly for as long as that is so.
        """
        if self._lead is not None:
            self._lead.delivery.restart()

    def resumed(self, paused_ms: float, now: float) -> None:
        """Extend the timeouts after this node's event loop was blocked for `paused_ms`.

        The node could not receive anything in that time, so the silence does not mean that a peer is down.
        """
        self._stalled_at += paused_ms
        self._write_began = min(self._write_began + paused_ms, now)
        if self._lead is not None:
            self._lead.resumed(paused_ms)
        elif self._stickiness.heard <= now - paused_ms:
            self._deadline += paused_ms

    def peer_lost(self, peer: str, now: float) -> None:
        """Handle a broken connection to `peer`, which is usually the first sign that the peer has crashed."""
        if self._lead is not None:
            if peer in self._lead.followers:
                self._lead.peer_lost(peer, now)
        elif peer == self.leader:
            # Start an election early, but not before the promise to this leader has expired, because the
            # leader's lease depends on that promise. All followers notice the loss at the same time, so the
            # jitter keeps them from splitting the vote.
            soonest = self._stickiness.heard + self._timeout * self._random.uniform(EARLIEST, 1.15)
            self._deadline = min(self._deadline, soonest)
            self._forwarded.fail()

    def peer_met(self, peer: str, incarnation: int, now: float) -> None:
        """Record the incarnation (the random ID of the data directory) that a peer reports on connecting.

        A changed incarnation means that the peer has lost its disk. The core then discards the messages that
        wait for the peer, and a leader forgets what the peer has acknowledged. If the incarnation is one that
        the peer had before, the peer was started from an older copy of its directory (`begin_recovery`).

        Call this before passing on any message of the new connection. The caller must also ensure that no
        later message comes from the old incarnation, and that no message for the old incarnation reaches the
        new one.
        """
        known = self._members.incarnations.get(peer)
        self._members.incarnations[peer] = incarnation
        if known is None or known == incarnation:
            return
        self._replaced.add((peer, known))
        self._hard.drop(peer)
        self._outbox[:] = [message for message in self._outbox if message.to != peer]
        if self._lead is not None and peer in self._lead.followers:
            self._lead.peer_incarnation_changed(peer, now, is_old=(peer, incarnation) in self._replaced)

    def begin_recovery(self, incarnation: int) -> None:
        """Treat this follower like a node that has lost its disk, because its data directory is outdated.

        That happens when a node is started from an old copy of its directory, and so has forgotten votes and
        entries (voters.py). `incarnation` is the directory's new random ID. The caller must store that ID
        first, and then reconnect to all peers to report it.
        """
        self._members.incarnations[self._me] = incarnation
        self._hard.begin_recovery()
        self._follower.begin()
        self._election.withdraw()

    def fail_reads(self) -> None:
        """Deny all reads that no leader has confirmed yet."""
        self._forwarded.fail()
        if self._lead is not None:
            self._lead.fail_reads()

    def found(self, until: float, *, at: float = inf, is_forced: bool = False) -> None:
        """Let this blank node stand for the first election of a new cluster, up to the time `until`.

        The node first stands at the time `at`, or at its next election timeout. With `is_forced`, it
        disregards any existing cluster in that time.
        """
        if at >= self._founds_until:  # a repeated command must not restart the election
            self._deadline = min(self._deadline, at)
        self._founds_until = until
        if is_forced:
            self._forced_until = until
            self._members.cluster_exists = False

    def cluster_exists(self, now: float) -> None:
        """Record that another node knows of an existing cluster, so that this node bootstraps no new one."""
        if now >= self._forced_until:
            self._members.cluster_exists = True

    def peer_back(self, peer: str, now: float) -> None:
        """Handle a restored connection to `peer`."""
        if self._lead is not None and peer in self._lead.followers:
            self._lead.peer_back(peer, now)

    def tick(self, now: float) -> None:
        """Handle timeouts and heartbeats that are due.

        Pass any messages that have arrived to `step` first.
        """
        if now >= self._forwarded.next_deadline() and not self._is_member(self._me):
            self._forwarded.fail()  # a removed node gets no reply from the leader
        self._forwarded.ask_again(now)
        if self._writing is not None:
            self._writing_ms = now - self._write_began
        if self._lead is not None:
            self._tick_leader(self._lead, now)
        elif now >= self._deadline:
            self._campaign(now)
        elif now >= self._election.ask_at:
            self._election.ask(now)

    @property
    def has_more(self) -> bool:
        """Whether `ready` has more work. One `Ready` holds only a limited size of committed entries."""
        return self._log.applying_index < self._log.commit or bool(self._outbox or self._grants)

    @property
    def must_write(self) -> bool:
        """Whether there is something that no journal write has been asked for yet."""
        return not (self._hard.written and self._log.written == self._log.last_index)

    def ready(self, now: float) -> Ready | None:
        """Return the next work for the driver, or None. Call it after each event, and while `has_more`."""
        hurry_at = self._deadline if self._deadline == self._stands_at else inf
        if self._lead is not None:
            self._lead.flush(now)
            hurry_at = self._lead.spares.hurry_at
            if self._lead.removed:
                self._lead.hand_over_after_removal(now)
                self._become_follower(self._hard.term, None, now)
        elif self.leader is not None:
            self._follower.send_ack(self.leader, self._stickiness.heard_round[1])
        log = self._log
        persist = None
        committed: tuple[Entry, ...] = ()
        if self._writing is None and self.must_write:
            persist = self._begin_write(now)
        if log.applying_index < log.commit:
            committed = log.next_committed(self._config.apply_bytes)
            if self._members.changing:
                self._members.committed(self._log.commit)
            if self._log.tail_bytes > self._config.tail_bytes:
                self._log.trim(self._config.tail_bytes)
        if not (self._outbox or persist or committed or self._grants):
            return None
        ready = Ready(tuple(self._outbox), persist, committed, tuple(self._grants), hurry_at)
        self._outbox.clear()
        self._grants.clear()
        return ready

    # -- the disk ---------------------------------------------------------------------------------

    def _begin_write(self, now: float) -> Persist:
        """Return the next disk write, with the term, the vote and all unwritten entries."""
        reset, entries = self._log.begin_write()
        self._hard.begin_write()
        self._serial += 1
        self._writing = WriteId(self._serial, self._hard.term, self._log.last_index)
        self._write_began = now
        size = size_of(entries)
        self._stalled_at = now + STALL_TIMEOUTS * self._timeout + size / WRITTEN_PER_MS
        hard = self._hard
        return Persist(
            self._writing, hard.term, hard.voted_for, self._log.commit, entries, hard.recovering, reset
        )

    # -- messages ---------------------------------------------------------------------------------

    def step(self, message: Message, now: float) -> None:
        """Handle a Raft message from a peer. Late, duplicate, reordered or invalid messages do no harm.

        Requests are accepted even from a node that is not in this node's configuration, because that
        configuration may be out of date (§6). Authentication is the job of the connection, which verifies the
        cluster secret if one is set.
        """
        if message.to != self._me or message.sender == self._me:
            return
        if message.term > self._hard.term and not self._may_raise_term(message, now):
            return
        match message:
            case Append():
                self._on_append(message, now)
            case AppendReply():
                if self._same_term(message.term, now) and self._lead is not None:
                    self._lead.on_reply(message, now)
            case PreVote():
                self._on_pre_vote(message, now)
            case PreVoteReply():
                self._on_pre_vote_reply(message, now)
            case Vote():
                self._on_vote(message, now)
            case VoteReply():
                self._on_vote_reply(message, now)
            case TimeoutNow():
                self._on_timeout_now(message, now)
            case ReadIndex():
                self._on_read_index(message, now)
            case ReadIndexReply():
                self._on_read_index_reply(message)

    def _may_raise_term(self, message: Message, now: float) -> bool:
        """Return whether to process a message whose term is higher than this node's.

        The message is ignored if terms are rising faster than term_limit.py allows, which keeps a faulty peer
        from using up all term numbers. A reply from a node that is not a member is ignored too: this node
        sends requests only to members, so it expects no such reply.
        """
        if isinstance(message, AppendReply | PreVoteReply | VoteReply) and not self._is_member(
            message.sender
        ):
            return False
        return self._terms.allows(message.term, self._hard.term, now)

    def _is_member(self, node: str) -> bool:
        return node in self._members.current.everybody

    def _same_term(self, term: int, now: float) -> bool:
        """Return whether `term` is the current term.

        A higher term makes this node a follower first (§5.1).
        """
        if term > self._hard.term:
            self._become_follower(term, None, now)
        return term == self._hard.term

    def _become_follower(self, term: int, leader: str | None, now: float) -> None:
        """Become a follower in `term`. `leader` is None if the leader is not known yet."""
        if term > self._hard.term:
            self._hard.set(term, None)
            self._follower.begin()
        if self._lead is not None:
            self._lead.fail_reads()
            self._last_confirmed = self._lead.rounds.confirmed
            self._lead = None
            self._deadline = now + self._draw_timeout()
        if leader != self.leader:
            self._forwarded.fail()
        self.role = FOLLOWER
        self.reads_alone = False
        self.leader = leader
        self._election.withdraw()

    # -- following ----------------------------------------------------------------------------------

    def _on_append(self, message: Append, now: float) -> None:
        if message.term < self._hard.term:
            # Reply with the current term, so that a leader that was cut off and replaced steps down.
            # The sender may lead the current term by now, and must not take the old round for a new one.
            recovering = self._hard.recovering
            reply = AppendReply(self._me, message.sender, self._hard.term, 0, None, recovering=recovering)
            self._outbox.append(reply)
            return
        if message.term == self._hard.term and self.leader not in (None, message.sender):
            if self._lead is not None and self._is_member(message.sender):
                raise FatalError(
                    f"two leaders in term {message.term}: {self._me} and {message.sender}. Raft allows only "
                    "one, so their data may differ, and this node exits. Keep the data directories and log "
                    "files of both nodes, and report this as a bug"
                )
            return
        continues = message.prev_index == self._log.last_index and message.prev_term == self._log.last_term
        if not continues and (
            self._log.differs_below_commit(message.prev_index, message.prev_term, message.entries)
            or any(map(self._log.has_other_version, message.entries))
        ):
            if self._is_member(message.sender):
                raise LeaderLacksWrites(message.sender)
            return  # the sender leads another cluster, so this node's log is not at fault
        if message.term > self._hard.term or self.leader != message.sender or self.role is not FOLLOWER:
            self._become_follower(message.term, message.sender, now)
        if self._election.ask_at != inf:
            self._election.withdraw()
        self._stickiness.heard_leader(message.term, message.round, now)
        self._deadline = now + self._patience
        self._follower.handle_append(message, self._stickiness.heard_round[1])

    # -- promises -------------------------------------------------------------------------------------

    def _in_lease(self, now: float) -> bool:
        """Return whether this node must refuse to vote, because a leader may be serving reads under a lease.

        A follower refuses for one election timeout after the last message from its leader. A leader refuses
        for one election timeout after it sent the last heartbeat that a majority has answered.
        """
        if self._lead is not None:
            return now < self._lead.rounds.confirmed_sent + self._timeout
        return self._stickiness.blocks_votes(now)

    def _released(self, term: int, round_number: int, now: float) -> bool:
        """Return whether a leadership transfer allows this node to vote, despite the old leader's lease.

        A node normally refuses to vote shortly after a heartbeat, because the leader bases its lease on that
        heartbeat. Heartbeats are numbered. The leader of `term`, when it began the transfer, promised not to
        base a lease on any heartbeat up to the number `round_number`.

        Return False if this node has received a heartbeat with a higher number or term, because the transfer
        was then aborted or is over, and a new lease may exist. Also return False if this node has just
        restarted, and so cannot know which heartbeats it has received.
        """
        if self._stickiness.is_forgotten(term, now):
            return False
        lead = self._lead
        ruled = self._stickiness.heard_round if lead is None else (self._hard.term, lead.rounds.number)
        return (term, round_number) >= ruled

    # -- elections (§5.2; PreVote: thesis §9.6) ---------------------------------------------------------

    def _draw_timeout(self) -> float:
        """Return a new random election timeout in ms. It applies until the next election."""
        self._patience = self._timeout * self._random.uniform(1, 2)
        return self._patience

    @property
    def _is_only_voter(self) -> bool:
        """Whether this node can elect itself, because the cluster has no other voter.

        The value is False for a sole voter that has lost its disk, because its log may be missing committed
        entries (voters.py). It is True for a sole voter whose disk is empty because it is bootstrapping a new
        cluster.
        """
        return self._members.voters.alone and (self._may_found or not self._hard.recovering)

    @property
    def _may_found(self) -> bool:
        """Whether this node may help to bootstrap a cluster: it has no log, and knows of no cluster."""
        return self._hard.recovering and not self._log.last_index and self._members.may_found

    def _campaign(self, now: float) -> None:
        """Start an election after a timeout. A pre-vote comes first, because a failed one raises no term."""
        self._deadline = now + self._draw_timeout()
        if self.role is CANDIDATE and not self._hard.durable:
            return  # the last vote is still being written, and another term would only queue behind it
        awaits_order = self.is_blank and now >= self._founds_until
        if awaits_order or not (self._hard.durable and self._members.may_stand(self._log.commit)):
            self._become_follower(self._hard.term, None, now)  # this node may not lead, or not yet
            return
        if self._is_only_voter:
            self._become_candidate(now, None)
            return
        if self.role is not CANDIDATE:  # a candidate still counts the votes that slow disks have delayed
            self._become_follower(self._hard.term, None, now)
        self._election.start_pre_vote(now)

    def _become_candidate(self, now: float, handed_over: TimeoutNow | None) -> None:
        """Start an election in the next term.

        In a leadership transfer, `handed_over` is the message by which the leader has asked this node to take
        over. For any other election, it is None. The vote requests are sent, and the node's own vote counts,
        only once the new term is on disk.
        """
        if self.leader is not None:
            self._forwarded.fail()
        self._hard.set(self._hard.term + 1, self._me)
        self.role = CANDIDATE
        self.leader = None
        self._deadline = now + self._draw_timeout()
        self._follower.begin()
        self._election.start_vote(handed_over.round if handed_over is not None else None, now)

    def _on_pre_vote(self, message: PreVote, now: float) -> None:
        granted = (
            message.term > self._hard.term
            and self._hard.durable  # the next term would void a vote that is still being written
            and not self._in_lease(now)
            and self._may_elect(message, now)
        )
        if granted and self._election.yields_to(message):
            self._election.withdraw()
        if self._should_stand_for(message):
            self._deadline = min(self._deadline, max(now, self._stickiness.heard + EARLIEST * self._timeout))
            self._stands_at = self._deadline
        term = message.term if granted else self._hard.term
        self._outbox.append(PreVoteReply(self._me, message.sender, term, granted, self._hard.recovering))

    def _should_stand_for(self, message: PreVote) -> bool:
        """Return whether another follower misses this node's leader, but has too short a log to replace it.

        A spare follower (spares.py) usually has. If this node then waited for its own random timeout, a
        failover would no longer take the shorter of the two timeouts. So it stands in the other's place, as
        soon as its promise to the leader has expired. A message from the leader cancels that.
        """
        return (
            self.role is FOLLOWER
            and self.leader is not None
            and message.term == self._hard.term + 1
            and message.sender in self._members.voters.ids
            and not self._log.up_to_date(message.last_index, message.last_term)
        )

    def _on_pre_vote_reply(self, message: PreVoteReply, now: float) -> None:
        if not message.granted:
            if message.term > self._hard.term:
                self._become_follower(message.term, None, now)
        elif message.term == self._hard.term + 1 and self._election.record_pre_vote(
            message.sender, message.recovering
        ):
            self._become_candidate(now, None)

    def _may_elect(self, message: PreVote | Vote, now: float) -> bool:
        """Return whether the candidate's log is up to date enough to get this node's vote (§5.4.1).

        A candidate with an empty log would bootstrap a new cluster, so further rules apply to it. It gets no
        vote if this node knows of an existing cluster, or has started too recently to know
        (`founding_wait_ms`). It also gets no vote if it is not among the configured voters, because it may be
        a removed member that still has its old settings.
        """
        members = self._members
        if not message.last_index and (
            now < self.founding_at or not members.may_found or message.sender not in members.current.voters
        ):
            return False
        return self._log.up_to_date(message.last_index, message.last_term)

    def _on_vote(self, message: Vote, now: float) -> None:
        if message.term >= self._hard.term and self._in_lease(now):
            released = message.transfer and self._released(message.term - 1, message.round, now)
            if not released:
                return  # do not adopt the higher term either, because that would depose a healthy leader
        if message.term > self._hard.term:
            self._become_follower(message.term, None, now)
        granted = (
            message.term == self._hard.term
            and self._hard.voted_for in (None, message.sender)
            and self._may_elect(message, now)
        )
        if not granted:
            reply = VoteReply(
                self._me, message.sender, self._hard.term, granted=False, recovering=self._hard.recovering
            )
            self._outbox.append(reply)
            return
        self._deadline = now + self._draw_timeout()
        self._election.withdraw()
        if self._hard.voted_for is None:
            self._hard.set(self._hard.term, message.sender)
        reply = VoteReply(
            self._me, message.sender, self._hard.term, granted=True, recovering=self._hard.recovering
        )
        self._hard.send_when_durable(reply, self._outbox)

    def _on_vote_reply(self, message: VoteReply, now: float) -> None:
        if self._same_term(message.term, now) and message.granted and self.role is CANDIDATE:
            self._count_vote(message.sender, message.recovering, now)

    def _count_vote(self, voter: str, recovering: bool, now: float) -> None:
        if self._election.record_vote(voter, recovering):
            self._become_leader(now)

    def _become_leader(self, now: float) -> None:
        if self._hard.voted_for != self._me:
            raise InvariantViolation(
                f"this node would lead term {self._hard.term}, in which it voted for {self._hard.voted_for}"
            )
        founds = self._hard.recovering and not self._log.last_index
        if self._hard.recovering:
            self._hard.finish_recovery(self._me)  # all voters have voted for this node
        self.role = LEADER
        self.reads_alone = False
        self.blockers = []
        self.leader = self._me
        self._election.withdraw()
        self._lead = Leader(
            self._config,
            self._hard.term,
            self._members,
            self._log,
            self._outbox,
            self._grants,
            now,
            founds=founds,
        )

    def _on_timeout_now(self, message: TimeoutNow, now: float) -> None:
        if message.term != self._hard.term or message.sender != self.leader or self._hard.recovering:
            return
        if not self._members.may_stand(self._log.commit):
            return
        # Ignore an old transfer: if the leader has sent later rounds since, it has aborted the transfer.
        if not self._in_lease(now) or self._released(message.term, message.round, now):
            self._become_candidate(now, message)
            self.taken_over_in = self._hard.term

    # -- leading ------------------------------------------------------------------------------------------

    def _tick_leader(self, lead: Leader, now: float) -> None:
        if now >= lead.quorum_lost_at():
            self._become_follower(self._hard.term, None, now)
            return
        if blockers := lead.blockers(now):
            self._become_follower(self._hard.term, None, now)
            self.blockers = blockers
            # This node has the longest log, and votes are small messages, so it would often win again. But it
            # must not wait for ever, because it may be the only node that can win.
            self._deadline += YIELD_TIMEOUTS * self._timeout
            return
        lead.tick(now)
        if now >= self._stalled_at:
            self._stalled_at = now + STALL_TIMEOUTS * self._timeout
            successor = lead.best_successor(now)
            if lead.transfer is None and successor and lead.has_faster_disk(successor, self._writing_ms):
                # This node's disk is stalled, but the successor's is not. Heartbeats need no disk, so without
                # a transfer this node would stay leader. If the successor is slow too, then all disks are
                # slow or the entry is large, and a transfer would not help.
                lead.begin_transfer(successor, self.write_ms, now)

    # -- reads through the leader (thesis §6.4) --------------------------------------------------------------

    def _on_read_index(self, message: ReadIndex, now: float) -> None:
        if self._lead is not None and self._is_member(message.sender):
            self._lead.read(message.read_id, message.sender, now)
        else:
            self._outbox.append(
                ReadIndexReply(self._me, message.sender, self._hard.term, message.read_id, None)
            )

    def _on_read_index_reply(self, message: ReadIndexReply) -> None:
        # A read index names an entry of the leader's own term. If this node has committed an older entry
        # there, the read would return data that the leader does not have.
        log = self._log
        is_committed = message.index is not None and message.index <= log.commit
        if is_committed and log.last_term < message.term and message.sender == self.leader:
            raise LeaderLacksWrites(message.sender)
        self._forwarded.answered(message.read_id, message.index)
