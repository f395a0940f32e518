"""Batch: the items of one log entry, and the receivers of their replies.

A batch only moves forward through the states of `BatchState`. It takes writes only while it is open, and only
at its end. Nothing is computed from it before it is sealed. So no write can join, overtake or leave a batch
after a script, a WATCH check or a timestamp has relied on its contents.

Deferred replies are not logged and change nothing. They may join the end of a batch until it is resolved.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from math import inf
from typing import Any, Protocol

from ironkv.commands.costs.model import Growths, cost_of_request
from ironkv.commands.scripting.effects import EFFECTS, EVICTIONS
from ironkv.commands.table import TABLE, find
from ironkv.replication import entry_codec as codec
from ironkv.replication.deferred_reply import DeferredReply, Outcome, ReplyReceiver, ScriptRequest
from ironkv.resp.replies import Reply


class BatchState(IntEnum):
    """State of a batch. It never decreases."""

    OPEN = 0
    """It takes writes."""
    SEALED = 1
    """It takes no further writes, and nothing was computed from it yet."""
    RUNNING = 2
    """Its scripts run, perhaps in a thread."""
    PREPARED = 3
    """Its WATCH check is made and its scripts have run."""
    CONFIRMING = 4
    """It has nothing to log, and waits for a ReadIndex round."""
    CONFIRMED = 5
    """It has nothing to log, and the state that its scripts have read is known to be current."""
    PROPOSED = 6
    """It is an entry of the log."""


OPEN, SEALED, RUNNING, PREPARED, CONFIRMING, CONFIRMED, PROPOSED = BatchState


class Decision(Protocol):
    """WATCH check: decides whether a transaction is executed."""

    def refusal(self) -> Reply | None:
        """Return the reply to a transaction that must not be executed, else None.

        It is called once, after all earlier entries are applied.
        """


class Batch:
    """Batch of commands for one entry. `items` has writes, database numbers, deferred replies and scripts."""

    __slots__ = (
        "began_ms",
        "bytes",
        "counts",
        "database",
        "deadline",
        "decision",
        "deferred_replies",
        "examined",
        "growths",
        "index",
        "is_late",
        "items",
        "memory",
        "name",
        "owners",
        "replies",
        "scripts",
        "stamp_ms",
        "state",
        "term",
        "ticks",
        "work",
    )

    def __init__(self) -> None:
        self.items: list[Any] = []
        self.name: bytes | None = None
        """Name of the command if all calls are of the same one, else None."""
        self.owners: list[ReplyReceiver] = []
        self.counts: list[int] = []
        """Number of consecutive replies for the receiver in `owners` with the same index.

        A pipeline's writes come in runs.
        """
        self.database = 0
        self.deferred_replies = 0
        self.bytes = 0
        self.work = self.memory = 0
        """Estimated nanoseconds and bytes that applying it takes (`server.admission`)."""
        self.growths: Growths | None = None
        """What the first `examined` items may add to keys; None until an estimate needs it."""
        self.examined = 0
        self.ticks = False
        """Whether to log the batch even if it has no write."""
        self.index = self.term = self.stamp_ms = 0
        self.is_late = False
        """Whether a script has run in a thread since `stamp_ms`. That time is too old for another read."""
        self.began_ms = 0.0
        """Steady time in ms of the proposal."""
        self.deadline = inf
        """Steady time in ms at which the outcome counts as unknown, once its term is over."""
        self.replies: list[Reply] | None = None
        """Replies, or None while the outcome is not known."""
        self.decision: Decision | None = None
        """WATCH check of the first item. It needs the state after all earlier entries."""
        self.scripts = 0
        """Number of scripts that have not run yet."""
        self.state = OPEN

    def expect_replies(self, owner: ReplyReceiver, count: int) -> None:
        """Assign the next `count` replies to `owner`."""
        if self.owners and self.owners[-1] is owner:
            self.counts[-1] += count
        else:
            self.owners.append(owner)
            self.counts.append(count)
        owner.batch = self
        owner.pending += count

    def logged(self) -> list[codec.Item | codec.Encoded]:
        """Return the items for the log entry."""
        return [logged for item in self.items if (logged := logged_form(item)) is not None]

    @property
    def changes_something(self) -> bool:
        """Whether the batch has anything to log."""
        if self.ticks or not self.deferred_replies:
            return True
        return any(type(item) is list or (type(item) is Outcome and item.logged) for item in self.items)

    # -- preparing

    def decide(self) -> None:
        """Make the WATCH check, if there is one. Replace a transaction that must not run by its reply."""
        decision, self.decision = self.decision, None
        refusal = None if decision is None else decision.refusal()
        if refusal is not None:
            place = next(place for place, item in enumerate(self.items) if type(item) is not int)
            self.scripts -= type(self.items[place]) is ScriptRequest
            self.items[place] = DeferredReply(self.owners[0], None, refusal)

    def insert(self, place: int, database: int, other: Batch) -> None:
        """Insert the items of another batch after the item at `place`. `database` is selected there."""
        replies = sum(type(item) is not int for item in self.items[: place + 1])
        self.items[place + 1 : place + 1] = [0, *other.items, database]
        self.deferred_replies += other.deferred_replies
        at = 0
        for number, count in enumerate(self.counts):
            if at + count >= replies:
                behind = at + count - replies
                self.counts[number] = count - behind
                more = [(self.owners[number], behind)] if behind else []
                self.owners[number + 1 : number + 1] = [*other.owners, *(owner for owner, _ in more)]
                self.counts[number + 1 : number + 1] = [*other.counts, *(count for _, count in more)]
                break
            at += count
        for owner in other.owners:
            owner.batch = self

    def split(self, place: int, database: int) -> Batch:
        """Move the items from `place` on to a sealed batch, and return it. `database` is selected there."""
        rest = Batch()
        rest.state = SEALED
        replies = sum(type(item) is not int for item in self.items[:place])
        rest.items = [database, *self.items[place:]]
        rest.database, rest.scripts, self.scripts = self.database, self.scripts, 0
        del self.items[place:]
        rest.memory = _memory_of(rest.items)  # the other writes behind a script run on the draft
        self.deferred_replies, rest.deferred_replies = _unlogged(self.items), _unlogged(rest.items)
        for owner, count in zip(self.owners, self.counts, strict=True):
            if count > replies:
                rest.owners.append(owner)
                rest.counts.append(count - replies)
                if owner.batch is self:
                    owner.batch = rest
            replies = max(0, replies - count)
        left = sum(rest.counts)
        while left:
            taken = min(left, self.counts[-1])
            self.counts[-1] -= taken
            left -= taken
            if not self.counts[-1]:
                del self.counts[-1], self.owners[-1]
        return rest


def _unlogged(program: list[Any]) -> int:
    """Return the number of items that are not logged unchanged."""
    return sum(type(item) is not int and (type(item) is not list or item[0] == b"EXEC") for item in program)


def _memory_of(items: list[Any]) -> int:
    """Return the bytes that the writes among some items may add, by the sizes of their requests."""
    return sum(
        _memory_of(item[2]) if item[0] == b"EXEC" else cost_of_request(find(item), item).memory
        for item in items
        if type(item) is list and item[0] in TABLE
    )


def logged_form(item: Any) -> codec.Item | codec.Encoded | None:
    """Return an item as it is logged, or None. Deferred replies are left out."""
    if type(item) is list and item[0] == b"EXEC":
        return [item[0], item[1], [each for each in item[2] if type(each) in (list, int)]]
    if type(item) is DeferredReply:
        return None
    if type(item) is Outcome:
        return codec.Encoded(item.logged) if item.logged else None
    return item  # type: ignore[no-any-return]


def named_keys(item: Any) -> Iterator[bytes]:
    """Yield the keys that an item names. Scripts name theirs as arguments."""
    if type(item) is ScriptRequest:
        item = item.args
    if type(item) is Outcome:
        item = [EFFECTS, item.effects]
    if type(item) is not list:
        return
    if item[0] in (b"EXEC", EFFECTS):
        for each in item[-1]:
            yield from named_keys(each)
    elif item[0] in EVICTIONS:
        yield from item[1:]
    elif item[0].upper() in TABLE:
        yield from find(item).key_args(item)


def may_touch(item: Any, keys: set[bytes]) -> bool:
    """Return whether an item may change one of these keys. A deferred reply changes nothing."""
    if type(item) is Outcome:
        return any(may_touch(each, keys) for each in item.effects)
    if type(item) is list and item[0] == EFFECTS:
        return any(may_touch(each, keys) for each in item[1])
    if type(item) is list and item[0] in EVICTIONS:
        return not keys.isdisjoint(item[1:])
    if type(item) is list and item[0] not in TABLE:  # the text of a script or a library
        return False
    if type(item) is not list:
        return type(item) is ScriptRequest
    if item[0] == b"EXEC":
        return any(may_touch(each, keys) for each in item[2])
    row = find(item)
    if "scripting" in row.acl_categories or ("movablekeys" in row.flags and row.find_keys is None):
        return True
    named = row.key_args(item)
    return not named or not keys.isdisjoint(named)
