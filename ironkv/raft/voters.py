"""Majorities, and the rules that keep Raft safe when a node has lost its disk.

All other modules ask `Voters` whether a majority is reached, and never count nodes themselves. A joint
configuration (§6, configuration.py) has two sets of voters, and needs a majority of each set.

Raft assumes that a node never forgets a vote or an entry that it has acknowledged. IronKV lets a node start
again with an empty data directory. That node is *recovering* until it has caught up with a leader. It cannot
know whether it is new, has lost its disk, or was removed from the cluster, so it is treated as a node that
*forgot* its votes and acknowledgements. All other nodes are said to *remember* theirs. A node also becomes
recovering if the leader finds that it was started from an older copy of its directory
(`RaftCore.begin_recovery`).

The rules below are safe as long as no second member loses its disk before the first has caught up. Removed
nodes are not members: any number of them may run again with an empty directory and their old settings. Below,
X is the node that forgot.

Elections
    Rule: in each set of voters, the votes of nodes that remember must form a majority. The exception is a set
    of two nodes of which one forgot, where the votes of both are enough. A candidate that forgot needs the
    votes of all voters, so that its own forgotten votes cannot matter.

    Reason: a majority without X overlaps every other majority in a voter that remembers. So the winner's log
    has every committed entry, and no term has two winners. In a set of two, every majority consists of both
    voters, so the one that remembers has every committed entry. If X is the only voter of a set, it may have
    committed entries alone and lost them. That set elects no leader until X has caught up.

Founding a cluster
    Rule: an empty node stands for election only when it is told to (`RaftCore.found`). In a new cluster all
    nodes are recovering, so that election needs the votes of all initial voters, the *founders*. The first
    leader's first entry lists each founder's *incarnation*, which is the random ID of its data directory. A
    founder that still has this directory counts as remembering.

    Reason: if the founding is interrupted after that entry, a majority of the founders can continue it, and
    can still tell a founder from a node that has lost its disk. A single entry on the disk of one founder is
    enough to prevent a second founding.

    If all founders have lost their disks, members that were added later may still have the data. A founder
    that hears from such a member does not vote for a new founding (`RaftCore.cluster_exists`). An empty node
    waits a moment after its start before it founds a cluster, so that those members can connect to it.

Replies of a recovering follower
    Rule: the replies of X count toward commits and leases only once every other voter has answered a
    heartbeat that the leader sent after it learned that X is recovering (leader.py). Those voters must also
    be enough to elect the leader by the rule for elections.

    Reason: suppose that A leads term 5, and X has voted for B in term 6 and forgotten it. X would now
    acknowledge entries and confirm reads for A, although B may have replaced A. But B was already in term 6
    before X restarted, so B cannot answer A's later heartbeat in term 5. If every other voter does answer in
    term 5, there is no such B.

    Two special cases remain. B may have lost its disk too, and then its answer proves nothing. But if B has
    won term 6, a majority has voted for it. One voter of that majority remembers, and would not have answered
    in term 5. Or X itself may have been the candidate in term 6. But X could only have won with the vote of
    another voter, which would not have answered in term 5 either.

    In a joint configuration, the replies of X can count even if X is the only new voter, because the new set
    alone has not elected any leader yet. They never count if X is the only old voter, because X may have
    committed entries alone and lost them. And the leader does not complete a change to a single voter while
    that voter is recovering, because the voter could not elect itself, and the cluster would have no leader.

End of recovery
    The leader tells X when its recovery may end (`Append.recovery_complete`). X has caught up once its disk
    has all entries up to the commit index in that message. The leader must first have committed an entry of
    its own term, so that this index covers every entry that X ever helped to commit. X is then no longer
    recovering. It may have voted in the current term before it lost its disk, so it records a vote for the
    leader, and votes for nobody else in that term. The leader forgets what X acknowledged before it lost its
    disk (`Progress.reset`). No message from or for the old incarnation of X may be delivered later
    (`replication.peers.identity`).

Learners
    Rule: a recovering learner need not wait until every voter has answered. It is enough that a majority has
    answered a heartbeat that the leader sent after it learned that the learner is recovering.

    Reason: without that heartbeat, the leader may have been replaced long ago, and a later leader may have
    made the learner a voter.

    A majority is enough, because the forgotten votes of a learner cannot elect anybody. Suppose that X was a
    voter, lost its disk, was removed by the log entry J, and is a learner now. A majority of the old voters
    has J, and with it every committed entry that X had acknowledged. Now consider a candidate that X voted
    for, in any term. If the candidate's log has J, then X is not one of its voters, and the vote does not
    count. If its log does not have J, the candidate needs a majority of the old voters, and that majority
    includes a voter that has J. (This is not X itself, whose replies counted toward committing J only under
    the rule for recovering followers.) That voter's log is newer than the candidate's, so it refuses its
    vote.
"""

