"""Voters: majorities, and how a voter counts that may have forgotten promises.

All other modules ask `Voters` and never count nodes themselves. A joint configuration (§6, configuration.py)
has two sets of voters. Whatever needs a majority then needs one of each set.

A node is *recovering* while it started with an empty directory and has not caught up since. It may be new. It
may have lost its disk, and with it the votes it gave and the entries it acknowledged. It may have been
removed, and its directory deleted. The rules below keep it from breaking a forgotten promise. They hold if no
second member loses its disk before the first has caught up. Removed nodes do not count as members: any number
of them may run again with an empty directory and their old settings. A node also becomes recovering if its
leader finds that it was started from an older copy of its directory (`RaftCore.begin_recovery`).

Elections
    Rule: from each set, a candidate needs a majority of voters that remember. In a set of two of which one
    forgot, both must vote. A candidate that forgot needs the votes of all, so that its own forgotten votes
    cannot matter.

    Reason: say X forgot. A majority without X shares a remembering voter with every other majority. So the
    winner's log has every committed entry, and no term has two winners. In a set of two, every majority is
    both voters, so the one that remembers holds every committed entry. A set that consists of X alone has no
    other voter that remembers, and X may have decided alone before it forgot. Such a set elects no leader
    until X has caught up.

Founding
    Rule: while no log holds an entry, no voter remembers, and an election needs the votes of all founders.
    The first entry of the first leader names the incarnation of each founder's data directory. A founder that
    still has this directory has forgotten nothing, even if the founding was interrupted.

    Reason: the founding continues as soon as a majority is connected again, and nodes that lost their disks
    are distinguished from founders. One entry on the disk of one founder is enough to prevent a second
    founding.

    If no founder has its disk, other members may still have the data. A founder that hears one of them does
    not vote for a founding (`RaftCore.cluster_exists`). So a node waits after its start before it founds a
    cluster: the members connect to it in that time.

Replies of a recovering follower
    Rule: they count, for commits and for rounds, once every other voter has answered the same leader. That
    must be in a round that began after the follower was found to be recovering (leader.py). These voters must
    also be able to elect that leader by the first rule.

    Reason: the danger is a vote that X gave in a later term and forgot. Entries that X acknowledges now, and
    reads that it confirms, would then belong to a replaced leader. But the candidate that received this vote
    was in that later term before X restarted. Every other voter has since answered in this term, so none of
    them was that candidate. If one of them forgot as well, its reply proves nothing. But a leader of the
    later term had a majority, and a voter of that majority remembers and has answered. X itself may have been
    the candidate, but only with the vote of one of them.

    In a joint configuration, X may be the only new voter: no leader has ruled by the new set alone. X may not
    be the only old voter: it may have decided alone and forgotten it. A removal must not wait for X either.
    So the last step to a single voter is not taken while that voter is recovering.

End of recovery
    X has caught up when its disk holds all that its leader knew as committed. The leader must have committed
    an entry of its own term before. This includes every entry that X ever helped to commit. X then counts as
    having voted in this term, and is no longer recovering. A leader forgets what a stale incarnation of a
    follower has acknowledged (`Progress.reset`). No message of or to that incarnation may arrive later
    (`replication.peers.links`).

Learners
    Rule: a recovering learner need not wait for the reply of every voter. It needs a round that began after
    it was found to be recovering and that a majority confirmed.

    Reason: without this round, the sender may be a leader that was replaced long ago, and a later leader may
    have made the learner a voter. Say X was a voter, lost its disk, was removed, and is a learner now. A
    majority of the voters of that time committed its removal J. Whatever X had acknowledged is below J in
    their logs. Consider a candidate that X voted for, in any term. If it has J, X is not one of its voters.
    Without J, it needs a majority of the old voters. One of them is not X and has J, because X counted
    for J only by the rule above. That voter refuses.
"""

from __future__ import annotations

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
        """`me` need not be a voter: learners are not, nor is a leader that removes itself."""
        self.ids = ids | outgoing
        # Sorted, because the order of messages must not depend on string hashes.
        self.others: tuple[str, ...] = tuple(sorted(self.ids - {me}))
        self.alone = self.ids == {me}
        self._me = me
        self._sets = [tuple(sorted(each)) for each in (ids, outgoing) if each]

    def won(self, votes: Mapping[str, bool]) -> bool:
        """Return whether these votes elect this node. Each value says whether its voter forgot promises."""
        if votes.get(self._me, True) and not self.all_in(votes):
            return False
        return bool(self._sets) and all(_elects(each, votes) for each in self._sets)

    def may_count(self, peer: str, votes: Mapping[str, bool]) -> bool:
        """Return whether the replies of a recovering voter may count, once all others have answered.

        `votes` says for each voter whether it forgot. The new set of a joint configuration may consist of
        this voter alone.
        """
        sets = self._sets[1:] if len(self._sets) == 2 and self._sets[0] == (peer,) else self._sets
        return all(_elects(each, votes) for each in sets)

    def all_in(self, votes: Mapping[str, bool]) -> bool:
        """Return whether every voter has voted."""
        return bool(self.ids) and self.ids <= votes.keys()

    def quorum_value(self, mine: int, theirs: Callable[[str], int]) -> int:
        """Return the highest number that a majority has reached. `theirs` gives that of another voter."""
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
