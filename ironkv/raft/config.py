"""Settings of the Raft core, the hard state it starts from, and the errors it raises."""

from dataclasses import dataclass

from ironkv.errors import NotAvailable

MIB = 1024 * 1024


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Settings of one core. Times are in milliseconds, sizes in bytes."""

    node_id: str
    voters: frozenset[str]
    """Initial voters of a new cluster. Ignored once the log or a snapshot lists the members."""
    heartbeat_ms: float = 50
    election_timeout_ms: float = 300
    """Minimum time without a message from the leader before a follower starts an election.

    The actual timeout is random, between this value and twice this value. All nodes must use the same value.
    The leader derives the length of its lease from its own timeout, but the lease is only safe while the
    followers refuse to vote, which they do for their own timeout (reads.py).
    """
    lease_reads: bool = True
    """Whether leases are used. If not, reads wait for a ReadIndex round, except on the only voter."""
    window_messages: int = 64
    window_bytes: int = 8 * MIB
    """Limit on unacknowledged data per follower: `window_messages` Appends, or `window_bytes` bytes."""
    append_bytes: int = 1 * MIB
    """Maximum bytes of entries in one Append. A single entry may be larger."""
    apply_bytes: int = 4 * MIB
    """Maximum bytes of committed entries in one Ready."""
    tail_bytes: int = 2 * MIB
    """Maximum bytes of committed entries that stay in memory, for sending to followers that lag a little.

    Entries for a follower that lags further are read from the journal, the log on disk.
    """
    uncommitted_bytes: int = 64 * MIB
    """Maximum uncommitted bytes. Beyond that, the leader rejects proposals."""
    incarnation: int = 0
    """Random ID of this node's data directory. A new ID tells the peers that the node has lost its disk."""
    founding_wait_ms: float = 0
    """Time that a node with an empty directory waits after its start before it bootstraps a new cluster.

    If the cluster exists already, its members get this long to contact the node.
    """
    baseline_commits: int = 0
    """Commits that a leader times with all followers before it tries a spare (spares.py); 0 for no spares."""
    promote_learners: bool = True
    """Whether the leader promotes a learner to voter as soon as it has caught up."""


@dataclass(frozen=True, slots=True)
class HardState:
    """The persistent Raft state (term, vote and commit index) that a node reads from disk when it starts.

    A node with an empty data directory starts with the defaults. Unless it is a standalone server, it must
    also set `recovering`, which tells the core that the node may have lost its disk, and so forgotten earlier
    votes.
    """

    term: int = 0
    voted_for: str | None = None
    commit: int = 0
    recovering: bool = False
    """Whether the node started with an empty data directory, and has not caught up with a leader yet.

    The node may be a member that has lost its disk, and with it the votes and acknowledgements that it gave.
    So its vote counts only under extra conditions (voters.py).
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
