"""Receipts: the part of an entry that tells every replica which replies to keep (`keyspace.sessions`).

    [session, slot, run, user, protocol, first, [reply, …]]      the replies of a run from position `first` on

    reply = bytes   the encoded reply, which only the leader knows: that of a script, a read or a refusal
          | nil     a reply that is too large to keep
          | n       the result of the entry's item n, which each replica computes and encodes itself
          | ~n      the same, unless it is null or an error. The request has not happened yet in that case.

Items count from 0, without the indexes of databases. A receipt is in the same entry as the writes that it
answers, and also holds all earlier replies of the run that the log lacks. So whenever a write has happened,
the replies up to it are kept, and no request behind the kept replies has changed anything.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from ironkv.errors import ReplyError
from ironkv.keyspace.sessions import KEPT_BYTES, Kept, Sessions, Ticket
from ironkv.replication.items import Item
from ironkv.resp.replies import NULL_ARRAY, Reply, Status, encode, size_of

Receipt: TypeAlias = list[Any]

LOGGED_REPLIES: Final = 2
"""Number of replies of the maximum size that the leader puts into the log for one run."""
SMALL: Final = 256
"""Bytes up to which a reply is kept even if a `_Budget` is spent. Changing it needs a feature level."""
NOTED_BYTES: Final = 100
"""Approximate memory of a reply that waits for a receipt, beside its contents."""


class _Budget:
    """Bytes that further replies may take. Short requests can have large replies, and each is a copy."""

    __slots__ = ("_left",)

    def __init__(self, size: int) -> None:
        self._left = size

    def encoded(self, reply: Reply, proto: int, limit: int) -> Kept:
        """Return a reply as it is kept, or None if it exceeds `limit` or the budget."""
        if type(reply) is int:
            return b":%d\r\n" % reply
        if type(reply) is Status and len(reply.wire) <= SMALL:
            return reply.wire
        limit = min(limit, max(self._left, SMALL))
        if size_of(reply) > 2 * limit:  # an estimate, to spare the encoding
            return None
        wire = encode(reply, proto)
        self._left -= len(wire)  # also if it is dropped, which bounds the work
        return wire if len(wire) <= limit else None

    def allows(self, wire: bytes) -> bool:
        """Return whether an encoded reply fits, and charge it if so."""
        fits = len(wire) <= max(self._left, SMALL)
        self._left -= fits * len(wire)
        return fits


class Recorder:
    """Replies of a run on the leader, until its last write is answered."""

    __slots__ = (
        "_answered", "_assigned", "_budget", "_count", "_head", "_limit", "_logged", "_unlogged", "memory"
    )  # fmt: skip

    def __init__(self, ticket: Ticket, user: bytes, proto: int, count: int, reply_limit: int) -> None:
        """Prepare to record the first `count` replies. A kept one has at most `reply_limit` bytes."""
        self._head = (*ticket, user, proto)
        self._count = count
        self._limit, self._budget = reply_limit, _Budget(LOGGED_REPLIES * reply_limit)
        self._answered = 0
        """Number of replies that the client has got."""
        self._assigned = 0
        """Position behind the last reply that a batch owed when it was proposed or refused."""
        self._logged = 0
        """Position behind the last reply in a receipt."""
        self._unlogged: dict[int, Kept] = {}
        """Replies that the client has got and no receipt holds, by position."""
        self.memory = 0
        """Approximate bytes of these replies."""

    def covers(self, owed: int) -> bool:
        """Return whether the reply behind so many owed ones is recorded."""
        return self._answered + owed < self._count

    def note(self, reply: Reply) -> bool:
        """Count a reply that the client gets. Return whether it was the last one to record."""
        if self._logged <= self._answered < self._count - 1:
            wire = self._unlogged[self._answered] = self._given(reply)
            self.memory += NOTED_BYTES + len(wire or b"")
        self._answered += 1
        return self._answered >= self._count

    def _given(self, reply: Reply) -> Kept:
        return self._budget.encoded(reply, self._head[-1], self._limit)

    def receipt(self, items: Iterable[tuple[object, int, bool]]) -> Receipt:
        """Return the receipt for its items in a batch. `settle` must follow.

        Each is given as (item, number of its result, whether it is only an attempt). An attempt comes last.
        """
        position = max(self._assigned, self._answered)
        replies: list[Kept | int] = [*map(self._unlogged.get, range(self._logged, position))]
        for item, number, is_attempt in items:
            if self._logged + len(replies) >= self._count:
                break
            known = item.known_reply() if isinstance(item, Item) else None
            if known is None:
                is_logged = not isinstance(item, Item) or item.is_logged
                if is_logged or not is_attempt:
                    replies.append(None if not is_logged else ~number if is_attempt else number)
            elif not (is_attempt and _is_nothing(known[0])):
                replies.append(self._given(known[0]))
        return [*self._head, self._logged, replies]

    def settle(self, owed: int, *, is_logged: bool) -> None:
        """Note that a batch with so many of the client's own items is in the log, or was refused."""
        self._assigned = max(self._assigned, self._answered) + owed
        if is_logged:
            self._logged = self._assigned
            self._unlogged.clear()
            self.memory = 0


def receipts_of(recorded: Mapping[Recorder, Iterable[tuple[object, int, bool]]]) -> list[Receipt]:
    """Return the receipts of one entry (`Recorder.receipt`), without more replies than replicas can keep."""
    receipts, budget = [], _Budget(KEPT_BYTES)
    for recorder, items in recorded.items():
        receipt = recorder.receipt(items)
        if forms := receipt[-1]:
            forms[:] = [None if type(form) is bytes and not budget.allows(form) else form for form in forms]
            receipts.append(receipt)
    return receipts


def keep(
    sessions: Sessions, receipts: Sequence[Receipt], results: Sequence[Reply] | None, now_ms: int
) -> None:
    """Apply the receipts of an entry. `results` is None if one of its effects has failed."""
    budget = _Budget(KEPT_BYTES)
    for session, slot, run, user, proto, first, forms in receipts:
        limit, replies = sessions.reply_limits.get(session, 0), list[Kept]()
        for form in forms:
            if results is None:
                replies.append(None)
            elif type(form) is not int:
                replies.append(form)
            elif form >= 0 or not _is_nothing(results[~form]):
                replies.append(budget.encoded(results[max(form, ~form)], proto, limit))
        if replies:
            sessions.keep(Ticket(session, slot, run), user, first, replies, now_ms)


def _is_nothing(reply: Reply) -> bool:
    return reply is None or reply is NULL_ARRAY or isinstance(reply, ReplyError)
