"""Sessions: the replies that all replicas keep, so that a request can be sent again and happen only once.

A process that passes on requests, a follower or a proxy, has one session (Raft thesis, section 6.3). It sends
*runs* of requests. Each run in flight has a *slot* of its own, and a higher number than the earlier runs in
that slot. As in NFS 4.1, the next run in a slot confirms the replies of the previous one and replaces them.

A reply that is too large or too old is dropped, but the number of requests that have happened stays. So the
sender then learns that an outcome is unknown, and never takes a request that has happened for a lost one.

A session carries the runs of many users, so memory is accounted by user. Above the limit, the user that holds
most loses first: the replies of old runs, and then their numbers, too. Such a run is *forgotten*. The session
only remembers the highest forgotten run of each user, and any run of that user up to it has an unknown
outcome unless it is still kept. Ending the session instead would hit all its users.

Below `feature_level.FAIR_SESSIONS`, the oldest replies of any user are dropped, and then the largest session
ends. Old logs need these rules.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Collection, Sequence
from heapq import heapify, heappop, heapreplace
from itertools import chain
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

KEPT_BYTES: Final = 32 << 20
"""Bytes of all kept replies above which some are dropped. Changing it needs a feature level."""
KEPT_MS: Final = 300_000
"""Time of the log after which replies are dropped, in ms. Changing it needs a feature level."""
RUN_BYTES: Final = 300
REPLY_BYTES: Final = 40
"""Approximate memory of a run and of a reply, beside their contents."""
SLOTS: Final = 1 << 20
"""Number of slots of a session."""
RUN_MAX: Final = 1 << 14
"""Maximum number of recorded replies of a run. So the small replies of a run take 5 MB at most."""

Place: TypeAlias = tuple[bytes, int]
"""A session and one of its slots."""
Kept: TypeAlias = bytes | None
"""An encoded reply, or None if it was dropped."""


class Ticket(NamedTuple):
    """Name of a run."""

    session: bytes
    slot: int
    run: int


def names_in(user: bytes) -> list[bytes]:
    """Return the users in `Run.user`. The first one has sent the run."""
    return user.split(b" ")


class Run:
    """The newest run of a slot that the log knows."""

    __slots__ = ("bytes", "count", "number", "replies", "stamp_ms", "user")

    def __init__(self, number: int, user: bytes, stamp_ms: int, count: int, replies: list[Kept]) -> None:
        self.number = number
        self.user = user
        """Name of its user. If the run has logged in as others, their names follow, each behind a space."""
        self.stamp_ms = stamp_ms
        self.count = count
        """Number of its first requests that have happened."""
        self.replies = replies
        """Their replies; empty once they are dropped."""
        self.bytes = RUN_BYTES + _size(replies)
        """Approximate memory."""

    @property
    def kept(self) -> list[Kept]:
        """The reply of each request that has happened."""
        return self.replies or [None] * self.count


class _Runs:
    """Runs of all users or of one, by place. Each of the two groups has its least recently changed first."""

    __slots__ = ("bytes", "dropped", "recent")

    def __init__(self) -> None:
        self.recent: OrderedDict[Place, Run] = OrderedDict()
        """Runs with replies."""
        self.dropped: OrderedDict[Place, Run] = OrderedDict()
        """Runs whose replies were dropped."""
        self.bytes = 0


class Sessions:
    """Sessions and their runs."""

    __slots__ = (
        "_all", "_by_user", "_forgotten", "_slots", "due_ms", "opened", "openers", "reply_limits", "shared"
    )  # fmt: skip

    def __init__(self) -> None:
        self.reply_limits: dict[bytes, int] = {}
        """Maximum bytes of a kept reply, by the id of each session."""
        self.openers: dict[bytes, bytes] = {}
        """User that has opened each session. Those of members, and those of an older level, have none."""
        self.opened = Counter[bytes]()
        """Number of sessions in `openers`, by user."""
        self.shared: set[bytes] = set()
        """Sessions in `openers` that have kept a run of another user."""
        self._forgotten: dict[bytes, dict[bytes, int]] = {}
        """Number of the highest forgotten run, by session and user."""
        self._all = _Runs()
        self._by_user: dict[bytes, _Runs] = {}
        self._slots: dict[bytes, set[int]] = {}
        """Slots that have a run, by session."""
        self.due_ms = inf
        """Time before which `trim` finds no reply that is too old."""

    def open(self, session: bytes, reply_limit: int, user: bytes | None = None) -> None:
        self.reply_limits[session] = reply_limit
        self._slots.setdefault(session, set())
        if user is not None:
            self.openers[session] = user
            self.opened[user] += 1

    def end(self, sessions: Collection[bytes]) -> None:
        """Remove sessions with their runs. Unknown ones are ignored."""
        for session in sessions:
            if self.reply_limits.pop(session, None) is None:
                continue
            for slot in [*self._slots[session]]:
                self._remove((session, slot))
            del self._slots[session]
            self._forgotten.pop(session, None)
            self.shared.discard(session)
            if (user := self.openers.pop(session, None)) is not None:
                self.opened[user] -= 1
                if not self.opened[user]:
                    del self.opened[user]

    def newest(self, ticket: Ticket) -> Run | None:
        """Return the newest run in the slot of a ticket. It may have another number."""
        return self._all.recent.get(ticket[:2]) or self._all.dropped.get(ticket[:2])

    def may_be_forgotten(self, ticket: Ticket, user: bytes) -> bool:
        """Return whether a run that is not kept may have happened all the same."""
        return ticket.run <= self._forgotten.get(ticket.session, {}).get(user, 0)

    def keep(
        self,
        ticket: Ticket,
        user: bytes,
        first: int,
        replies: list[Kept],
        stamp_ms: int,
        *,
        is_fair: bool = True,
    ) -> None:
        """Set the replies of a run from position `first` on. `trim` must follow."""
        run = self.newest(ticket)
        if ticket.session not in self.reply_limits or (run is not None and run.number > ticket.run):
            return
        if run is not None:
            self._remove(ticket[:2])
        if run is None or run.number < ticket.run:
            run = Run(ticket.run, user, stamp_ms, 0, [])
        elif is_fair and user != run.user:
            if names_in(user)[0] != names_in(run.user)[0]:  # the replies of two senders must not mix
                run = Run(ticket.run, user, stamp_ms, 0, [])
            run.user = user
        added = [*[None] * (first - len(run.replies)), *replies]
        run.bytes += _size(added) - _size(run.replies[first:])
        run.replies[first:] = added
        run.count = len(run.replies)
        run.stamp_ms = stamp_ms
        self._add(ticket[:2], run)
        if self.openers.get(ticket.session, user) != user:
            self.shared.add(ticket.session)

    def trim(self, stamp_ms: int, *, is_fair: bool = True) -> None:
        """Drop what exceeds `KEPT_MS` or `KEPT_BYTES`. `is_fair` is false below `FAIR_SESSIONS`."""
        runs = self._all
        self.due_ms = inf
        while runs.recent:
            place, run = next(iter(runs.recent.items()))
            if stamp_ms < run.stamp_ms + KEPT_MS and (is_fair or runs.bytes <= KEPT_BYTES):
                self.due_ms = run.stamp_ms + KEPT_MS
                break
            self._drop_replies(place)
        if is_fair and runs.bytes > KEPT_BYTES:
            self._take_from_largest_holders()
        while runs.bytes > KEPT_BYTES:
            self.end([Counter(session for session, _ in runs.dropped).most_common(1)[0][0]])

    def _take_from_largest_holders(self) -> None:
        largest = [(-held.bytes, user) for user, held in self._by_user.items()]
        heapify(largest)
        while self._all.bytes > KEPT_BYTES:
            user = largest[0][1]
            held = self._by_user[user]
            # Runs without replies are cheap, and they show that other runs have not happened. So they stay
            # until they take half of the user's memory, and would push out even its newest replies.
            if 2 * RUN_BYTES * len(held.dropped) > held.bytes or not held.recent:
                self._forget(next(iter(held.dropped)))
            else:
                self._drop_replies(next(iter(held.recent)))
            if user in self._by_user:  # this is not `held` if the user had only one run
                heapreplace(largest, (-self._by_user[user].bytes, user))
            else:
                heappop(largest)

    def _drop_replies(self, place: Place) -> None:
        run = self._remove(place)
        self._add(place, Run(run.number, run.user, run.stamp_ms, run.count, []))

    def _forget(self, place: Place) -> None:
        run = self._remove(place)
        highest = self._forgotten.setdefault(place[0], {})
        for name in names_in(run.user):  # its sender may ask as any of them
            highest[name] = max(run.number, highest.get(name, 0))

    def _add(self, place: Place, run: Run) -> None:
        if run.user not in self._by_user:
            self._by_user[run.user] = _Runs()
        for runs in self._all, self._by_user[run.user]:
            group = runs.recent if run.replies else runs.dropped
            group[place] = run
            runs.bytes += run.bytes
        self._slots[place[0]].add(place[1])

    def _remove(self, place: Place) -> Run:
        run = self._all.recent.get(place) or self._all.dropped[place]
        for runs in self._all, self._by_user[run.user]:
            group = runs.recent if run.replies else runs.dropped
            del group[place]
            runs.bytes -= run.bytes
        if not self._by_user[run.user].bytes:
            del self._by_user[run.user]
        self._slots[place[0]].remove(place[1])
        return run

    def plain(self) -> list[Any]:
        """Return everything for a snapshot."""
        runs = [
            [*place, run.number, run.user, run.stamp_ms, run.count, run.replies]
            for place, run in chain(self._all.dropped.items(), self._all.recent.items())
        ]
        plain: list[Any] = [[*self.reply_limits.items()], runs]
        if self.openers or self._forgotten:  # never below `FAIR_SESSIONS`, whose digests must not change
            forgotten = [[session, [*highest.items()]] for session, highest in self._forgotten.items()]
            plain += [*self.openers.items()], sorted(self.shared), forgotten
        return plain

    @classmethod
    def from_plain(cls, plain: Sequence[Any]) -> Sessions:
        """Return the sessions that `plain` described."""
        openers, shared, forgotten = plain[2:] or ((), (), ())
        users = dict(openers)
        sessions = cls()
        sessions.due_ms = 0
        for session, reply_limit in plain[0]:
            sessions.open(session, reply_limit, users.get(session))
        for session, slot, *fields in plain[1]:
            sessions._add((session, slot), Run(*fields))
        sessions.shared = {*shared}
        sessions._forgotten = {session: dict(highest) for session, highest in forgotten}
        return sessions

    @property
    def bytes(self) -> int:
        """Approximate memory of all runs."""
        return self._all.bytes


def _size(replies: list[Kept]) -> int:
    return REPLY_BYTES * len(replies) + sum(map(len, filter(None, replies)))
