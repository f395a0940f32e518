"""Raft core: takes messages, time and disk reports, and returns a `Ready`. It does no I/O and never waits.

This module has the rules that hold in every role: terms, and which votes are given. leader.py has the leader,
follower.py how a follower handles its leader's log, election.py the candidate's side of an election.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from random import Random
from typing import Final

from ironkv.errors import FatalError
from ironkv.raft.config import HardState, NotLeader, RaftConfig
from ironkv.raft.configuration import Configuration, Members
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
"""Maximum duration of a journal write, in election timeouts. After that, the leader hands over."""
WRITTEN_PER_MS: Final = 16 << 10
"""Bytes per ms that a slow but healthy disk writes. A large write may therefore take longer."""
CALL_HEARTBEATS: Final = 2
"""Heartbeat intervals after its start in which a node expects the call of a leader, if there is one."""
SILENT_HEARTBEATS: Final = 2
"""Heartbeat intervals of silence after which this node checks whether a peer still runs."""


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
        """`members` has the configurations in the snapshot and in the log after it, each with its index.

        It is empty if there are none. `since` is a time in ms after which no earlier process of this node
        ran, for example when this one began to load its state. By default it is `now`.
        """
        since = now if since is None else since
        self._config = config
        self._me = config.node_id
        self._timeout = config.election_timeout_ms
        first = ((0, Configuration(config.voters)),)
        self._members = Members(config.node_id, members or first, config.incarnation)
        self._random = random
        self._log = Log(stored, hard.commit, applied)
        self._hard = PersistentState(hard.term, hard.voted_for, hard.recovering)
        self.members, self.log, self.hard = self._members, self._log, self._hard
        """For reading only. The driver looks at them after each event, and properties would cost calls."""
        self._outbox: list[Message] = []
        self._grants: list[ReadGrant] = []

        self.role: Role = FOLLOWER
        self.leader: str | None = None
        """Leader of this term, as far as this node knows."""
        self.taken_over_in: int | None = None
        """Last term that this node has begun because a leader transferred the leadership to it."""
        self._lead: Leader | None = None
        self.reads_alone = False
        """Whether this candidate grants reads, which it does after `commit_alone`."""
        # A node that took long to load its state has waited enough, except for the call of a present leader.
        self._deadline = max(since + self._draw_timeout(), now + CALL_HEARTBEATS * config.heartbeat_ms)
        self._stickiness = LeaderStickiness(self._timeout, hard.term, since)
        self._terms = TermLimit(self._timeout, hard.term, now)
        self._follower = Follower(self._me, self._log, self._members, self._hard, self._outbox)
        self._election = Election(
            self._me, config.heartbeat_ms, self._members, self._log, self._hard, self._outbox
        )
        self._forwarded = ForwardedReads(self._me, self._timeout, self._outbox, self._grants, random)

        self._serial = 0
        self._writing: WriteId | None = None
        self._stalled_at = inf

        self._founding_at = now + config.founding_wait_ms
        if self._may_found:
            self._deadline += config.founding_wait_ms
        # Wait until the configuration is known to be committed. Until then another leader may read under a
        # lease that rests on a promise this node made before its restart.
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
        """Whether this node is recovering: it started with an empty directory and lags (voters.py)."""
        return self._hard.recovering

    @property
    def commit(self) -> int:
        return self._log.commit

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def tail_bytes(self) -> int:
        """Size of the log's newest entries, which stay in memory."""
        return self._log.tail_bytes

    def drop_tail(self) -> None:
        """Drop the entries from memory that are durable and were returned as committed."""
        self._log.trim(0)

    @property
    def durable_index(self) -> int:
        """Highest index that is durable on this node's disk.

        May lie behind `commit`, which needs a majority only.
        """
        return self._log.durable

    @property
    def other_voters(self) -> frozenset[str]:
        """The nodes beside this one that vote in the newest configuration."""
        return self.configuration.electors - {self._me}

    @property
    def configuration(self) -> Configuration:
        """Configuration in force. It may not be committed yet."""
        return self._members.current

    @property
    def followers(self) -> dict[str, Progress]:
        """Progress of each follower, for reading only; empty unless this node leads."""
        return self._lead.followers if self._lead is not None else {}

    def needs_snapshot(self) -> tuple[str, ...]:
        """Return the connected followers that need a snapshot; empty unless this node leads."""
        return self._lead.needs_snapshot() if self._lead is not None else ()

    def lowest_match(self, now: float) -> int:
        """Return the highest index that every reachable follower has, apart from those that need a snapshot.

        Compaction that keeps the entries above it makes only unreachable followers need a snapshot. If this
        node does not lead, the result is `commit`.
        """
        return self._lead.lowest_match(now) if self._lead is not None else self._log.commit

    @property
    def transferring_to(self) -> str | None:
        transfer = self._lead.transfer if self._lead is not None else None
        return transfer.target if transfer is not None else None

    def lease_holds(self, now: float) -> bool:
        """Return whether a read at `commit` is linearizable now, without a round."""
        return self._lead is not None and self._lead.lease_holds(now)

    def lease_until(self) -> float:
        """Return the time in ms at which the lease ends without new events; -inf if there is no lease."""
        return self._lead.lease_until() if self._lead is not None else -inf

    def next_wakeup(self) -> float:
        """Return the time in ms when `tick` is due, if no other event comes first."""
        reads = self._forwarded.next_deadline()
        if self._lead is not None:
            return min(self._lead.next_wakeup(), self._stalled_at, reads)
        return min(self._deadline, self._election.ask_at, reads)

    # -- for the driver: actions ------------------------------------------------------------------

    def propose(self, data: bytes) -> Entry:
        """Append a batch to the log. The entry's index and term later show whether it was committed."""
        if self._lead is None:
            raise NotLeader(self.leader)
        return self._lead.propose(data)

    def announce_next_commit(self) -> None:
        """Tell the followers without the usual delay when the next entry is committed, if this node leads."""
        if self._lead is not None:
            self._lead.awaited = self._log.last_index + 1

    def commit_notices(self, peer: str | None = None) -> list[Message]:
        """Return the messages that tell `commit` to `peer`, or to all followers. Only a leader has any."""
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
        """Commit the durable log and grant reads, if this node is the only voter and waits for its own vote.

        This is for a disk that is too full to store a new term. No other node can be elected without this
        log, or commit anything without this disk. So the durable entries are final, and include every
        acknowledged write. Nothing is appended or sent in the new term, which a restart may forget.

        The configuration must be committed. Otherwise the voters of the previous one may elect a leader.
        """
        if self.role is CANDIDATE and self._is_only_voter and self._members.index <= self._log.commit:
            self._log.commit = max(self._log.commit, self._log.durable)
            self.reads_alone = not self._hard.recovering

    def read(self, read_id: int, now: float) -> None:
        """Request a linearizable read. A later Ready grants it, or says that it cannot be granted."""
        if self._lead is not None:
            self._lead.read(read_id, None, now)
        elif self.reads_alone:
            self._grants.append(ReadGrant(read_id, self._log.commit))
        elif self.leader is None:
            self._grants.append(ReadGrant(read_id, None))
        else:
            self._forwarded.ask(read_id, self.leader, self._hard.term, now)

    def successor(self, target: str | None, now: float) -> str:
        """Return the node that would take over leadership.

        It is `target`, or the follower with the most complete log if `target` is None. Raises NotLeader,
        Transferring or NoSuccessor.
        """
        if self._lead is None:
            raise NotLeader(self.leader)
        return self._lead.successor(target, now)

    def successors(self, now: float) -> list[str]:
        """Return the nodes that `successor` accepts, the best one first. Only a leader has any."""
        return [] if self._lead is None else self._lead.successors(now)

    def transfer(self, target: str | None, now: float) -> None:
        """Hand leadership to `successor`. Raises what `successor` raises."""
        if self._lead is None:
            raise NotLeader(self.leader)
        self._lead.begin_transfer(target, now)

    def change(self, wanted: Configuration, now: float) -> None:
        """Begin the change to the configuration `wanted`. Raises NotLeader, ChangeRefused or Transferring."""
        if self._lead is None:
            raise NotLeader(self.leader)
        self._lead.change(wanted, now)

    def can_install(self, index: int) -> bool:
        """Return whether a snapshot at `index` is of use: this node does not lead, and has committed less."""
        return index > self._log.commit and self._lead is None

    def install(self, index: int, term: int, now: float, configuration: Configuration | None = None) -> bool:
        """Continue from a snapshot on this node's disk: the committed state at entry (`index`, `term`).

        Returns False, and changes nothing, unless `can_install`.
        Otherwise entries up to `index` are not returned as committed any more, and `Persist.reset` may tell
        the journal to start anew.
        """
        if not self.can_install(index):
            return False
        committed = self._log.commit
        replaced = self._log.install(index, term)
        if replaced:
            # A change that was never committed is gone with the log that held it.
            self._members.cut(committed + 1)
        self._members.installed(index, configuration, replaced=replaced)
        self._follower.installed(index, replaced=replaced)
        if replaced and (self.role is CANDIDATE or self._election.in_pre_vote):
            self._become_follower(self._hard.term, None, now)  # it asked for votes with the replaced log
        return True

    def persisted(self, mark: WriteId, now: float) -> None:
        """Handle the journal's report that the write `mark` is on disk."""
        if mark != self._writing:
            return  # not the write in progress: it vouches for nothing that is in the log now
        self._writing = None
        self._stalled_at = inf
        self._log.end_write()
        self._hard.end_write(self._outbox)
        if self._lead is not None:
            if self._log.durable > self._log.commit:
                self._lead.advance_commit(now)
        elif self.role is CANDIDATE and self._hard.durable:
            self._count_vote(self._me, self._hard.recovering, now)

    def store_commit(self) -> None:
        """Let `ready` ask for a journal write even if only the commit index has changed."""
        self._hard.written = False

    def silent(self, now: float) -> tuple[str, ...]:
        """Return silent peers that may soon cause an election: the leader, or this leader's followers."""
        since = now - SILENT_HEARTBEATS * self._config.heartbeat_ms
        if self._lead is not None:
            return self._lead.silent(since)
        leads = self.leader is not None and self._stickiness.heard <= since
        return (self.leader,) if leads and self.leader is not None else ()

    def alive(self, peer: str, now: float) -> None:
        """Handle a busy heartbeat: `peer` runs, though it sends no Raft messages.

        A follower keeps it as leader; a leader counts it as present. No lease, vote or acknowledgement rests
        on this. A follower only extends its promise not to vote for another node. A longer promise cannot
        break the lease that rests on it. A leader only stays in office. Its lease still ends when no majority
        answers its rounds.
        """
        if self._lead is not None:
            if peer in self._lead.followers:
                self._lead.followers[peer].alive = now
        elif self.role is FOLLOWER and peer == self.leader:
            self._stickiness.heard = now
            self._deadline = now + self._draw_timeout()
            self._election.withdraw()

    def on_busy_heartbeat(self, sender: str, term: int, now: float) -> None:
        """Handle a busy heartbeat: `sender` runs, and leads `term` (0 if it does not lead)."""
        if self._lead is not None or term == self._hard.term:
            self.alive(sender, now)

    def resumed(self, paused_ms: float, now: float) -> None:
        """Extend timeouts after this node's event loop was blocked. Silence in that time proves nothing."""
        self._stalled_at += paused_ms
        if self._lead is not None:
            self._lead.resumed(paused_ms)
        elif self._stickiness.heard <= now - paused_ms:
            self._deadline += paused_ms

    def peer_lost(self, peer: str, now: float) -> None:
        """Handle a broken connection to `peer`: usually the first sign of a dead process."""
        if self._lead is not None:
            if peer in self._lead.followers:
                self._lead.peer_lost(peer, now)
        elif peer == self.leader:
            # Wait until the promise to this leader has ended, because its lease rests on that. The jitter
            # keeps the followers, which all notice the loss at once, from splitting the vote.
            soonest = self._stickiness.heard + self._timeout * (1 + self._random.uniform(0.01, 0.15))
            self._deadline = min(self._deadline, soonest)
            self._forwarded.fail()

    def peer_met(self, peer: str, incarnation: int, now: float) -> None:
        """Handle the incarnation of a peer's data directory, which a connection reports before any message.

        If it differs from the known one, the peer restarted with an empty disk. No message of the stale
        incarnation will arrive any more, and no message for it may reach the new one.
        """
        known = self._members.incarnations.get(peer)
        self._members.incarnations[peer] = incarnation
        if known in (None, incarnation):
            return
        self._hard.drop(peer)
        self._outbox[:] = [message for message in self._outbox if message.to != peer]
        if self._lead is not None and peer in self._lead.followers:
            self._lead.peer_incarnation_changed(peer, now)

    def cluster_exists(self) -> None:
        """Handle a sign of another node that the cluster was founded already. This node founds none then."""
        self._members.cluster_exists = True

    def peer_back(self, peer: str, now: float) -> None:
        """Handle a restored connection to `peer`."""
        if self._lead is not None and peer in self._lead.followers:
            self._lead.peer_back(peer, now)

    def tick(self, now: float) -> None:
        """Do what is due. Pass messages that have arrived to `step` first."""
        if now >= self._forwarded.next_deadline() and not self._is_member(self._me):
            self._forwarded.fail()  # a removed node gets no reply from the leader
        self._forwarded.ask_again(now)
        if self._lead is not None:
            self._tick_leader(self._lead, now)
        elif now >= self._deadline:
            self._campaign(now)
        elif now >= self._election.ask_at:
            self._election.ask(now)

    @property
    def has_more(self) -> bool:
        """Whether `ready` has more work: it returns committed entries in slices."""
        return self._log.applying_index < self._log.commit or bool(self._outbox or self._grants)

    def ready(self, now: float) -> Ready | None:
        """Return the next work for the driver, or None. Call it after each event, and while `has_more`."""
        if self._lead is not None:
            self._lead.flush(now)
            if self._lead.removed:
                self._lead.hand_over_after_removal(now)
                self._become_follower(self._hard.term, None, now)
        elif self.leader is not None:
            self._follower.send_ack(self.leader, self._stickiness.heard_round[1])
        log = self._log
        persist = None
        committed: tuple[Entry, ...] = ()
        if self._writing is None and not (self._hard.written and log.written == log.last_index):
            persist = self._begin_write(now)
        if log.applying_index < log.commit:
            committed = log.next_committed(self._config.apply_bytes)
            if self._members.changing:
                self._members.committed(self._log.commit)
            if self._log.tail_bytes > self._config.tail_bytes:
                self._log.trim(self._config.tail_bytes)
        if not (self._outbox or persist or committed or self._grants):
            return None
        ready = Ready(tuple(self._outbox), persist, committed, tuple(self._grants))
        self._outbox.clear()
        self._grants.clear()
        return ready

    # -- the disk ---------------------------------------------------------------------------------

    def _begin_write(self, now: float) -> Persist:
        """Return one transaction with everything that the journal lacks.

        Later changes go into the next one.
        """
        reset, entries = self._log.begin_write()
        self._hard.begin_write()
        self._serial += 1
        self._writing = WriteId(self._serial, self._hard.term, self._log.last_index)
        size = size_of(entries)
        self._stalled_at = now + STALL_TIMEOUTS * self._timeout + size / WRITTEN_PER_MS
        hard = self._hard
        return Persist(
            self._writing, hard.term, hard.voted_for, self._log.commit, entries, hard.recovering, reset
        )

    # -- messages ---------------------------------------------------------------------------------

    def step(self, message: Message, now: float) -> None:
        """Handle a message. Late, repeated, reordered or invalid messages do no harm.

        The sender need not be a member according to this node's log, which may be behind (§6). If there is a
        cluster secret, connections verify that the sender is a node of this cluster.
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
                self._forwarded.answered(message.read_id, message.index)

    def _may_raise_term(self, message: Message, now: float) -> bool:
        """Return whether to accept a message of a later term.

        Only members are sent requests, so a reply of any other node does not count.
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
        """Become a follower in `term`, of `leader` if it is known."""
        if term > self._hard.term:
            self._hard.set(term, None)
            self._follower.begin()
        if self._lead is not None:
            self._lead.fail_reads()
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
            # Reply, because a leader that was disconnected and replaced learns from this that its term is
            # over.
            recovering = self._hard.recovering
            reply = AppendReply(
                self._me, message.sender, self._hard.term, message.round, None, recovering=recovering
            )
            self._outbox.append(reply)
            return
        if message.term == self._hard.term and self.leader not in (None, message.sender):
            if self._lead is not None and self._is_member(message.sender):
                raise FatalError(
                    f"two leaders in term {message.term}: {self._me} and {message.sender}; compare their logs"
                )
            return
        continues = message.prev_index == self._log.last_index and message.prev_term == self._log.last_term
        if not (continues or self._is_member(message.sender)) and self._log.differs_below_commit(
            message.prev_index, message.prev_term, message.entries
        ):
            return  # it leads another cluster, which is no reason to doubt this node's log
        if message.term > self._hard.term or self.leader != message.sender or self.role is not FOLLOWER:
            self._become_follower(message.term, message.sender, now)
        if self._election.ask_at != inf:
            self._election.withdraw()
        self._stickiness.heard_leader(message.term, message.round, now)
        self._deadline = now + self._patience
        self._follower.handle_append(message, self._stickiness.heard_round[1])

    # -- promises -------------------------------------------------------------------------------------

    def _in_lease(self, now: float) -> bool:
        """Return whether this node must not vote yet, because a leader's lease may rest on that.

        If this node leads, it is its own lease.
        """
        if self._lead is not None:
            return now < self._lead.rounds.confirmed_sent + self._timeout
        return self._stickiness.blocks_votes(now)

    def _released(self, term: int, round_number: int, now: float) -> bool:
        """Return whether the leader of `term` has released this node from its promise by starting a transfer.

        The release covers promises made up to `round_number`. If the leader stayed in office and this node
        has answered a later round, the transfer was aborted and the later promise remains valid.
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
        """Whether this node may decide alone.

        A recovering node may not, except to found a cluster: its log may be incomplete (voters.py).
        """
        return self._members.voters.alone and (self._may_found or not self._hard.recovering)

    @property
    def _may_found(self) -> bool:
        """Whether this node may help to found a cluster: it has no log, and knows of no cluster."""
        return self._hard.recovering and not self._log.last_index and self._members.may_found

    def _campaign(self, now: float) -> None:
        """Start an election, as no leader is heard. A pre-vote comes first, because it raises no terms."""
        self._deadline = now + self._draw_timeout()
        if self.role is CANDIDATE and not self._hard.durable:
            return  # the disk is slower than elections: another term would only queue behind this one
        if not self._members.may_stand(self._log.commit):
            self._become_follower(self._hard.term, None, now)  # this node may not lead
            return
        if self._is_only_voter:
            self._become_candidate(now, None)
            return
        self._become_follower(self._hard.term, None, now)
        self._election.start_pre_vote(now)

    def _become_candidate(self, now: float, handed_over: TimeoutNow | None) -> None:
        """Become a candidate in the next term.

        Requests leave, and its own vote counts, once the term is durable.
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
        granted = message.term > self._hard.term and not self._in_lease(now) and self._may_elect(message, now)
        if granted and self._election.yields_to(message):
            self._election.withdraw()
        term = message.term if granted else self._hard.term
        self._outbox.append(PreVoteReply(self._me, message.sender, term, granted, self._hard.recovering))

    def _on_pre_vote_reply(self, message: PreVoteReply, now: float) -> None:
        if not message.granted:
            if message.term > self._hard.term:
                self._become_follower(message.term, None, now)
        elif message.term == self._hard.term + 1 and self._election.record_pre_vote(
            message.sender, message.recovering
        ):
            self._become_candidate(now, None)

    def _may_elect(self, message: PreVote | Vote, now: float) -> bool:
        """Return whether the candidate's log allows a vote for it (§5.4.1).

        A candidate without entries founds a cluster. A node that knows of an existing cluster does not vote
        for it, nor does one whose settings do not name the candidate: it may be a removed founder.
        """
        members = self._members
        if not message.last_index and (
            now < self._founding_at or not members.may_found or message.sender not in members.current.voters
        ):
            return False
        return self._log.up_to_date(message.last_index, message.last_term)

    def _on_vote(self, message: Vote, now: float) -> None:
        if message.term >= self._hard.term and self._in_lease(now):
            released = message.transfer and self._released(message.term - 1, message.round, now)
            if not released:
                return  # do not adopt its term either: that would depose a healthy leader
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
        founds = self._hard.recovering and not self._log.last_index
        if self._hard.recovering:
            self._hard.finish_recovery(self._me)  # all voters have voted for this node
        self.role = LEADER
        self.reads_alone = False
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
        # A transfer is void once the same leader has sent later rounds, like a vote that refers to it.
        if not self._in_lease(now) or self._released(message.term, message.round, now):
            self._become_candidate(now, message)
            self.taken_over_in = self._hard.term

    # -- leading ------------------------------------------------------------------------------------------

    def _tick_leader(self, lead: Leader, now: float) -> None:
        if now >= lead.quorum_lost_at():
            self._become_follower(self._hard.term, None, now)
            return
        lead.tick(now)
        if now >= self._stalled_at:
            self._stalled_at = now + STALL_TIMEOUTS * self._timeout
            successor = lead.best_successor(now)
            if lead.transfer is None and successor is not None and lead.has_all(successor):
                # This disk stalls, but the successor's does not. Heartbeats do not depend on a disk, so
                # without a transfer this node would stay leader. If the successor lacks the entry too, all
                # disks are slow or the entry is large.
                lead.begin_transfer(successor, now)

    # -- reads through the leader (thesis §6.4) --------------------------------------------------------------

    def _on_read_index(self, message: ReadIndex, now: float) -> None:
        if self._lead is not None and self._is_member(message.sender):
            self._lead.read(message.read_id, message.sender, now)
        else:
            self._outbox.append(
                ReadIndexReply(self._me, message.sender, self._hard.term, message.read_id, None)
            )
