"""The candidate's side of an election: it asks the voters first for pre-votes, and then for votes.

A pre-vote (thesis §9.6) only shows whether the candidate could win. It does not bind the voter, and raises no
term. The real vote requests (§5.2) are sent once the candidate's new term and its own vote are on disk. Both
kinds of requests are repeated until they are granted, or the election is over.

An election needs two fsyncs in a row, the candidate's and a voter's. If each takes a second, the election
timeout passes several times, and a new term would void the votes that are still being written. The core
therefore goes by the progress of these writes, however long they take:

- A node that is writing its term or its vote neither asks for pre-votes nor grants any. Its election timeout
  starts again when the write is complete.
- A candidate whose timeout has passed asks for pre-votes for the next term, but stays a candidate. So a late
  vote still elects it.

A new term thus begins only when a majority has finished writing, and has still elected nobody.
"""

from math import inf

from msgspec.structs import replace

from ironkv.raft.configuration import Members
from ironkv.raft.log import Log
from ironkv.raft.messages import Message, PreVote, Vote
from ironkv.raft.persistent_state import PersistentState


class Election:
    __slots__ = (
        "_every", "_hard", "_log", "_me", "_members", "_outbox", "_request", "_votes", "_words", "ask_at"
    )  # fmt: skip

    def __init__(
        self, me: str, every: float, members: Members, log: Log, hard: PersistentState, outbox: list[Message]
    ) -> None:
        """`every` is the interval in ms after which unanswered requests are repeated."""
        self._me = me
        self._every = every
        self._members = members
        self._log = log
        self._hard = hard
        self._outbox = outbox
        self.ask_at = inf
        """Time when `ask` is due again, in ms."""
        self._words: dict[str, bool] | None = None
        """The voters that have granted a pre-vote, each with whether it may have lost its disk.

        None unless this node is asking for pre-votes.
        """
        self._votes: dict[str, bool] = {}
        self._request: Vote | None = None
        """Request that a candidate sends to every voter, without the receiver."""

    @property
    def in_pre_vote(self) -> bool:
        """Whether this node is asking for pre-votes."""
        return self._words is not None

    def start_pre_vote(self, now: float) -> None:
        """Ask for pre-votes, to find out whether an election can be won."""
        self._words = {self._me: self._hard.recovering}
        self.ask(now)

    def start_vote(self, handed_over_in: int | None, now: float) -> None:
        """Ask for votes in the current term, which the caller has already raised.

        `handed_over_in` is None, unless the leader has asked for this election to transfer its leadership. It
        is then the heartbeat number up to which that leader has given up its read lease (`TimeoutNow.round`).
        The vote requests carry the number, so that nodes may vote although they have just heard from the
        leader.
        """
        self._words = None
        self._votes = {}
        log = self._log
        handed_over = handed_over_in is not None
        self._request = Vote(
            self._me, "", self._hard.term, log.last_index, log.last_term, handed_over, handed_over_in or 0
        )
        self.ask(now)

    def withdraw(self) -> None:
        """Stop asking for votes and pre-votes."""
        self._words = self._request = None
        self.ask_at = inf

    def ask(self, now: float) -> None:
        """Ask the voters that have not agreed yet."""
        self.ask_at = now + self._every
        log = self._log
        for peer in self._members.voters.others:
            if self._words is not None and peer not in self._words:
                term = self._hard.term + 1
                self._outbox.append(PreVote(self._me, peer, term, log.last_index, log.last_term))
            if self._request is not None and peer not in self._votes:
                self._hard.send_when_durable(replace(self._request, to=peer), self._outbox)

    def record_pre_vote(self, voter: str, recovering: bool) -> bool:
        """Record a granted pre-vote. Return whether the pre-votes are enough to win."""
        if self._words is None:
            return False
        self._words[voter] = self._members.has_forgotten(voter, recovering)
        return self._won(self._words)

    def record_vote(self, voter: str, recovering: bool) -> bool:
        """Record a granted vote. Return whether the votes are enough to win."""
        self._votes[voter] = self._members.has_forgotten(voter, recovering)
        return self._won(self._votes)

    def _won(self, votes: dict[str, bool]) -> bool:
        voters = self._members.voters
        founding = self._log.last_index == 0 and self._members.may_found
        return voters.won(votes) or (founding and voters.all_in(votes))

    def yields_to(self, other: PreVote) -> bool:
        """Return whether this node should give up its own pre-vote in favour of the sender of `other`.

        If two nodes ask for pre-votes at the same time, both could become candidates and split the vote. So
        only the node with the more up-to-date log continues, or the one with the greater node ID if the logs
        are equal.
        """
        mine = (self._log.last_term, self._log.last_index, self._me)
        return self.in_pre_vote and (other.last_term, other.last_index, other.sender) > mine
