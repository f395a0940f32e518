"""MEMORY: the memory in use. The size of a key is an estimate, because Python does not measure it."""

from __future__ import annotations

from math import ceil
from sys import getsizeof
from typing import Final

from ironkv.errors import CommandSyntaxError
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import container
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.field_expiry import LiveFields
from ironkv.state.types.packing import PackedValue, packed
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

KEY_BYTES: Final = 100
"""Bytes of a key's entry in its slot's dict, without the key's own bytes and the value."""
DEADLINE_BYTES: Final = 150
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
        raise CommandSyntaxError
    samples = integer(args[4])
    if samples < 0:
        raise CommandSyntaxError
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
    """Estimate the bytes of a value of any type from about `samples` elements; 0 takes all.

    A small collection counts as packed, because it will be packed soon after its last write.
    """
    value = packed(value)
    if type(value) is bytes or type(value) is PackedValue:
        return getsizeof(value)
    return type_of(value).footprint(value, samples)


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


@command("MEMORY|MALLOC-STATS", 2, Route.LOCAL, "+text_reply")
def memory_malloc_stats(client: object, args: Args) -> Reply:
    """Return what Redis replies without jemalloc."""
    return b"Stats not supported for the current allocator"
