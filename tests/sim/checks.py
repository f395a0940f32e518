"""Invariants that hold at every moment.

The checks examine the messages that leave a node and the contents of its disk. They never rely on the core's
own state, so they also find a core whose state is wrong.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Append, AppendReply, Entry, EntryKind, Message, Vote, VoteReply
from ironkv.raft.voters import majority

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster
    from tests.sim.node import Node


class Violation(AssertionError):
    """Violated invariant."""


def must(holds: bool, why: str) -> None:
    if not holds:
        raise Violation(why)


class Snapshot(NamedTuple):
    """The state after entry `index` of `term`: a checksum over all applied entries."""

    index: int
    term: int
    state: int
    members: Configuration
    """The members at this entry. Without voters, the node is joining and does not know them yet."""


class Checks:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.history: list[Entry] = []
        """The committed log, as the first node applied it."""
        self.committed_in: list[int] = []
        """The term in which that node was: an entry was committed in this term or an earlier one."""
        self.states: dict[int, Snapshot] = {}
        """The state at each index, as the first node reached it."""
        self.leaders: dict[int, tuple[str, int]] = {}
        self.changes: set[Configuration] = set()
        self.rules = 0, Configuration(cluster.founders)
        """Index of the newest committed configuration, and the configuration."""
        self.votes: dict[tuple[str, int], tuple[str, int]] = {}
        """The candidate that got the vote and the voter's incarnation, by voter and term.

        Each incarnation of a recovering node counts as a voter.
        """
        self.seen = 0
        """Newest index that a client knows from an acknowledged write or a finished read."""

    # -- messages: each promise must be true when it is sent ----------------------------------------

    def leaving(self, node: Node, message: Message) -> None:
        disk = node.disk
        match message:
            case VoteReply(granted=True):
                self._vote(node, message.term, message.to)
                must(message.recovering or not disk.hard.recovering, f"{node.name} forgets its recovery")
            case Vote():
                self._vote(node, message.term, node.name)
            case AppendReply():
                if message.match is not None:
                    must(
                        message.recovering or not disk.hard.recovering,
                        f"{node.name} forgets that it is fresh",
                    )
                    must(disk.hard.term >= message.term, f"{node.name} acks in a term it has not on disk")
                    must(
                        disk.last_index >= message.match,
                        f"{node.name} acks {message.match} before it is durable",
                    )
            case Append():
                last = message.prev_index + len(message.entries)
                must(last <= node.core_now.last_index, f"{node.name} sends entries it does not have")

    def _vote(self, node: Node, term: int, candidate: str) -> None:
        hard = node.disk.hard
        must(
            (hard.term, hard.voted_for) == (term, candidate),
            f"{node.name} votes in {term} before it is durable",
        )
        voter = f"{node.name} of birth {node.incarnation}" if hard.recovering else node.name
        first, incarnation = self.votes.setdefault((voter, term), (candidate, node.incarnation))
        if first == node.name and incarnation != node.incarnation:
            # The candidate lost its disk and has recovered since. So it did not win, and cannot (voters.py).
            self.votes[voter, term] = candidate, node.incarnation
            return
        must(first == candidate, f"{node.name} votes for {first} and {candidate} in term {term}")

    # -- leaders --------------------------------------------------------------------------------------

    def elected(self, node: Node) -> None:
        term = node.core_now.term
        who = (node.name, node.life)
        must(
            self.leaders.setdefault(term, who) == who,
            f"two leaders in term {term}: {self.leaders[term]}, {who}",
        )
        # Leader completeness (§5.4.3). A candidate may win late, when entries are committed in higher terms.
        for entry, committed_in in zip(self.history[-50:], self.committed_in[-50:], strict=True):
            must(
                committed_in >= term or node.holds(entry),
                f"{node.name} leads term {term} without committed {entry.index}.{entry.term}",
            )
        for other in self.cluster.nodes.values():
            if other is not node and other.core is not None and other.core.has_valid_lease(other.clock()):
                must(other.core.term > term, f"{node.name} is elected while the lease of {other.name} holds")

    # -- the committed log ------------------------------------------------------------------------------

    def applied(self, node: Node, entry: Entry) -> None:
        must(entry.index == node.applied + 1, f"{node.name} is given {entry.index} after {node.applied}")
        if entry.index <= len(self.history):
            must(self.history[entry.index - 1] == entry, f"{node.name} applies another entry {entry.index}")
            return
        self.history.append(entry)
        self.committed_in.append(node.core_now.term)
        if entry.kind is EntryKind.CONFIG:
            self.rules = entry.index, Configuration.decode(entry.data)
        holders = {name for name, each in self.cluster.nodes.items() if self._has_held(each, entry)}
        must(
            any(self._majority(holders, each) for each in self._configurations()),
            f"{entry.index}.{entry.term} is committed on the disks of {sorted(holders)}",
        )

    def _configurations(self) -> Iterator[Configuration]:
        """Yield the configurations that any node may use.

        They include that of the leader at the time of the commit.
        """
        for node in self.cluster.nodes.values():
            yield node.now.members
            yield from (each for _, each in node.disk.members((node.snapshot.index, node.snapshot.members)))
            if node.core is not None:
                yield node.core.configuration

    @staticmethod
    def _majority(holders: set[str], members: Configuration) -> bool:
        sets = [each for each in (members.voters, members.outgoing) if each]
        return bool(sets) and all(len(each & holders) >= majority(len(each)) for each in sets)

    @staticmethod
    def _has_held(node: Node, entry: Entry) -> bool:
        """Return whether the node has the entry on disk, or had it on a lost disk and is still recovering."""
        lost = node.lost if node.disk.hard.recovering else ()
        return any(disk.holds(entry) for disk in (node.disk, *lost))

    def stands(self, state: Snapshot) -> None:
        """Check that the state equals that of every other node at this index, applied or installed."""
        known = self.states.setdefault(state.index, state)
        must(known[:3] == state[:3], f"another state at {state.index}")
        if not known.members.voters:
            self.states[state.index] = state
        elif state.members.voters:
            must(known.members == state.members, f"another cluster at {state.index}")

    def logs_match(self) -> None:
        """Check that two logs with an entry of the same index and term are equal up to this entry (§5.3)."""
        disks = [node.disk for node in self.cluster.nodes.values()]
        for a, one in enumerate(disks):
            for other in disks[a + 1 :]:
                base = max(one.base_index, other.base_index)
                first = one.log[base - one.base_index :]
                second = other.log[base - other.base_index :]
                common = min(len(first), len(second))
                while common and first[common - 1].term != second[common - 1].term:
                    common -= 1
                must(
                    first[:common] == second[:common],
                    "two logs agree on an entry, but not on those before it",
                )

    def changed(self, members: Configuration) -> None:
        """Record a committed configuration."""
        self.changes.add(members)

    # -- clients ------------------------------------------------------------------------------------------

    def acknowledged(self, entry: Entry) -> None:
        self.seen = max(self.seen, entry.index)

    def overwritten(self, entry: Entry) -> None:
        must(self.history[entry.index - 1] != entry, "a write reported as not done was done")

    def answered(self, node: Node, floor: int, index: int) -> None:
        """Check a read of the state at `index`. When it was requested, clients knew the state at `floor`."""
        must(index >= floor, f"{node.name} serves a stale read: at {index}, but {floor} had been seen")
        self.seen = max(self.seen, index)
