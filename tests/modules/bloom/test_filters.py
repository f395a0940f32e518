"""Bloom filters without a node: their error rate, their limits, and the cost of a draft."""

import contextlib
import math
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from ironkv.errors import CommandError
from ironkv.modules.bloom.state import layout, rdb
from ironkv.modules.bloom.state.bloom_filter import BloomFilter
from ironkv.modules.bloom.state.layout import Layout
from ironkv.modules.bloom.state.paged_bits import PagedBits
from ironkv.state.commands.table import find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.slot_codec import digest_of_keyspace, encode_detached
from ironkv.state.slots import slot_of
from tests.profiles import scaled
from tests.state.commands.local import Local
from tests.support.rdb_files import sealed

SMALL = Layout.new(10, 0.01, 2, scales=True)


@pytest.fixture
def local() -> Local:
    return Local(1_000)


@contextlib.contextmanager
def allocating_at_most(size: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak <= size


@pytest.mark.parametrize("error_rate", [0.1, 0.01])
def test_a_full_filter_has_the_requested_error_rate(error_rate: float) -> None:
    capacity = scaled(50_000, in_ci=3_000)
    bloom = BloomFilter.allocated(Layout.new(capacity, error_rate, 0, scales=False))
    for number in range(capacity):
        bloom.add(b"present %d" % number)
    assert all(b"present %d" % number in bloom for number in range(capacity))
    asked = 2 * capacity
    wrong = sum(b"absent %d" % number in bloom for number in range(asked))
    assert abs(wrong - asked * error_rate) < 4 * math.sqrt(asked * error_rate)


# -- limits


@pytest.mark.parametrize(
    "line",
    [
        "BF.RESERVE k 0.01 1073741824",
        "BF.RESERVE k 1e-300 3000000",
        "BF.INSERT k CAPACITY 1073741824 ITEMS a",
    ],
)
def test_a_huge_filter_is_refused_before_anything_is_allocated(local: Local, line: str) -> None:
    local.do("DEL k")
    with allocating_at_most(1_000_000):  # the filter would have more than 500 MB
        assert "may have 512 MB" in str(local.do(line))
    assert local.do("EXISTS k") == 0


@pytest.mark.parametrize(
    ("options", "why"),
    [("ERROR 1e-300 EXPANSION 32768", "may have 512 MB"), ("ERROR 1e-323", "more than 1 sub-filters")],
)
def test_a_request_that_would_grow_too_far_adds_no_item(local: Local, options: str, why: str) -> None:
    items = " ".join(map(str, range(100)))
    assert why in str(local.do(f"BF.INSERT k CAPACITY 100 {options} ITEMS {items} more"))
    assert local.do("EXISTS k") == 0
    local.do(f"BF.INSERT k CAPACITY 100 {options} ITEMS first")
    assert why in str(local.do(f"BF.MADD k {items}"))
    assert local.do("BF.CARD k") == 1
    assert local.do("BF.MADD k" + " first again" * 100)[:4] == [False, True, False, False]


def with_layer(**changes: Any) -> Layout:
    return replace(SMALL, layers=(replace(SMALL.layers[0], **changes),))


HOSTILE = {
    "a terabyte": with_layer(size=1 << 40),
    "no bits": with_layer(size=0),
    "no capacity": with_layer(capacity=0),
    "a huge capacity": with_layer(capacity=(1 << 64) - 1),
    "too many items": with_layer(items=1 << 63),
    "no hash": with_layer(hashes=0, bits_per_item=0.0),
    "a billion hashes": with_layer(hashes=693_147_181, bits_per_item=1e9),
    "other hashes": with_layer(hashes=1 << 31),
    "infinite bits per item": with_layer(bits_per_item=math.inf),
    "no error rate": with_layer(error_rate=math.nan),
    "no expansion": replace(SMALL, expansion=0),
    "no layer": replace(SMALL, layers=()),
    "too many layers": replace(SMALL, layers=SMALL.layers * (layout.LAYERS_MAX + 1)),
    "too large together": replace(SMALL, layers=with_layer(size=300 << 20).layers * 2),
}


@pytest.mark.parametrize("what", HOSTILE)
def test_a_hostile_layout_is_refused(local: Local, what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    hostile = HOSTILE[what]
    monkeypatch.setattr(PagedBits, "slices", lambda bits, start, end: [bytes(min(end - start, 99))])
    dumped = sealed(rdb.encode(BloomFilter(hostile, PagedBits())))
    header = hostile.header()
    local.do("DEL k")
    with allocating_at_most(1_000_000):
        assert local.ask([b"BF.LOADCHUNK", b"k", b"1", header]) == b"-ERR received bad data\r\n"
        assert local.ask([b"RESTORE", b"k", b"0", dumped]) == b"-ERR Bad data format\r\n"


def test_a_filter_with_32_bit_hashes_is_refused(local: Local) -> None:
    """With the wrong hash, it would deny all its items."""
    header = bytearray(SMALL.header())
    header[12] = 1
    assert isinstance(local.reply([b"BF.LOADCHUNK", b"k", b"1", bytes(header)]), CommandError)


# -- large filters


def test_a_draft_and_a_snapshot_do_not_copy_the_bits(local: Local) -> None:
    local.do("BF.RESERVE k 0.01 5000000")
    before = digest_of_keyspace(local.keyspace)
    args = b"BF.ADD k item".split()
    with (
        contextlib.closing(Draft(local.keyspace, 1_000, 1)) as draft,
        draft.writing(),
        allocating_at_most(200_000),
    ):
        assert find(args).handler(draft.database(0), args, 1_000) is True
    assert digest_of_keyspace(local.keyspace) == before
    with allocating_at_most(200_000):
        encode_detached(local.db.values[slot_of(b"k")], None)


def test_an_empty_filter_takes_the_memory_that_it_reports(local: Local) -> None:
    local.do("DEL k")
    tracemalloc.start()
    try:
        local.do("BF.RESERVE k 0.01 1000000")
        real, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert local.do("MEMORY USAGE k") == pytest.approx(real, rel=0.05)


def test_chunks_of_any_size_restore_a_filter(local: Local, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.modules.bloom.commands.reads.CHUNK_BYTES", 2_500)
    local.do("BF.INSERT k CAPACITY 20 ERROR 1e-99 EXPANSION 9 ITEMS " + " ".join(map(str, range(50))))
    iterator, chunk = local.do("BF.SCANDUMP k 0")
    while iterator:
        local.reply([b"BF.LOADCHUNK", b"copy", b"%d" % iterator, chunk])
        iterator, chunk = local.do(f"BF.SCANDUMP k {iterator}")
    assert local.do("DUMP copy") == local.do("DUMP k")
