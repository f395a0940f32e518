"""The messages that Raft nodes exchange, and the values that the Raft core returns to its caller.

All are immutable, and compare by value. Fields are named as in figure 2 of the Raft paper. `sender` and `to`
are node IDs. The *driver* is the caller of the core, which does the I/O, and the *journal* is the log on
disk.

Two things are not in the paper. The leader numbers its heartbeats, and calls each a *round*. A majority's
replies to a round give the leader a *lease*, during which it serves reads alone (reads.py). And a node is
*recovering* if it has started with an empty disk and not caught up yet. It may have forgotten earlier votes,
so it counts toward a majority only under extra conditions (voters.py).
"""

from enum import IntEnum
from typing import Final

import msgspec


class Value(msgspec.Struct, frozen=True):
    """Base class for immutable values. It is ten times as fast to create as a frozen dataclass."""


class EntryKind(IntEnum):
    """Meaning of an entry's `data` for the state machine."""

    NOOP = 0
    """Empty entry that a new leader appends in order to commit the entries of earlier terms (§5.4.2).

    `ironkv skip` also replaces an entry by a NOOP. Only such a NOOP has data.
    """
    BATCH = 1
    """Batch of commands. The core never reads it."""
    CONFIG = 2
    """Members of the cluster from this entry on (configuration.py)."""


NOOP: Final = EntryKind.NOOP
BATCH: Final = EntryKind.BATCH
CONFIG: Final = EntryKind.CONFIG
"""Aliases, because looking up `EntryKind.BATCH` takes ten times as long as looking up a global name."""


class Entry(Value, frozen=True, array_like=True):
    """Entry of the replicated log. `index` counts from 1."""

    index: int
    term: int
    kind: EntryKind
    data: bytes


class PreVote(Value, frozen=True):
    """PreVote (thesis §9.6): asks for a vote in `term` without raising any node's term."""

    sender: str
    to: str
    term: int
    last_index: int
    last_term: int


class PreVoteReply(Value, frozen=True):
    """Reply to PreVote.

    `term` is the requested term if granted, else the voter's own. `recovering` is as in VoteReply.
    """

    sender: str
    to: str
    term: int
    granted: bool
    recovering: bool = False


class Vote(Value, frozen=True):
    """RequestVote (§5.2).

    A node normally refuses to vote shortly after a heartbeat, to protect the leader's lease. `transfer` lifts
    that rule: it says that the leader has asked for this election with TimeoutNow. The leader has then
    promised to base no lease on any round up to the number `round`. A voter that has received a round with a
    higher number knows that the leader has aborted the transfer, and refuses as usual.
    """

    sender: str
    to: str
    term: int
    last_index: int
    last_term: int
    transfer: bool
    round: int = 0


class VoteReply(Value, frozen=True):
    """Reply to Vote, sent only once the vote is durable. `recovering`: see voters.py."""

    sender: str
    to: str
    term: int
    granted: bool
    recovering: bool = False


class Append(Value, frozen=True):
    """AppendEntries (§5.3). Without entries, it is a heartbeat.

    `round` is the number of the leader's latest heartbeat in this term. A follower's reply repeats the
    highest number that it has seen, which proves that the follower still accepted this leader after that
    heartbeat was sent. Leases, ReadIndex and CheckQuorum rely on this.

    `recovery_complete` tells a recovering follower that it has recovered as soon as it has all entries up to
    `commit` on disk.
    """

    sender: str
    to: str
    term: int
    prev_index: int
    prev_term: int
    commit: int
    round: int
    entries: tuple[Entry, ...]
    recovery_complete: bool = False


class AppendReply(Value, frozen=True):
    """Reply to Append.

    On success, `match` is the index up to which the follower has the leader's log on disk.

    On rejection, `match` is None. `hint_index` and `hint_term` then name the follower's last entry that may
    agree with the leader's log, so that the leader can skip a whole conflicting term (end of §5.3).

    `recovering` says that the follower has started with an empty disk, and has not caught up yet.

    `is_idle` says that the follower serves no clients. The leader may then delay its entries (spares.py), and
    tells it of several commits at a time. Version 1.0.0rc2 neither sends nor reads this field.
    """

    sender: str
    to: str
    term: int
    round: int
    match: int | None
    hint_index: int = 0
    hint_term: int = 0
    recovering: bool = False
    is_idle: bool = False


class TimeoutNow(Value, frozen=True):
    """Request of the leader that the receiver start an election now, to transfer leadership (thesis §3.10).

    The leader promises not to base a lease on any heartbeat with a number up to `round`. So nodes that have
    seen no later heartbeat may vote immediately.
    """

    sender: str
    to: str
    term: int
    round: int = 0


class ReadIndex(Value, frozen=True):
    """Request of a follower for the index at which its read is linearizable (thesis §6.4)."""

    sender: str
    to: str
    term: int
    read_id: int


class ReadIndexReply(Value, frozen=True):
    """Reply to ReadIndex. `index` is None if the node that was asked could not confirm that it leads."""

    sender: str
    to: str
    term: int
    read_id: int
    index: int | None


type Message = (
    PreVote | PreVoteReply | Vote | VoteReply | Append | AppendReply | TimeoutNow | ReadIndex | ReadIndexReply
)


class WriteId(Value, frozen=True):
    """Identifies one disk write, so that the core can match a report of completion to the write.

    The last index alone would be ambiguous, because after a truncation two different writes can end at the
    same index. So each write also gets a new `serial` number.
    """

    serial: int
    term: int
    last_index: int


class Persist(Value, frozen=True):
    """One disk write that the core asks for: the term, the vote and new entries, to be stored atomically.

    `entries` replace any stored entries from `entries[0].index` on. `commit` is the current commit index.
    Storing it is optional, and only lets a restarted node apply entries before it has heard from a leader.

    `reset` is set after a snapshot has replaced the log, and is the (index, term) of the snapshot's last
    entry. The journal must then discard all its entries first. `entries`, if there are any, directly follow
    the snapshot.
    """

    mark: WriteId
    term: int
    voted_for: str | None
    commit: int
    entries: tuple[Entry, ...]
    recovering: bool = False
    """Recovery flag, durable together with term and vote; see `HardState.recovering`."""
    reset: tuple[int, int] | None = None


class ReadGrant(Value, frozen=True):
    """Permission to run read `read_id` once `index` is applied; None if it cannot be granted."""

    read_id: int
    index: int | None


class Ready(Value, frozen=True):
    """The work that the core asks of its caller: messages, a disk write, entries to apply, and reads.

    The messages may be sent immediately, without waiting for the disk write. The core itself holds back votes
    and acknowledgements until `RaftCore.persisted` has reported the write that they depend on.
    """

    messages: tuple[Message, ...]
    persist: Persist | None
    """Next journal write. It is None while another one is in progress."""
    committed: tuple[Entry, ...]
    """Committed entries in order, without gaps, each returned exactly once."""
    reads: tuple[ReadGrant, ...]
    hurry_at: float
    """Time in ms at which to call `RaftCore.hurry` on a leader, and `tick` on any other node.

    A later `Ready` may change it, and it may be infinite. It is too soon for the next regular call of `tick`.
    """


class Role(IntEnum):
    """Role of a node. A node that asks for pre-votes is a FOLLOWER: it has not raised its term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2


FOLLOWER: Final = Role.FOLLOWER
CANDIDATE: Final = Role.CANDIDATE
LEADER: Final = Role.LEADER
