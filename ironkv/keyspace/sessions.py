"""Sessions: the replies that all replicas keep, so that a request can be sent again and happen only once.

A process that passes on requests, a follower or a proxy, has one session (Raft thesis, section 6.3). It sends
*runs* of requests. Each run in flight has a *slot* of its own, and a higher number than the earlier runs in
that slot. As in NFS 4.1, the next run in a slot confirms the replies of the previous one and replaces them.

A reply that is too large or too old is dropped, but the number of requests that have happened stays. So the
sender then learns that an outcome is unknown, and never takes a request that has happened for a lost one.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Collection, Sequence
from itertools import chain
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

KEPT_BYTES: Final = 32 << 20
"""Bytes of all kept replies above which the oldest are dropped. Changing it needs a feature level."""
KEPT_MS: Final = 300_000
"""Time of the log after which replies are dropped, in ms. Changing it needs a feature level."""
RUN_BYTES: Final = 300
REPLY_BYTES: Final = 40
"""Approximate memory of a run and of a reply, beside their contents."""
SLOTS: Final = 1 << 20
"""Number of slots of a session."""

Kept: TypeAlias = bytes | None
"""An encoded reply, or None if it was dropped."""


class Ticket(NamedTuple):
    """Name of a run."""

    session: bytes
    slot: int
    run: int


class Run:
    """The newest run of a slot that the log knows."""

    __slots__ = ("count", "number", "replies", "stamp_ms", "user")

    def __init__(self, number: int, user: bytes, stamp_ms: int, count: int, replies: list[Kept]) -> None:
        self.number, self.user, self.stamp_ms = number, user, stamp_ms
        self.count = count
        """Number of its first requests that have happened."""
        self.replies = replies
        """Their replies; empty once they are dropped."""

    @property
    def kept(self) -> list[Kept]:
        """The reply of each request that has happened."""
        return self.replies or [None] * self.count


class Sessions:
    """Sessions and their runs."""

    __slots__ = ("_dropped", "_recent", "bytes", "due_ms", "reply_limits")

    def __init__(self) -> None:
        self.reply_limits: dict[bytes, int] = {}
        """Maximum bytes of a kept reply, by the id of each session."""
        self._recent: OrderedDict[tuple[bytes, int], Run] = OrderedDict()
        """Runs with replies by session and slot, the least recently changed first."""
        self._dropped: dict[tuple[bytes, int], Run] = {}
        self.bytes = 0
        """Approximate memory of all runs."""
        self.due_ms = inf
        """Time before which `trim` finds no reply that is too old."""

    def open(self, session: bytes, reply_limit: int) -> None:
        self.reply_limits[session] = reply_limit

    def end(self, sessions: Collection[bytes]) -> None:
        """Remove sessions with their runs. Unknown ones are ignored."""
        ended = {each for each in sessions if self.reply_limits.pop(each, None) is not None}
        for runs in self._recent, self._dropped:
            for place in [place for place in runs if place[0] in ended]:
                self.bytes -= RUN_BYTES + _size(runs.pop(place).replies)

    def newest(self, ticket: Ticket) -> Run | None:
        """Return the newest run in the slot of a ticket. It may have another number."""
        return self._recent.get(ticket[:2]) or self._dropped.get(ticket[:2])

    def keep(self, ticket: Ticket, user: bytes, first: int, replies: list[Kept], stamp_ms: int) -> None:
        """Set the replies of a run from position `first` on. `trim` must follow."""
        run, place = self.newest(ticket), ticket[:2]
        if ticket.session not in self.reply_limits or (run is not None and run.number > ticket.run):
            return
        if run is None:
            self.bytes += RUN_BYTES
        elif self._dropped.pop(place, None) is None:
            del self._recent[place]
        if run is None or run.number < ticket.run:
            self.bytes -= _size(run.replies) if run else 0
            run = Run(ticket.run, user, stamp_ms, 0, [])
        added = [*[None] * (first - len(run.replies)), *replies]
        self.bytes += _size(added) - _size(run.replies[first:])
        run.replies[first:] = added
        run.count, run.stamp_ms = len(run.replies), stamp_ms
        self._recent[place] = run

    def trim(self, stamp_ms: int) -> None:
        """Drop the replies that exceed `KEPT_MS` or `KEPT_BYTES`."""
        self.due_ms = inf
        while self._recent:
            place, run = next(iter(self._recent.items()))
            if stamp_ms < run.stamp_ms + KEPT_MS and self.bytes <= KEPT_BYTES:
                self.due_ms = run.stamp_ms + KEPT_MS
                return
            self._dropped[place] = self._recent.pop(place)
            self.bytes -= _size(run.replies)
            run.replies = []
        while self.bytes > KEPT_BYTES:  # a count cannot be dropped without its session
            self.end([Counter(session for session, _ in self._dropped).most_common(1)[0][0]])

    def plain(self) -> list[Any]:
        """Return everything for a snapshot."""
        runs = [
            [*place, run.number, run.user, run.stamp_ms, run.count, run.replies]
            for place, run in chain(self._dropped.items(), self._recent.items())
        ]
        return [[*self.reply_limits.items()], runs]

    @classmethod
    def from_plain(cls, plain: Sequence[Any]) -> Sessions:
        """Return the sessions that `plain` described."""
        sessions = cls()
        sessions.reply_limits, sessions.due_ms = dict(plain[0]), 0
        for session, slot, *fields in plain[1]:
            run = Run(*fields)
            (sessions._recent if run.replies else sessions._dropped)[session, slot] = run
            sessions.bytes += RUN_BYTES + _size(run.replies)
        return sessions


def _size(replies: list[Kept]) -> int:
    return REPLY_BYTES * len(replies) + sum(map(len, filter(None, replies)))
