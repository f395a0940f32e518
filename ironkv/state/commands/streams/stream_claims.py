"""XCLAIM and XAUTOCLAIM: transfer pending entries to another consumer."""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import INT64_MAX, INT64_MIN, integer_between
from ironkv.state.commands.streams.stream_ids import (
    entry_reply,
    group_at,
    parse_id,
    parse_start,
)
from ironkv.state.commands.streams.stream_reads import consumer_of
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.stream_blocks import Id, id_text
from ironkv.state.types.stream_groups import Consumer, ConsumerGroup, Pending
from ironkv.state.types.streams import Stream

ATTEMPTS: Final = 10
"""Pending entries that XAUTOCLAIM checks for each entry that it may claim."""
COUNT_MAX: Final = INT64_MAX // 16
DEFAULT_COUNT: Final = 100

_WITH_VALUE: Final = (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID")
"""Options of XCLAIM that have an argument."""


def _number(text: bytes, what: str) -> int:
    """Parse an integer. Raises CommandError; `what` names the argument in the message."""
    return integer_between(text, INT64_MIN, INT64_MAX, f"ERR Invalid {what} argument for XCLAIM")


class Claim(NamedTuple):
    """The arguments of XCLAIM."""

    idle_ms: int
    """Minimum milliseconds since an entry's last delivery."""
    ids: list[Id]
    new_idle_ms: int | None = None
    """IDLE in milliseconds. At most one of this and `delivered_ms` (TIME) is set: the later option."""
    delivered_ms: int | None = None
    deliveries: int | None = None
    force: bool = False
    just_ids: bool = False
    last_id: Id = 0


def parse_xclaim(args: Args) -> Claim:
    """Parse the arguments of XCLAIM. Raises CommandError.

    key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds]
    [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
    """
    idle_ms = max(0, _number(args[4], "min-idle-time"))
    ids = list(_leading_ids(args[5:]))
    claim = Claim(idle_ms, ids)
    words = iter(args[5 + len(ids) :])
    for word in words:
        option = word.upper()
        if option == b"FORCE":
            claim = claim._replace(force=True)
        elif option == b"JUSTID":
            claim = claim._replace(just_ids=True)
        elif option in _WITH_VALUE and (text := next(words, None)) is not None:
            claim = _with_value(claim, option, text)
        else:
            raise CommandError(f"ERR Unrecognized XCLAIM option '{c_text(word)}'")
    return claim


def _leading_ids(words: Args) -> Iterator[Id]:
    for word in words:
        try:
            yield parse_id(word)
        except CommandError:
            return


def _with_value(claim: Claim, option: bytes, text: bytes) -> Claim:
    if option == b"LASTID":
        return claim._replace(last_id=parse_id(text))
    number = _number(text, f"{option.decode()} option")
    if option == b"RETRYCOUNT":
        return claim._replace(deliveries=number if number >= 0 else None)
    if option == b"IDLE":
        return claim._replace(new_idle_ms=number, delivered_ms=None)
    return claim._replace(delivered_ms=number, new_idle_ms=None)


@command(
    "XCLAIM",
    -6,
    Route.WRITE,
    "write fast @stream +heavy",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_xclaim,
)
def xclaim(db: Database, args: Args, now_ms: int) -> Reply:
    """Transfer pending entries to a consumer, and return them.

    XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds]
    [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]
    """
    claim = parse_xclaim(args)
    stream, group = group_at(db, args[1], args[2])
    group.last_id = max(group.last_id, claim.last_id)
    consumer = consumer_of(db, args[1], group, args[3], now_ms)
    claimed = [id_ for id_ in claim.ids if _claim(stream, group, consumer, claim, id_, now_ms)]
    if claimed:
        consumer.active_ms = now_ms
    return _claimed(stream, claimed, claim.just_ids)


def _claim(
    stream: Stream, group: ConsumerGroup, consumer: Consumer, claim: Claim, id_: Id, now_ms: int
) -> bool:
    """Transfer the entry `id_` to `consumer` if the XCLAIM options allow it. Return whether it was claimed.

    If the entry has been deleted from the stream, its id is removed from the group's pending entries instead,
    and the result is False.
    """
    pending: Pending | None = group.pending.get(id_)
    if id_ not in stream.entries:
        group.release(id_)
        return False
    if pending is None:
        if not claim.force:
            return False
        pending = group.add_pending(id_, consumer, now_ms, 1)
    elif claim.idle_ms and now_ms - pending.delivered_ms < claim.idle_ms:
        return False
    group.hand_over(id_, pending, consumer)
    if not claim.just_ids:
        pending.deliver_again(now_ms)
    pending.delivered_ms = _delivery_time(claim, now_ms)
    if claim.deliveries is not None:
        pending.deliveries = claim.deliveries
    return True


def _delivery_time(claim: Claim, now_ms: int) -> int:
    delivered_ms = claim.delivered_ms
    if claim.new_idle_ms is not None:
        delivered_ms = now_ms - claim.new_idle_ms
    return delivered_ms if delivered_ms is not None and 0 <= delivered_ms <= now_ms else now_ms


def _claimed(stream: Stream, ids: list[Id], just_ids: bool) -> Reply:
    if just_ids:
        return list(map(id_text, ids))
    return [entry_reply((id_, stream.entries.get(id_) or [])) for id_ in ids]


# -- XAUTOCLAIM


class AutoClaim(NamedTuple):
    """The arguments of XAUTOCLAIM."""

    idle_ms: int
    start: Id
    maximum: int
    just_ids: bool


def parse_xautoclaim(args: Args) -> AutoClaim:
    """Parse key group consumer min-idle-time start [COUNT count] [JUSTID]."""
    error_text = "ERR Invalid min-idle-time argument for XAUTOCLAIM"
    idle_ms = max(0, integer_between(args[4], INT64_MIN, INT64_MAX, error_text))
    start = parse_start(args[5])
    maximum = DEFAULT_COUNT
    just_ids = False
    words = iter(args[6:])
    for word in words:
        option = word.upper()
        if option == b"JUSTID":
            just_ids = True
        elif option == b"COUNT" and (text := next(words, None)) is not None:
            maximum = integer_between(text, 1, COUNT_MAX, "ERR COUNT must be > 0")
        else:
            raise CommandSyntaxError
    return AutoClaim(idle_ms, start, maximum, just_ids)


@command(
    "XAUTOCLAIM",
    -6,
    Route.WRITE,
    "write fast @stream +heavy +chooses",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_xautoclaim,
)
def xautoclaim(db: Database, args: Args, now_ms: int) -> Reply:
    """Transfer pending entries that have been idle for long enough.

    XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
    """
    idle_ms, start, maximum, just_ids = parse_xautoclaim(args)
    stream, group = group_at(db, args[1], args[2])
    consumer = consumer_of(db, args[1], group, args[3], now_ms)
    claimed: list[Id] = []
    deleted: list[Id] = []
    ids = group.pending.irange(start)
    for id_ in islice(ids, maximum * ATTEMPTS):
        pending = group.pending[id_]
        if id_ not in stream.entries:
            deleted.append(id_)
        elif not idle_ms or now_ms - pending.delivered_ms >= idle_ms:
            claimed.append(id_)
        if len(claimed) + len(deleted) == maximum:
            break
    following = id_text(next(ids, 0))
    for id_ in deleted:
        group.release(id_)
    for id_ in claimed:
        _take(group, consumer, id_, now_ms, again=not just_ids)
    return [following, _claimed(stream, claimed, just_ids), list(map(id_text, deleted))]


def _take(group: ConsumerGroup, consumer: Consumer, id_: Id, now_ms: int, *, again: bool) -> None:
    pending = group.pending[id_]
    group.hand_over(id_, pending, consumer)
    if again:
        pending.deliver_again(now_ms)
    pending.delivered_ms = consumer.active_ms = now_ms
