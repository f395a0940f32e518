"""The counted size beside the memory that Python allocates. `tests.recount` checks it after every test."""

import gc
import sys
import tracemalloc
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from ironkv.state.keyspace import database, keyspace, size_count
from ironkv.state.keyspace.accesses import AccessTimes
from ironkv.state.types.hashes import Hash
from ironkv.state.types.packing import PackedValue, packed
from ironkv.state.types.sets import Set
from ironkv.state.types.zsets import SortedSet
from tests.recount import check_size
from tests.state.commands.local import Local

COUNT = 6_000
NOW_MS = 1_800_000_000_000

SHAPES: dict[str, tuple[Callable[[int], str], Callable[[int], str]]] = {
    "strings": (lambda n: f"SET {{t}}:{n} value{n}", lambda n: f"DEL {{t}}:{n}"),
    "strings with TTLs": (lambda n: f"SET {{t}}:{n} value{n} EX 1000", lambda n: f"DEL {{t}}:{n}"),
    "small hashes": (lambda n: f"HSET {{t}}:{n} name value{n} age 7", lambda n: f"DEL {{t}}:{n}"),
    "a hash": (lambda n: f"HSET k field{n} value{n}", lambda n: f"HDEL k field{n}"),
    "field TTLs": (lambda n: f"HSETEX k EX 1000 FIELDS 1 field{n} value{n}", lambda n: f"HDEL k field{n}"),
    "a set": (lambda n: f"SADD k member{n}", lambda n: f"SREM k member{n}"),
    "a sorted set": (lambda n: f"ZADD k {n} member{n}", lambda n: f"ZREM k member{n}"),
    "pending entries": (
        lambda n: f"XADD s {n + 1} job {n}; XREADGROUP GROUP g c STREAMS s >",
        lambda n: f"XACK s g {n + 1}",
    ),
}
"""By kind of data: the commands that add an element, and those that remove it. All keys share one slot."""


def run(local: Local, commands: Callable[[int], str], numbers: list[int]) -> int:
    """Run the commands for these numbers, pack the small values, and return the counted size."""
    for number in numbers:
        for line in commands(number).split(";"):
            local.do(line.strip())
    while local.keyspace.unpacked:
        local.keyspace.pack_oldest()
    return local.keyspace.settled_bytes()


@pytest.mark.sweep
@pytest.mark.extended
@pytest.mark.parametrize("shape", SHAPES)
def test_the_count_follows_the_allocated_memory_up_and_down(shape: str) -> None:
    """Without shrinking, the hash tables alone would take several times the size of what remains."""
    add, remove = SHAPES[shape]
    local = Local(NOW_MS)
    local.keyspace.record_accesses(lambda index: AccessTimes(0))
    local.do("XGROUP CREATE s g 0 MKSTREAM")
    empty = run(local, add, [0])
    numbers = [*range(1, COUNT)]
    tracemalloc.start()
    try:
        counted = run(local, add, numbers) - empty
        # Unlike the allocators, tracemalloc does not round the size of each object up to 16 bytes.
        assert 0.7 < tracemalloc.get_traced_memory()[0] / counted < 1.2
        counted = run(local, remove, [number for number in numbers if number % 50]) - empty
        gc.collect()  # empties Python's lists of reusable objects
        assert tracemalloc.get_traced_memory()[0] < 1.5 * counted + 100_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "command",
    [
        lambda n: f"SADD {{t}}:{n // 1_100} member{n}",
        lambda n: f"ZADD {{t}}:{n // 1_100} {n} member{n}",
        lambda n: f"XGROUP CREATECONSUMER s g consumer{n}",
    ],
    ids=["sets of 1,100", "sorted sets of 1,100", "idle consumers"],
)
def test_the_count_is_not_far_above_the_allocated_memory(command: Callable[[int], str]) -> None:
    local = Local(NOW_MS)
    local.do("XGROUP CREATE s g 0 MKSTREAM")
    empty = run(local, command, [*range(1_100)])
    tracemalloc.start()
    try:
        counted = run(local, command, [*range(1_100, 2_200)]) - empty
        gc.collect()
        assert 0.72 < tracemalloc.get_traced_memory()[0] / counted < 1.2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("is_packed_first", [False, True])
@pytest.mark.parametrize(("structure", "rest"), [(Hash, [b"1"]), (Set, []), (SortedSet, [1.0])])
def test_a_collection_that_is_worked_off_frees_its_tables_and_keeps_its_order(
    structure: Any, rest: list[Any], is_packed_first: bool
) -> None:
    """The collection has a compact encoding."""
    items = [item for number in range(400, 0, -1) for item in (b"m%d" % number, *rest)]
    value = structure.from_pieces(b"listpack", items)
    if is_packed_first and isinstance(stored := packed(value), PackedValue):
        value = stored.unpacked()
    for number in range(1, 398):
        value.remove(b"m%d" % number)
    assert _allocated(value) < 3_000
    assert [*value.pieces(10)] == [items[: 3 * (1 + len(rest))]]


def _allocated(value: object) -> int:
    """Return the bytes of an object and of all that it refers to, except classes."""
    parts = [part for part in gc.get_referents(value) if not isinstance(part, type)]
    return sys.getsizeof(value) + sum(map(_allocated, parts))


def test_a_slot_keeps_its_order_when_it_shrinks() -> None:
    local = Local(NOW_MS)
    numbers = [*range(1_000, 0, -1)]
    run(local, SHAPES["strings"][0], numbers)
    run(local, SHAPES["strings"][1], [number for number in numbers if number % 100])
    assert [*local.db.keys()] == [b"{t}:%d" % number for number in numbers if not number % 100]


def test_a_structure_stays_open_while_its_handler_runs() -> None:
    """An event within an entry may make a node look at its size."""
    local = Local(NOW_MS)
    local.do("XADD s 1 a b")
    with local.keyspace.writing():
        stream = local.db.find(b"s")
        before = local.keyspace.settled_bytes()
        stream.add(2 << 64, [b"a", bytes(1_000)], local.keyspace.feature_level)
    assert local.keyspace.settled_bytes() > before + 1_000


def test_opened_keys_are_settled_without_a_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """A replay of the log runs no timers."""
    for module in (database, keyspace):
        monkeypatch.setattr(module, "OPENED_MAX", 10)
    local = Local(NOW_MS)
    for number in range(11):
        local.do(f"XADD s{number} 1 a b")
    if local.keyspace.packing_due:
        local.keyspace.pack_oldest()
    assert len(local.db.size.opened) <= 10


def test_the_count_stays_right_if_the_memory_runs_out_while_it_is_settled() -> None:
    local = Local()
    local.pack = lambda: None  # type: ignore[method-assign]
    local.do("SADD first a")
    local.do("ZADD second 1 a")
    measures = mock.patch.object(size_count, "is_packable", side_effect=[True, MemoryError])
    with measures, pytest.raises(MemoryError):
        local.keyspace.settle()
    check_size(local.keyspace)
