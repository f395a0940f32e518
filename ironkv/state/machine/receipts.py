"""Receipts: the part of an entry that tells every replica which replies to keep (`state.tables.sessions`).

    [session, slot, run, user, protocol, first, [reply, …]]      the replies of a run from position `first` on

    reply = bytes   the encoded reply, which only the leader knows: that of a script, a read or a refusal
          | nil     a reply that is too large to keep
          | n       the result of the entry's item n, which each replica computes and encodes itself
          | ~n      the same, unless it is null or an error. The request has not happened yet in that case.

Items count from 0, without the indexes of databases. A receipt is in the same entry as the writes that it
answers, and also holds all earlier replies of the run that the log lacks. So whenever a write has happened,
the replies up to it are kept, and no request behind the kept replies has changed anything.

A receipt ends with the last logged item of its run. Replies behind that wait on the leader, in case another
write follows. So a run that neither writes nor publishes logs nothing, whatever else is in its entries.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

from ironkv.errors import ReplyError
from ironkv.resp.replies import NULL_ARRAY, Reply, Status, encode, size_of
from ironkv.state.machine.items import Item
from ironkv.state.tables.sessions import KEPT_BYTES, Kept, Sessions, Ticket, names_in

Receipt: TypeAlias = list[Any]
Recorded: TypeAlias = list[tuple[object, int, bool]]
"""Items of a run in one batch: (item, number of its result, whether it is only an attempt).

An attempt comes last.
"""

LOGGED_REPLIES: Final = 2
"""Number of replies of the maximum size that the leader puts into the log for one run."""
SMALL: Final = 256
"""Bytes up to which a reply is kept even if a `_ReplyBudget` is spent. Changing it needs a feature level.

`state.tables.sessions.GROUP_MAX` bounds the number of such replies in a run.
"""
NOTED_BYTES: Final = 100
"""Approximate memory of a reply that waits for a receipt, beside its contents."""


class _ReplyBudget:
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
        "_answered", "_assigned", "_budget", "_charged", "_count", "_limit", "_logged", "_owed", "_proto",
        "_ticket", "_unlogged", "memory", "user",
    )  # fmt: skip

    def __init__(self, ticket: Ticket, user: bytes, proto: int, count: int, reply_limit: int) -> None:
        """Prepare to record the first `count` replies. A kept one has at most `reply_limit` bytes."""
        self._ticket = ticket
        self.user = user
        """User of the run, in the form of `state.tables.sessions.KeptGroup.user`."""
        self._proto = proto
        self._count = count
        self._limit = reply_limit
        self._budget = _ReplyBudget(LOGGED_REPLIES * reply_limit)
        self._answered = 0
        """Number of replies that the client has got."""
        self._assigned = 0
        """Position behind the last reply that a batch owed when it was proposed or refused."""
        self._logged = 0
        """Position behind the last reply in a receipt."""
        self._unlogged: dict[int, Kept] = {}
        """Replies that the client has got and no receipt holds, by position."""
        self._owed: dict[int, object] = {}
        """Items of proposed batches that are neither answered nor in a receipt, by position."""
        self.memory = 0
        """Approximate bytes of the replies in `_unlogged`."""
        self._charged = 0
        """Bytes of `memory` with which a waiting batch is charged."""

    def covers(self, owed: int) -> bool:
        """Return whether the reply behind so many owed ones is recorded."""
        return self._answered + owed < self._count

    def note(self, reply: Reply, user: bytes) -> bool:
        """Count a reply that the client gets as this user. Return whether it was the last one to record."""
        if user != self.user and user not in names_in(self.user):  # AUTH in a transaction
            self.user += b" " + user
        if self._logged <= self._answered < self._count - 1:
            self._owed.pop(self._answered, None)
            wire = self._unlogged[self._answered] = self._given(reply)
            self.memory += NOTED_BYTES + len(wire or b"")
            self._charged = 0  # a batch that was charged has ended without a receipt
        self._answered += 1
        return self._answered >= self._count

    def take_charge(self) -> int:
        """Return the bytes that a receipt may add to the entry of the run's newest item."""
        charge = self.memory - self._charged
        self._charged = self.memory
        return charge

    def _given(self, reply: Reply) -> Kept:
        return self._budget.encoded(reply, self._proto, self._limit)

    def _up_to_last_write(self, items: Recorded) -> Recorded:
        """Return the items that need a receipt: those up to the last recorded one that is logged."""
        position = max(self._assigned, self._answered)
        end = 0
        for count, (item, _, is_attempt) in enumerate(items, 1):
            if position >= self._count:
                break
            if _is_logged(item):
                end = count
            position += not is_attempt
        return items[:end]

    def _earlier(self, position: int) -> Kept:
        """Return a reply in front of the batch that is being proposed."""
        if (known := _known_reply(self._owed.get(position))) is not None:
            return self._given(known[0])
        return self._unlogged.get(position)

    def receipt(self, items: Recorded) -> Receipt | None:
        """Return the receipt for its items in a batch, or None if none is logged. `settle` must follow."""
        items = self._up_to_last_write(items)
        if not items:
            return None
        position = max(self._assigned, self._answered)
        replies: list[Kept | int] = [*map(self._earlier, range(self._logged, position))]
        for item, number, is_attempt in items:
            if (known := _known_reply(item)) is not None:
                if not (is_attempt and _is_nothing(known[0])):
                    replies.append(self._given(known[0]))
            elif _is_logged(item):
                replies.append(~number if is_attempt else number)
            elif not is_attempt:
                replies.append(None)
        return [*self._ticket, self.user, self._proto, self._logged, replies] if replies else None

    def settle(self, items: Recorded, *, is_logged: bool) -> None:
        """Note that the batch with these items is in the log, or was refused."""
        position = max(self._assigned, self._answered)
        own = [item for item, _, is_attempt in items if not is_attempt]
        if is_logged:
            in_receipt = self._up_to_last_write(items)
            count = min(len(in_receipt), len(own))
            if in_receipt:
                self._logged = position + count
                self._unlogged.clear()
                self._owed.clear()
                self.memory = self._charged = 0
            self._owed.update(zip(range(position + count, self._count - 1), own[count:], strict=False))
        self._assigned = position + len(own)


