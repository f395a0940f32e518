"""Linearizable reads that need no log entry: ReadIndex and leader leases (thesis §6.4).

A leader may have been replaced without knowing it, and would then return stale data. So before it answers a
read, it must be sure that it was still the leader after the read arrived. For that it numbers its heartbeats.
Each heartbeat to all followers is a *round*, and the replies repeat the round's number.

    ReadIndex   The leader starts a round after the read has arrived. If a majority answers, no other leader
                had been elected when the round was sent.
    Lease       A follower that receives a round refuses to vote for one election timeout. So once a majority
                has answered, reads need no further round for `LEASE_FRACTION` of an election timeout, counted
                from when the round was *sent*.

In both cases, a new leader answers no read until it has committed an entry of its own term. Before that, its
commit index may be missing writes that an earlier leader has acknowledged.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

from ironkv.raft.messages import Message, ReadGrant, ReadIndex

LEASE_FRACTION: Final = 0.8
"""Duration of a lease, as a fraction of the election timeout.

The lease must expire before the followers are willing to vote again, even if the leader's clock is slow and
theirs are fast. With clock rates of 1-r and 1+r, that requires LEASE_FRACTION / (1-r) < 1 / (1+r), so 0.8
tolerates r = 11 %. In practice, NTP changes the rate of CLOCK_BOOTTIME by at most 0.05 %. Leases are not safe
with a clock that stops while the machine is suspended (design/raft-and-disks.md).
"""


class Rounds:
    """A leader's heartbeat rounds: when each was sent, and the newest one that a majority has answered."""

    __slots__ = ("_sent", "confirmed", "confirmed_sent", "floor", "number")

    def __init__(self) -> None:
        self.number = 0
        self.confirmed = 0
        self.confirmed_sent = -inf
        self.floor = 0
        """Highest round reserved by an aborted leadership transfer. Only later rounds can give a lease."""
        self._sent: deque[tuple[int, float]] = deque()

    def begin(self, now: float) -> int:
        self.number += 1
        self._sent.append((self.number, now))
        return self.number

    def confirm(self, number: int) -> None:
        """Record that a majority has answered round `number`, and thus all earlier ones."""
        while self._sent and self._sent[0][0] <= number:
            self.confirmed, self.confirmed_sent = self._sent.popleft()

    def unanswered_since(self) -> float:
        """Return when the oldest round was sent that a majority has not answered yet."""
        return self._sent[0][1] if self._sent else inf

    def give_away(self, upto: int) -> None:
        """Skip the round numbers up to `upto`, which an aborted leadership transfer had reserved."""
        self.number = self.floor = upto


@dataclass(frozen=True, slots=True)
class WaitingRead:
    read_id: int
    requester: str | None
    """Follower that asked; None for a read of this node."""


class ReadQueue:
    """Reads on the leader that wait for a majority to answer a round.

    The queue has no timeout, because busy followers may answer late. `gathering` has the reads that need a
    new round, and `asked` has those whose round was sent.
    """

    __slots__ = ("asked", "gathering")

    def __init__(self) -> None:
        self.gathering: deque[WaitingRead] = deque()
        self.asked: deque[tuple[int, WaitingRead]] = deque()

    def add(self, read: WaitingRead) -> None:
        self.gathering.append(read)

    def start(self, number: int) -> None:
        """Assign all waiting reads to round `number`, which begins now, after they arrived."""
        while self.gathering:
            self.asked.append((number, self.gathering.popleft()))

    def confirmed(self, number: int) -> Iterator[WaitingRead]:
        while self.asked and self.asked[0][0] <= number:
            yield self.asked.popleft()[1]

    def drain(self) -> Iterator[WaitingRead]:
        """Remove and return all reads."""
        while self.asked:
            yield self.asked.popleft()[1]
        while self.gathering:
            yield self.gathering.popleft()


class ForwardedReads:
    """The ReadIndex requests that a follower has sent to its leader, and that are not answered yet.

    A request or its reply may be lost, so each request is repeated after an election timeout. The reads fail
    when the leader changes or its connection breaks.
    """

    __slots__ = ("_grants", "_me", "_next_id", "_outbox", "_timeout", "_waiting")

    def __init__(
        self, me: str, timeout: float, outbox: list[Message], grants: list[ReadGrant], random: Random
    ) -> None:
        self._me = me
        self._timeout = timeout
        self._outbox = outbox
        self._grants = grants
        self._waiting: dict[int, tuple[int, float, ReadIndex]] = {}
        """Requests by their id on the wire: (read id, time of the next repeat in ms, request)."""
        # Each start draws new ids, so that a reply to an earlier process matches no request.
        self._next_id = random.getrandbits(32) << 30

    def ask(self, read_id: int, leader: str, term: int, now: float) -> None:
        self._next_id += 1
        self._send(read_id, ReadIndex(self._me, leader, term, self._next_id), now)

    def _send(self, read_id: int, question: ReadIndex, now: float) -> None:
        self._waiting[question.read_id] = (read_id, now + self._timeout, question)
        self._outbox.append(question)

    def answered(self, wire_id: int, index: int | None) -> None:
        waiting = self._waiting.pop(wire_id, None)
        if waiting is not None:
            self._grants.append(ReadGrant(waiting[0], index))

    def ask_again(self, now: float) -> None:
        """Repeat requests that have waited for an election timeout."""
        while self._waiting and self.next_deadline() <= now:
            read_id, _, question = self._waiting.pop(next(iter(self._waiting)))
            self._send(read_id, question, now)

    def fail(self) -> None:
        """Deny all waiting reads, for example because the leader has changed or its connection is broken."""
        self._grants.extend(ReadGrant(read_id, None) for read_id, *_ in self._waiting.values())
        self._waiting.clear()

    def next_deadline(self) -> float:
        return next(iter(self._waiting.values()))[1] if self._waiting else inf
