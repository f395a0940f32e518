"""Persistent state: term, vote and recovery flag, and the messages that wait until these are on disk.

A node that forgets its vote in a crash can vote twice, and one term can then have two leaders. So this module
holds back every message that depends on the hard state: a granted vote, a request for votes, a reply in a new
term. It releases them when the journal has reported exactly that version of the state (figure 2, "updated on
stable storage before responding to RPCs").
"""

from __future__ import annotations

from ironkv.errors import InvariantViolation
from ironkv.raft.messages import Message


class PersistentState:
    __slots__ = ("_held", "_version", "_writing", "durable", "recovering", "term", "voted_for", "written")

    def __init__(self, term: int, voted_for: str | None, recovering: bool) -> None:
        self.term = term
        self.voted_for = voted_for
        self.recovering = recovering
        self._version = self._writing = 0
        self.written = self.durable = True
        """Whether the journal has received the current version, and whether it is on disk."""
        # At most one message per type and receiver: the newest replaces the older ones, so a stalled disk
        # cannot accumulate messages.
        self._held: dict[tuple[type, str], Message] = {}

    def set(self, term: int, voted_for: str | None) -> None:
        """Change the term or the vote. The term never decreases, and a vote is final for its term."""
        if term < self.term:
            raise InvariantViolation(f"the term would decrease from {self.term} to {term}")
        if term == self.term and self.voted_for and voted_for != self.voted_for:
            raise InvariantViolation(
                f"the vote in term {term} would change from {self.voted_for} to {voted_for}"
            )
        if term != self.term:
            self._held.clear()  # replies in an older term are of no use
        self.term = term
        self.voted_for = voted_for
        self._version += 1
        self.written = self.durable = False

    def begin_recovery(self) -> None:
        """Count as recovering from now on. Held messages are dropped, because they say the opposite."""
        self.recovering = True
        self._held.clear()
        self.set(self.term, self.voted_for)

    def finish_recovery(self, leader: str) -> None:
        """Finish recovery. If no vote of this term is known, record one for `leader`, which has won it."""
        self.recovering = False
        self.set(self.term, self.voted_for or leader)

    def begin_write(self) -> None:
        self._writing = self._version
        self.written = True

    def end_write(self, outbox: list[Message]) -> None:
        """Record that the write in progress is on disk. Send the messages that waited for it."""
        self.durable = self._writing == self._version
        if self._held and self.durable:
            outbox.extend(self._held.values())
            self._held.clear()

    def send_when_durable(self, message: Message, outbox: list[Message]) -> None:
        """Send the message now if the hard state is durable, else hold it back until then."""
        if self.durable:
            outbox.append(message)
        else:
            self._held[type(message), message.to] = message

    def drop(self, peer: str) -> None:
        """Discard the messages held back for `peer`: it has lost its disk."""
        for key in [key for key in self._held if key[1] == peer]:
            del self._held[key]
