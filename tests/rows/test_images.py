"""After any request, the snapshot, the digest and the load of a key cost only a multiple of its memory.

A trial measures a write, but not what its result costs later. A string takes memory once, however many
references it has. An image repeats the string for each of them, and a load makes as many copies.
"""

import gc
import sys
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Final

import pytest
from msgspec import Struct
from msgspec.structs import astuple

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import WRITE, every
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import GroupDigest, decode_slot, encode_detached
from ironkv.state.rdb import payload
from ironkv.state.rdb.formats import listpack, numbers
from ironkv.state.rdb.formats.writer import length, string
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import PackedValue
from ironkv.state.types.value_types import VALUE_TYPES, type_of
from ironkv.state.types.values import Value, unshared
from ironkv.state.types.write_limits import WriteLimits
from tests.profiles import scaled
from tests.rows import direct
from tests.rows.data import LARGE, NOW_MS, SMALL, Data
from tests.rows.requests import shown
from tests.support.hostile_requests import hostile

IMAGE_FACTOR: Final = 5
"""Bytes of an image for each byte of memory. Pending entries with the longest name need most."""
LOADED_FACTOR: Final = 1.5
"""Bytes of memory after a load for each byte before it. A key that shares its strings with another has 2."""
PEAK_FACTOR: Final = 20
"""Temporary bytes of a snapshot, a digest and a load together, for each byte of memory."""
BUFFER_BYTES: Final = 300_000
"""Temporary memory in addition to that: the buffer of an encoder."""
NS_FOR_BYTE: Final = 200
"""Processor time of those three, in ns for each byte of memory."""
SPARE_BYTES: Final = 4_000
"""Memory that counts in addition to that of the values, for the costs that do not depend on them."""


LIMITS: Final = WriteLimits()
Values = dict[bytes, Value]


def memory_of(values: Values) -> int:
    """Return the bytes of all objects in these keys. An object with several references counts once.

    A compressed value counts with its uncompressed size, as it does against `maxmemory`.
    """
    seen: dict[int, object] = {}
    waiting: list[object] = [*values, *values.values()]
    while waiting:
        each = waiting.pop()
        if id(each) not in seen and not isinstance(each, type | FunctionType | ModuleType):
            seen[id(each)] = each
            waiting += astuple(each) if isinstance(each, Struct) else gc.get_referents(each)
    saved = sum(
        max(each.size_bytes() - sys.getsizeof(each), 0)
        for each in values.values()
        if type(each) is PackedValue
    )
    return SPARE_BYTES + saved + sum(map(sys.getsizeof, seen.values()))


def results(data: Data, drawn: int) -> Iterator[tuple[str, Values]]:
    """Yield each write that has succeeded within the leader's limits, with the keys that it names."""
    keyspace = data.keyspace
    for row in filter(direct.runs_alone, every()):
        if row.route is not WRITE:
            continue
        for args in map(unshared, hostile(row, data, drawn)):  # as the parser makes them
            keys: list[bytes] = []
            values: Values = {}
            with suppress(CommandError):
                if direct.has_arity(row, args) and (keys := [*keys_of(row, args)]):
                    data.restore(keys)
                    row.verify(args, keyspace)
                    data.note_write(keys)
                    keyspace.applying = True
                    keyspace.limits = LIMITS
                    try:
                        row.handler(data.db, args, NOW_MS)
                    finally:
                        keyspace.applying = False
                        keyspace.limits = None
                    data.pack()
                    values = {key: value for key in keys if (value := data.stored(key)) is not None}
            if values:
                yield shown(args), values


def reloaded(values: Values, target: Keyspace) -> tuple[int, Values]:
    """Take the image of keys, digest it and load it. Return the bytes of the image, and the loaded keys."""
    database = target.database(0)
    size = 0
    loaded = {}
    for key, value in values.items():
        slot = slot_of(key)
        image = list(encode_detached({key: value}, None))
        digest = GroupDigest()
        for part in image:
            digest.add((slot, part))
            size += len(part)
        decode_slot(database, slot, image)
        loaded[key] = database.values[slot].pop(key)
    return size, loaded


@pytest.mark.slow
def test_snapshot_digest_and_load_need_a_multiple_of_the_memory() -> None:
    target = Keyspace()
    target.database(0)
    types = set()
    for request, values in results(Data(SMALL), scaled(10, in_ci=2)):
        memory = memory_of(values)
        tracemalloc.start()
        try:
            size, loaded = reloaded(values, target)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert size <= IMAGE_FACTOR * memory, request
        assert memory_of(loaded) <= LOADED_FACTOR * memory, request
        assert peak <= PEAK_FACTOR * memory + BUFFER_BYTES, request
        types |= {type_of(value).name for value in values.values()}
    assert types == set(VALUE_TYPES)


def listpack_of(items: list[bytes]) -> bytes:
    return string(listpack.write(items))


@pytest.mark.parametrize("word", [b"77", b"-77", b"7777", b"77777777", b"text"])
@pytest.mark.parametrize("kind", ["list", "hash"])
def test_restored_value_shares_no_strings(kind: str, word: bytes) -> None:
    """Redis dumps listpacks, which have an encoding for each of these words. Only these types repeat one."""
    if kind == "list":
        content = bytes([numbers.LIST_QUICKLIST_2]) + length(1) + length(2) + listpack_of([word] * 1_000)
    else:
        pairs = [each for field in range(1_000) for each in (b"f%d" % field, word)]
        content = bytes([numbers.HASH_LISTPACK]) + listpack_of(pairs)
    values = {b"k": payload.load(payload._with_footer(content, numbers.VERSION))}
    _, loaded = reloaded(values, Keyspace())
    assert memory_of(loaded) <= 1.1 * memory_of(values)


@pytest.mark.speed
def test_snapshot_digest_and_load_need_time_in_proportion_to_the_memory() -> None:
    target = Keyspace()

    def took_ns(values: Values) -> int:
        began_ns = time.thread_time_ns()
        reloaded(values, target)
        return time.thread_time_ns() - began_ns

    for request, values in results(Data(scaled(LARGE, in_ci=5 * SMALL)), 2):
        allowed_ns = NS_FOR_BYTE * memory_of(values)
        assert any(took_ns(values) <= allowed_ns for _ in range(3)), request
