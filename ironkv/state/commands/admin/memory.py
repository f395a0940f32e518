"""MEMORY: the memory in use. The size of a key is an estimate, because Python does not measure it."""

from __future__ import annotations

from itertools import islice
from math import ceil
from sys import getsizeof
from typing import Final

from ironkv.errors import SyntaxFault
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import container
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.field_expiry import LiveFields
from ironkv.state.types.packing import PackedValue, packed
from ironkv.state.types.stream_groups import GROUP_BYTES, PENDING_BYTES
from ironkv.state.types.streams import Stream
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

KEY_BYTES: Final = 100
"""Bytes of a key's entry in its slot's dict, without the key's own bytes and the value."""
DEADLINE_BYTES: Final = 150
ITEM_BYTES: Final = 40
"""Bytes that a dict or list needs for an item, without the item's own bytes."""
SAMPLES: Final = 5
SLOT_STRUCTURES: Final = 8
"""Number of the longest structures of a slot that `slot_bytes` looks at, and number of the others."""
SLOT_SAMPLES: Final = 16
"""Elements of each of these that it looks at."""


container(
    "MEMORY",
    """
DOCTOR
    Return memory problems reports.
MALLOC-STATS
    Return internal statistics report from the memory allocator.
PURGE
    Attempt to purge dirty pages for reclamation by the allocator.
STATS
    Return information about the memory usage of the server.
USAGE <key> [SAMPLES <count>]
    Return memory in bytes used by <key> and its value. Nested values are
    sampled up to <count> times (default: 5, 0 means sample all).
""",
)


def parse_usage(args: Args) -> int:
    """Parse MEMORY USAGE key [SAMPLES count] -> samples."""
    if len(args) == 3:
        return SAMPLES
    if len(args) != 5 or args[3].upper() != b"SAMPLES":
        raise SyntaxFault
    samples = integer(args[4])
    if samples < 0:
        raise SyntaxFault
    return samples


@command("MEMORY|USAGE", -3, Route.READ, "readonly", keys=SECOND, key_flags="RO")
def memory_usage(db: Database, args: Args, now_ms: int) -> Reply:
    """Estimate the bytes of a key from its first `count` elements: MEMORY USAGE key [SAMPLES count]."""
    samples = parse_usage(args)
    value = db.peek(args[2])
    if value is None:
        return None
    if type(value) is LiveFields:
        value = value.stored  # expired fields need memory until they are removed
    deadline = DEADLINE_BYTES if db.deadline(args[2]) is not None else 0
    return KEY_BYTES + getsizeof(args[2]) + deadline + footprint(value, samples)


def footprint(value: Value, samples: int) -> int:
    """Estimate the bytes of a value from the first 2 * `samples` items of its pieces; 0 takes all.

    A small collection counts as packed, which it is a moment after its last write.
    """
    value = packed(value)
    if type(value) is bytes or type(value) is PackedValue:
        return getsizeof(value)
    if type(value) is Stream:
        return _stream_footprint(value, samples)
    total = 0
    seen = 0
    count = 0
    for piece in value.pieces(samples or 4096):
        count += len(piece)
        looked_at = piece[: 2 * samples - seen] if samples else piece
        seen += len(looked_at)
        total += sum(ITEM_BYTES + getsizeof(item) for item in looked_at)
        if samples and seen >= 2 * samples:
            break
    items = max(len(value) * type_of(value).items_each, count)
    return getsizeof(value) + (total * items // seen if seen else 0)


def slot_bytes(db: Database, slot: int) -> int:
    """Estimate the bytes of all keys of a slot.

    One key may be larger than all others together, and a random sample would miss it. So every string
    counts, and so do the longest structures. Only the other structures are sampled.
    """
    values = db.values[slot]
    total = KEY_BYTES * len(values) + DEADLINE_BYTES * len(db.deadlines[slot] or ())
    total += sum(map(getsizeof, values)) + sum(map(getsizeof, values.values()))
    structures = [value for value in values.values() if not isinstance(value, bytes)]
    structures.sort(key=len, reverse=True)
    longest = structures[:SLOT_STRUCTURES]
    others = structures[SLOT_STRUCTURES:]
    total += sum(footprint(value, SLOT_SAMPLES) for value in longest)
    if others:
        sample = others[:: ceil(len(others) / SLOT_STRUCTURES)]
        total += sum(footprint(value, SLOT_SAMPLES) for value in sample) * len(others) // len(sample)
    return total


def _stream_footprint(stream: Stream, samples: int) -> int:
    """Estimate the bytes of a stream from `samples` blocks and groups; 0 takes all."""
    groups = [*islice(stream.groups.values(), samples or None)]
    held = sum(GROUP_BYTES * (1 + len(each.consumers)) + PENDING_BYTES * len(each.pending) for each in groups)
    of_groups = held * len(stream.groups) // len(groups) if groups else 0
    return getsizeof(stream) + stream.entries.footprint(samples) + of_groups


@command("MEMORY|MALLOC-STATS", 2, Route.LOCAL, "+text_reply")
def memory_malloc_stats(client: object, args: Args) -> Reply:
    """Return what Redis replies without jemalloc."""
    return b"Stats not supported for the current allocator"
