"""Estimates for reads of streams, whose cost depends on entries, groups and pending entries.

An estimate does not rely on which entries are read, only on their number and on the largest one.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from ironkv.state.commands.arguments import integer
from ironkv.state.commands.costs.model import FREE, UNKNOWN, Cost, Sizes
from ironkv.state.commands.streams.stream_ids import parse_id, parse_start, parse_stop
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import (
    WORD_NS,
    Args,
    cost_of,
    find,
)
from ironkv.state.types.stream_blocks import ID_MAX, Id
from ironkv.state.types.streams import Stream

ENTRY_NS: Final = 4_000
"""Work for an entry in a reply, without its fields and values."""
PENDING_NS: Final = 4_000
"""Work for a pending entry."""
FEW: Final = 1_000
"""Number of entries up to which all of them count, because finding the range would cost more."""


def _reading(sizes: Sizes, key: bytes, count: int) -> Cost:
    """Return the cost of decoding `count` entries."""
    value = sizes.value(key)
    if type(value) is not Stream:
        return FREE
    words = count * value.entries.words_max
    size = count * value.entries.bytes_max
    if size > 16 << 20:
        size = min(size, value.entries.weight())
        words = min(words, size)
    return Cost(ENTRY_NS * count + 200 * words + size, 0, 300 * count + 50 * words + size)


def _between(sizes: Sizes, key: bytes, first: Id, last: Id, maximum: int | None) -> int:
    """Return the number of entries from id `first` to `last`, at most `maximum`."""
    value = sizes.value(key)
    count = min(sizes.count(key), maximum or UNKNOWN)
    if count > FEW and type(value) is Stream:
        return min(count, value.entries.count_near(first, last))
    return count


def _pending(sizes: Sizes, key: bytes, name: bytes) -> int:
    """Return the number of pending entries and of consumers in a group."""
    value = sizes.value(key)
    group = value.groups.get(name) if type(value) is Stream else None
    return 0 if group is None else len(group.pending) + len(group.consumers)


def dump_of_groups(stream: Stream) -> Cost:
    """Return the cost of encoding the groups of a stream, and of handling each field and each value."""
    groups = stream.groups.values()
    words = stream.entries.words()
    holders = sum(1 + len(group.consumers) for group in groups)
    pending = sum(len(group.pending) for group in groups)
    return Cost(PENDING_NS * (pending + 4 * holders) + WORD_NS * words, 0, 50 * words)


def unread_bytes(sizes: Sizes, args: Args) -> int:
    """Return about the bytes of the new entries in the reply to an XREADGROUP. Raises CommandError."""
    request = parse_read(args)
    size = 0
    for key in {*request.keys}:
        value = sizes.value(key)
        if type(value) is Stream and (group := value.groups.get(request.group or b"")) is not None:
            size += _reading(sizes, key, _between(sizes, key, group.last_id, ID_MAX, request.maximum)).scratch
    return size


@cost_of("XRANGE", "XREVRANGE")
def _xrange(sizes: Sizes, args: Args) -> Cost:
    first, last = args[2:4] if find(args).name == "XRANGE" else args[3:1:-1]
    maximum = max(1, integer(args[-1])) if len(args) > 5 else None
    return _reading(sizes, args[1], _between(sizes, args[1], parse_start(first), parse_stop(last), maximum))


@cost_of("XREAD")
def _xread(sizes: Sizes, args: Args) -> Cost:
    request = parse_read(args)
    total = FREE
    for (key, start), times in Counter(zip(request.keys, request.ids, strict=True)).items():
        if start != b"$":
            count = 1 if start == b"+" else _between(sizes, key, parse_id(start), ID_MAX, request.maximum)
            total += Cost(times * _reading(sizes, key, count).work)
    return total


@cost_of("XPENDING")
def _xpending(sizes: Sizes, args: Args) -> Cost:
    value = sizes.value(args[1])
    pending = _pending(sizes, args[1], args[2])
    if len(args) < 6:
        group = value.groups.get(args[2]) if type(value) is Stream else None
        return Cost(PENDING_NS * (len(group.consumers) if group else 0))
    if args[3].upper() == b"IDLE":
        return Cost(300 * pending + PENDING_NS * min(pending, max(0, integer(args[7] if args[7:] else b""))))
    return Cost(PENDING_NS * min(pending, max(0, integer(args[5]))))


@cost_of("XINFO|GROUPS", "XINFO|CONSUMERS", "XINFO|STREAM")
def _xinfo(sizes: Sizes, args: Args) -> Cost:
    value = sizes.value(args[2])
    if type(value) is not Stream:
        return FREE
    groups = value.groups.values()
    count = (integer(args[5]) if len(args) > 5 else 10 if len(args) > 3 else 2) or UNKNOWN
    count = 10 if count < 0 else count
    shown = sum(
        1 + len(each.consumers) + min(len(each.pending), count * len(each.consumers)) for each in groups
    )
    return Cost(2 * PENDING_NS * shown + 50 * len(value)) + _reading(sizes, args[2], min(count, len(value)))
