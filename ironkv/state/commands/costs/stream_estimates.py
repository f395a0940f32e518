"""Estimates for commands on streams, whose cost depends on entries, groups and pending entries.

Writes in flight may move a group to any entry. So an estimate does not rely on which entries are read, only
on their number and on the largest one.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from ironkv.state.commands.arguments import integer
from ironkv.state.commands.costs.model import FREE, UNCHANGED, UNKNOWN, Cost, Growth, Sizes
from ironkv.state.commands.streams.stream_claims import ATTEMPTS, parse_xautoclaim
from ironkv.state.commands.streams.stream_ids import parse_id, parse_start, parse_stop
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import (
    SHORT_REQUEST,
    WORD_NS,
    Args,
    cost_of,
    cost_of_arguments,
    find,
    growth_of,
)
from ironkv.state.types.stream_blocks import ACKNOWLEDGED, DELETE_REFERENCES, ID_MAX, Id
from ironkv.state.types.stream_groups import GROUP_BYTES, PENDING_BYTES
from ironkv.state.types.streams import Stream

ENTRY_NS: Final = 4_000
"""Work for an entry in a reply, without its fields and values."""
PENDING_NS: Final = 4_000
"""Work for a pending entry."""
FEW: Final = 1_000
"""Number of entries up to which all of them count, because finding the range would cost more."""


def _reading(sizes: Sizes, key: bytes, count: int, *, repeats: bool = False) -> Cost:
    """Return the cost of decoding `count` entries. With `repeats`, they may all be the same."""
    value = sizes.value(key)
    growth = sizes.growth(key)
    times = count if repeats else min(count, 1)
    words = times * growth.elements
    size = times * growth.bytes
    if type(value) is Stream:
        entries = value.entries
        old_words = count * entries.words_max
        old_size = count * entries.bytes_max
        if old_size > 16 << 20 and not repeats:
            old_size = min(old_size, entries.weight())
            old_words = min(old_words, old_size)
        words = words + old_words
        size = size + old_size
    return Cost(ENTRY_NS * count + 200 * words + size, 0, 300 * count + 50 * words + size)


def _between(sizes: Sizes, key: bytes, first: Id, last: Id, maximum: int | None) -> int:
    """Return the number of entries from id `first` to `last`, at most `maximum`."""
    value = sizes.value(key)
    count = min(sizes.count(key), maximum or UNKNOWN)
    if count > FEW and type(value) is Stream:
        return min(count, value.entries.count_near(first, last) + sizes.growth(key).elements)
    return count


def _groups(sizes: Sizes, key: bytes) -> int:
    value = sizes.value(key)
    return (len(value.groups) if type(value) is Stream else 0) + sizes.growth(key).elements


def _pending(sizes: Sizes, key: bytes, name: bytes) -> int:
    """Return the number of pending entries and of consumers in a group."""
    value = sizes.value(key)
    group = value.groups.get(name) if type(value) is Stream else None
    count = 0 if group is None else len(group.pending) + len(group.consumers)
    return count if sizes.growth(key) is UNCHANGED else count + sizes.count(key)


def copy_of_stream(sizes: Sizes, key: bytes) -> Cost:
    """Return the cost of copying the groups of a stream, and of handling each field and each value."""
    stream = sizes.value(key)
    assert type(stream) is Stream
    groups = stream.groups.values()
    words = stream.entries.words() + sizes.growth(key).elements
    holders = sum(1 + len(group.consumers) for group in groups) + sizes.growth(key).elements
    pending = sum(len(group.pending) for group in groups)
    if sizes.growth(key) is not UNCHANGED:
        pending += _groups(sizes, key) * sizes.count(key)
    work = PENDING_NS * (pending + 4 * holders) + WORD_NS * words
    memory = PENDING_BYTES * pending + GROUP_BYTES * holders + 10 * words
    return Cost(work, memory, 50 * words)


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


@cost_of("XREADGROUP")
def _xreadgroup(sizes: Sizes, args: Args) -> Cost:
    request = parse_read(args)
    work = 0
    memory = 0
    scratch = 0
    name = request.group or b""
    maximum = request.maximum or UNKNOWN
    for key, times in Counter(request.keys).items():
        value = sizes.value(key)
        group = value.groups.get(name) if type(value) is Stream else None
        is_known = group is not None and sizes.growth(key) is UNCHANGED
        new = _between(sizes, key, group.last_id if group and is_known else 0, ID_MAX, maximum * times)
        pending = _pending(sizes, key, name) + new
        rereads = request.claim_ms is not None or any(start != b">" for start in request.ids[:FEW])
        each = min(maximum, pending if rereads or len(request.ids) > FEW else new)
        reading = _reading(sizes, key, each)
        work += times * (
            reading.work + PENDING_NS * each + (0 if request.claim_ms is None else 500 * pending)
        )
        memory += 0 if request.noack else PENDING_BYTES * new
        scratch += times * reading.scratch
    return Cost(work, memory, scratch)


@cost_of("XCLAIM")
def _xclaim(sizes: Sizes, args: Args) -> Cost:
    count = len(args) - 5
    return _reading(sizes, args[1], count, repeats=len({*args[5:]}) < count) + Cost(PENDING_NS * count)


@cost_of("XAUTOCLAIM")
def _xautoclaim(sizes: Sizes, args: Args) -> Cost:
    maximum = parse_xautoclaim(args).maximum
    pending = _pending(sizes, args[1], args[2])
    examining = Cost(PENDING_NS * min(pending, ATTEMPTS * maximum))
    return examining + _reading(sizes, args[1], min(pending, maximum))


growth_of("XREADGROUP", "XCLAIM", "XAUTOCLAIM", "XGROUP|SETID")(lambda args: Growth(1))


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


def _asks_groups(args: Args) -> bool:
    """Return whether entries are deleted with an option for which each group is asked about each of them."""
    for word in args[2:]:
        if word == b"*":  # the id of an XADD, which follows all options
            return False
        if 4 < len(word) < 7 and word.upper() in (ACKNOWLEDGED, DELETE_REFERENCES):
            return True
    return False


@cost_of("XTRIM", "XADD", minimum=5, when=_asks_groups)
def _trimming(sizes: Sizes, args: Args) -> Cost:
    return Cost(sizes.count(args[1]) * (1_500 + 200 * _groups(sizes, args[1])))


@cost_of("XDELEX", "XACKDEL", when=lambda args: len(args) > SHORT_REQUEST or _asks_groups(args))
def _deleting(sizes: Sizes, args: Args) -> Cost:
    return Cost(200 * len(args) * _groups(sizes, args[1])) if _asks_groups(args) else FREE


cost_of_arguments(5_000, "XACK", "XDEL", "XDELEX", "XACKDEL")
