"""Linearizable reads without writing to the log (thesis §6.4).

A replaced leader does not know that it was replaced. Before it answers from memory, it must confirm that it
still led *after* the read arrived. Both ways to confirm this use rounds: numbered broadcasts, whose number a
follower's reply repeats.

ReadIndex   Start a round after the read arrived. If a majority answers it, no other leader had been elected
            when the round was sent.
Lease       A follower that answers will not vote for another leader for an election timeout. This promise
            began after the round was *sent*, so the leader counts from there. For `LEASE_FRACTION` of an
            election timeout, reads need no round of their own.

In both cases, the leader answers no read before an entry of its own term is committed. Until then its commit
index may lie behind what an earlier leader has acknowledged.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

from ironkv.raft.messages import Message, ReadGrant, ReadIndex

LEASE_FRACTION: Final = 0.8
"""Duration of a lease as a fraction of the election timeout.

The leader times its lease and the follower times its promise, each with its own clock. If these run at rates
1-r and 1+r, safety requires LEASE_FRACTION / (1-r) < 1 / (1+r). So 0.8 tolerates clocks that are both off by
r = 11 %, in opposite directions. CLOCK_BOOTTIME is slewed by at most 0.05 %. A clock that stops with its
machine is not covered: no lease may rest on it (docs/decisions/0003-reads-and-time.md).
"""


class Rounds:
    """Broadcasts of one term: when each was sent, and the newest that a majority has answered."""

    __slots__ = ("_sent", "confirmed", "confirmed_sent", "floor", "number")

    def __init__(self) -> None:
        self.number = 0
        self.confirmed = 0
        self.confirmed_sent = -inf
        self.floor = 0
        """Newest round that an aborted transfer may still use. No lease may rest on it or an earlier one."""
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
        """Give up all rounds up to `upto`, because an aborted transfer may still use them."""
        self.number = self.floor = upto


@dataclass(frozen=True, slots=True)
class WaitingRead:
    read_id: int
    requester: str | None
    """Follower that asked; None for a read of this node."""


class ReadQueue:
    """Reads that wait for a round. They wait while this node leads, because busy followers answer late."""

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
    """Reads that a follower forwards to its leader, oldest request first.

    They wait while that node leads. A request or a reply may be lost, so each request is repeated.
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
        """Fail all reads: the leader that was asked has lost its office or its connection."""
        self._grants.extend(ReadGrant(read_id, None) for read_id, *_ in self._waiting.values())
        self._waiting.clear()

    def next_deadline(self) -> float:
        return next(iter(self._waiting.values()))[1] if self._waiting else inf
