"""A node's term and vote, and the outgoing messages that must wait until those are on disk.

A node that forgets its vote in a crash can vote twice, and one term can then have two leaders. So Raft
requires that this state is "updated on stable storage before responding to RPCs" (figure 2). This module
defers each message that depends on the state, such as a granted vote or a request for votes, until the
current state has been fsynced.

The state also includes the flag `recovering`, which is set while a node that has lost its disk is catching up
(voters.py).
"""

from ironkv.errors import InvariantViolation
from ironkv.raft.messages import Message


class PersistentState:
    __slots__ = ("_deferred", "_version", "_writing", "durable", "recovering", "term", "voted_for", "written")

    def __init__(self, term: int, voted_for: str | None, recovering: bool) -> None:
        self.term = term
        self.voted_for = voted_for
        self.recovering = recovering
        self._version = self._writing = 0
        self.written = self.durable = True
        """Whether the latest change was handed to a disk write, and whether that write has completed."""
        # At most one message per type and receiver: the newest replaces the older ones, so a stalled disk
        # cannot accumulate messages.
        self._deferred: dict[tuple[type, str], Message] = {}

    def set(self, term: int, voted_for: str | None) -> None:
        """Change the term or the vote. The term never decreases, and a vote is final for its term."""
        if term < self.term:
            raise InvariantViolation(f"the term would decrease from {self.term} to {term}")
        if term == self.term and self.voted_for and voted_for != self.voted_for:
            raise InvariantViolation(
                f"the vote in term {term} would change from {self.voted_for} to {voted_for}"
            )
        if term != self.term:
            self._deferred.clear()  # replies in an older term are of no use
        self.term = term
        self.voted_for = voted_for
        self._version += 1
        self.written = self.durable = False

    def begin_recovery(self) -> None:
        """Set `recovering`, and drop the waiting messages, which still claim that the node is intact."""
        self.recovering = True
        self._deferred.clear()
        self.set(self.term, self.voted_for)

    def finish_recovery(self, leader: str) -> None:
        """Clear `recovering`, and record a vote for `leader` unless a vote in this term is known."""
        self.recovering = False
        self.set(self.term, self.voted_for or leader)

    def begin_write(self) -> None:
        self._writing = self._version
        self.written = True

    def end_write(self, outbox: list[Message]) -> None:
        """Record that the write in progress is on disk. Send the messages that waited for it."""
        self.durable = self._writing == self._version
        if self._deferred and self.durable:
            outbox.extend(self._deferred.values())
            self._deferred.clear()

    def send_when_durable(self, message: Message, outbox: list[Message]) -> None:
        """Send the message now if the hard state is durable, else defer it until then."""
        if self.durable:
            outbox.append(message)
        else:
            self._deferred[type(message), message.to] = message

    def drop(self, peer: str) -> None:
        """Discard the deferred messages for `peer`: it has lost its disk."""
        for key in [key for key in self._deferred if key[1] == peer]:
            del self._deferred[key]