from collections.abc import Callable, Collection, Mapping


def majority(voters: int) -> int:
    """Return the smallest number that is more than half of `voters`: 3 → 2, 4 → 3, 5 → 3."""
    return voters // 2 + 1


def majority_index(acked: Collection[int]) -> int:
    """Return the highest number that a majority has reached: [9, 3, 7] → 7."""
    return sorted(acked, reverse=True)[len(acked) // 2]


class Voters:
    """Members whose majority elects leaders, commits entries and confirms rounds."""

    __slots__ = ("_me", "_sets", "alone", "ids", "others")

    def __init__(self, ids: frozenset[str], me: str, outgoing: frozenset[str] = frozenset()) -> None:
        """Describe the voters `ids`, and the `outgoing` ones of a joint configuration, as seen by node `me`.

        `me` need not be a voter. It may be a learner, or a leader that is removing itself.
        """
        self.ids = ids | outgoing
        # Sorted, because the order of messages must not depend on string hashes.
        self.others: tuple[str, ...] = tuple(sorted(self.ids - {me}))
        self.alone = self.ids == {me}
        self._me = me
        self._sets = [tuple(sorted(each)) for each in (ids, outgoing) if each]

    def won(self, votes: Mapping[str, bool]) -> bool:
        """Return whether the granted `votes` elect this node, by the rules under "Elections" above.

        `votes` maps each node that has granted its vote to whether that node may have lost its disk.
        """
        if votes.get(self._me, True) and not self.all_in(votes):
            return False
        return bool(self._sets) and all(_elects(each, votes) for each in self._sets)

    def may_count(self, peer: str, votes: Mapping[str, bool]) -> bool:
        """Return whether the leader would win an election if every voter, including `peer`, voted for it.

        `peer` is a recovering voter, and its replies only count if the result is True. This is the last
        condition under "Replies of a recovering follower" above. `votes` maps each voter to whether it may
        have lost its disk. If `peer` is the only new voter of a joint configuration, only the old voters are
        checked.
        """
        sets = self._sets[1:] if len(self._sets) == 2 and self._sets[0] == (peer,) else self._sets
        return all(_elects(each, votes) for each in sets)

    def all_in(self, votes: Mapping[str, bool]) -> bool:
        """Return whether every voter has voted."""
        return bool(self.ids) and self.ids <= votes.keys()

    def quorum_value(self, mine: int, theirs: Callable[[str], int]) -> int:
        """Return the highest value that a majority of the voters has reached, such as a match index.

        `mine` is this node's value, and `theirs(node)` returns that of another voter. For the values 9, 3 and
        7, the result is 7. In a joint configuration, it is the lower of the results for the old and the new
        voters.
        """
        me = self._me
        sets = self._sets
        if len(sets) == 1:
            return majority_index([mine if each == me else theirs(each) for each in sets[0]])
        return min(
            (majority_index([mine if each == me else theirs(each) for each in one]) for one in sets),
            default=0,
        )


def _elects(voters: Collection[str], votes: Mapping[str, bool]) -> bool:
    """Return whether the votes are enough for one set of voters."""
    given = [votes[voter] for voter in voters if voter in votes]
    remembering = given.count(False)
    return remembering >= majority(len(voters)) or (remembering == 1 and len(given) == len(voters) == 2)
