"""Messages between Raft nodes, and between the core and its driver.

All are plain values that are never changed, so they can be compared. Field names are those of the Raft paper
(figure 2), in Python spelling. `sender` and `to` are node ids.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, TypeAlias

import msgspec


class Value(msgspec.Struct, frozen=True):
    """Value that is never changed. Creating one costs a tenth of a frozen dataclass's time."""


class EntryKind(IntEnum):
    """Meaning of an entry's `data` for the state machine."""

    NOOP = 0
    """First entry of a new leader. It commits the entries before it (§5.4.2).

    It has data only if it replaces a skipped entry (`offline.skip`).
    """
    BATCH = 1
    """Batch of commands. The core never reads it."""
    CONFIG = 2
    """Members of the cluster from this entry on (configuration.py)."""


NOOP: Final = EntryKind.NOOP
BATCH: Final = EntryKind.BATCH
CONFIG: Final = EntryKind.CONFIG
"""The members of an enumeration, because reading `EntryKind.BATCH` takes ten times as long."""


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

    `transfer` means that the leader itself requested this election, so leases do not block the vote. `round`
    repeats `TimeoutNow.round`. It lets a voter tell a current transfer from an aborted one: a promise made in
    a later round remains valid.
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
    """AppendEntries (§5.3). Without entries it is a heartbeat.

    `round` numbers the leader's broadcasts within its term. The reply repeats the newest number seen. This
    confirms leadership at the moment when that round was *sent* (leases, ReadIndex, CheckQuorum).

    `recovery_complete` completes the recovery of a follower once everything up to `commit` is on its disk.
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

    On success, everything up to `match` agrees with the leader's log and is durable on the follower.

    On rejection, `match` is None. `hint_index` and `hint_term` name the last entry that may agree, so the
    leader skips a whole conflicting term at once (§5.3, end).

    `recovering` means that the follower is recovering and may have forgotten promises.
    """

    sender: str
    to: str
    term: int
    round: int
    match: int | None
    hint_index: int = 0
    hint_term: int = 0
    recovering: bool = False


class TimeoutNow(Value, frozen=True):
    """TimeoutNow, the leadership transfer (thesis §3.10): the receiver starts an election immediately.

    The leader never again relies on a lease from round `round` or an earlier one.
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
    """Reply to ReadIndex. `index` is None if the receiver is not the leader or cannot confirm that it is."""

    sender: str
    to: str
    term: int
    read_id: int
    index: int | None


Message: TypeAlias = (
    PreVote | PreVoteReply | Vote | VoteReply | Append | AppendReply | TimeoutNow | ReadIndex | ReadIndexReply
)


class WriteId(Value, frozen=True):
    """Identifier of one journal write.

    `serial` distinguishes two writes that end at the same index. A report of a write that a conflicting
    append has since replaced must not be taken for that of the newer write (ABA).
    """

    serial: int
    term: int
    last_index: int


class Persist(Value, frozen=True):
    """Journal transaction: hard state and entries together, with one fsync.

    `entries` replace all journal entries from `entries[0].index` on. `commit` is only a hint: how far a
    restarted node may replay before it hears from another node.

    `reset` comes first if given. The journal discards all entries, and the log continues after a snapshot
    whose last entry had this (index, term). `entries`, if any, begin directly after it.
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
    """Work for the driver after an event.

    Every message here may be sent immediately. The core holds back promises (votes, acknowledgements) until
    `persisted` reports the write that they depend on.
    """

    messages: tuple[Message, ...]
    persist: Persist | None
    """Next journal write. It is None while another one is in progress."""
    committed: tuple[Entry, ...]
    """Committed entries in order, without gaps, each returned exactly once."""
    reads: tuple[ReadGrant, ...]


class Role(IntEnum):
    """Role of a node. A node that asks for pre-votes is a FOLLOWER: it has not raised its term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2


FOLLOWER: Final = Role.FOLLOWER
CANDIDATE: Final = Role.CANDIDATE
LEADER: Final = Role.LEADER
