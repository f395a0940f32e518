"""Settings of the Raft core, the hard state it starts from, and the errors it raises."""

from __future__ import annotations

from dataclasses import dataclass

from ironkv.errors import NotAvailable

MIB = 1024 * 1024


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Settings of one core. Times are in milliseconds, sizes in bytes."""

    node_id: str
    voters: frozenset[str]
    """Voters that found the cluster. Members named by the log or by a snapshot take precedence."""
    heartbeat_ms: float = 50
    election_timeout_ms: float = 300
    """Minimum silence of a leader after which a follower starts an election; the maximum is twice that.

    All nodes must have the same value: a lease is a fraction of the *leader's* timeout, but rests on the
    *followers'* (reads.py).
    """
    lease_reads: bool = True
    """Whether leases are used. If not, every read waits for a ReadIndex round."""
    window_messages: int = 64
    window_bytes: int = 8 * MIB
    """Maximum unanswered entries per follower: `window_messages` Appends, `window_bytes` bytes."""
    append_bytes: int = 1 * MIB
    """Maximum bytes of entries in one Append. A single entry may be larger."""
    apply_bytes: int = 4 * MIB
    """Maximum bytes of committed entries in one Ready."""
    tail_bytes: int = 2 * MIB
    """Maximum bytes of committed entries kept in memory for followers that lag a little.

    Others get theirs from the journal.
    """
    uncommitted_bytes: int = 64 * MIB
    """Maximum uncommitted bytes. Beyond that, the leader rejects proposals."""
    incarnation: int = 0
    """Random number created with this node's data directory."""
    founding_wait_ms: float = 0
    """Time after its start in which this node founds no cluster. A member of an existing one may call."""
    promote_learners: bool = True
    """Whether the leader promotes a learner to voter as soon as it has caught up."""


@dataclass(frozen=True, slots=True)
class HardState:
    """Raft state from the journal.

    A new node starts with HardState(), and with `recovering` set unless it is alone.
    """

    term: int = 0
    voted_for: str | None = None
    commit: int = 0
    recovering: bool = False
    """Whether the node is recovering: it started with an empty directory and has not caught up since.

    It may have been a member before, and may have forgotten its votes and acknowledgements (voters.py).
    """


class NotLeader(NotAvailable):
    """Error: this node is not the leader. `leader` is the current one, as far as this node knows."""

    def __init__(self, leader: str | None) -> None:
        super().__init__("NOTLEADER this node is not the leader")
        self.leader = leader


class Transferring(NotAvailable):
    """Error: a leadership transfer is in progress, and a new entry would delay it."""

    def __init__(self) -> None:
        super().__init__("CLUSTERDOWN leadership is being handed over, try again")


class Overloaded(NotAvailable):
    """Error: too many uncommitted bytes wait for a majority."""

    def __init__(self) -> None:
        super().__init__("TRYAGAIN too many writes are waiting to be replicated")


class NoSuccessor(NotAvailable):
    """Error: no follower, or not the requested one, can take over leadership."""

    def __init__(self, why: str) -> None:
        super().__init__(f"ERR leadership cannot be handed over: {why}")