def receipts_of(recorded: Mapping[Recorder, Recorded]) -> list[Receipt]:
    """Return the receipts of one entry, without more large replies than replicas can keep."""
    receipts = [receipt for recorder, items in recorded.items() if (receipt := recorder.receipt(items))]
    budget = _ReplyBudget(KEPT_BYTES)
    for *_, forms in _modest_users_first(receipts, None):
        forms[:] = [None if type(form) is bytes and not budget.allows(form) else form for form in forms]
    return receipts


def keep(
    sessions: Sessions,
    receipts: Sequence[Receipt],
    results: Sequence[Reply] | None,
    now_ms: int,
    *,
    is_fair: bool,
) -> None:
    """Apply the receipts of an entry. `results` is None if one of its effects has failed.

    `is_fair` is false below `feature_level.FAIR_SESSIONS`.
    """
    budget = _ReplyBudget(KEPT_BYTES)
    if is_fair:
        receipts = _modest_users_first(receipts, results)
    for session, slot, run, user, proto, first, forms in receipts:
        limit = sessions.reply_limits.get(session, 0)
        replies = list[Kept]()
        for form in forms:
            if results is None:
                replies.append(None)
            elif type(form) is not int:
                replies.append(form)
            elif form >= 0 or not _is_nothing(results[~form]):
                replies.append(budget.encoded(results[max(form, ~form)], proto, limit))
        if replies:
            sessions.keep(Ticket(session, slot, run), user, first, replies, now_ms, is_fair=is_fair)


def _modest_users_first(receipts: Sequence[Receipt], results: Sequence[Reply] | None) -> Sequence[Receipt]:
    """Order receipts so that the user with the largest replies meets the end of an entry's budget.

    The replies are those in the receipts, or those among `results` if these are given.
    """
    if len(receipts) < 2 or len({receipt[3] for receipt in receipts}) < 2:
        return receipts
    wanted = Counter[bytes]()
    for _, _, _, user, _, _, forms in receipts:
        if results is None:
            wanted[user] += sum(len(form) for form in forms if type(form) is bytes)
        else:
            wanted[user] += size_of([results[max(form, ~form)] for form in forms if type(form) is int])
    return sorted(receipts, key=lambda receipt: wanted[receipt[3]])


def _is_logged(item: object) -> bool:
    return not isinstance(item, Item) or item.is_logged


def _known_reply(item: object) -> tuple[Reply] | None:
    return item.known_reply() if isinstance(item, Item) else None


def _is_nothing(reply: Reply) -> bool:
    return reply is None or reply is NULL_ARRAY or isinstance(reply, ReplyError)
