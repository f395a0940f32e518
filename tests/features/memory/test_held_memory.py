"""What snapshots hold does not count as data: the estimate against tracemalloc, and its use on a node."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable, Iterator
from itertools import islice
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.features.memory import buffers, counted_memory, eviction, headroom, held_memory
from ironkv.features.memory.held_memory import HeldMemory
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.snapshots import encoder
from ironkv.storage.snapshots.capture import Capture
from tests.features.memory.test_eviction import KEY_BYTES, OOM, keys_of, limit
from tests.node.virtual import Cluster, VirtualNode

Writes = Callable[[], list[list[bytes]]]


def strings(count: int, size: int, tag: bytes = b"") -> Writes:
    return lambda: [[b"SET", b"%b%d" % (tag, number), bytes(size)] for number in range(count)]


def fields(keys: int, count: int, size: int) -> Writes:
    return lambda: [
        [b"HSET", b"h%d" % key, b"%d" % number, bytes(size)] for key in range(keys) for number in range(count)
    ]


def one_long_among_short(tag: bytes) -> Writes:
    return lambda: [*strings(3_000, 10, tag)(), [b"SET", tag + b"long", bytes(4 << 20)]]


def elements() -> list[list[bytes]]:
    return [[b"DEL", b"l"], *([b"RPUSH", b"l", bytes(2_000)] for _ in range(2_000))]


def entries() -> list[list[bytes]]:
    return [[b"DEL", b"s"], *([b"XADD", b"s", b"*", b"f", bytes(2_000)] for _ in range(2_000))]


def documents() -> list[list[bytes]]:
    return [[b"JSON.SET", b"j%d" % number, b"$", b'{"a":"%b"}' % (b"x" * 40_000)] for number in range(100)]


def halves(writes: Writes) -> Writes:
    return lambda: writes()[::2]


CASES: dict[str, tuple[Writes, Writes]] = {
    "pages": (strings(1_000, 5_000), strings(1_000, 5_000)),
    "small values in most slots": (strings(30_000, 20), strings(30_000, 20)),
    "half of the pages": (strings(1_000, 5_000), halves(strings(1_000, 5_000))),
    "one hash tag": (strings(2_000, 2_000, b"{t}"), halves(strings(2_000, 2_000, b"{t}"))),
    "one long string": (one_long_among_short(b""), one_long_among_short(b"")),
    "one long string with a hash tag": (one_long_among_short(b"{t}"), one_long_among_short(b"{t}")),
    "a bitmap": (strings(1, 4 << 20), lambda: [[b"SETBIT", b"0", b"7", b"1"]]),
    "one hash": (fields(1, 2_000, 2_000), halves(fields(1, 2_000, 2_000))),
    "many hashes": (fields(200, 10, 2_000), fields(200, 10, 2_000)),
    "a list": (elements, elements),
    "a stream": (entries, entries),
    "documents": (documents, documents),
    "a renamed value": (strings(1, 4 << 20), lambda: [[b"RENAME", b"0", b"other"]]),
    "a flush": (one_long_among_short(b""), lambda: [*strings(100, 10)(), [b"FLUSHALL"]]),
    "a flush of one hash tag": (one_long_among_short(b"{t}"), lambda: [[b"FLUSHALL"]]),
}
"""By name: the writes before a snapshot, and those during it."""


@pytest.fixture
def traced() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize("captures", [1, 2])
@pytest.mark.parametrize("case", CASES)
def test_the_estimate_is_what_the_end_of_the_captures_frees(
    case: str, captures: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_memory, "SAMPLE_BYTES", 256 << 10)
    monkeypatch.setattr(held_memory, "SAMPLE_ITEMS", 600)
    monkeypatch.setattr(held_memory, "ALLOCATION_BYTES", 0)  # tracemalloc does not see them
    before, during = CASES[case]
    machine = StateMachine()
    keyspace = machine.keyspace
    keyspace.feature_level = 5
    machine.run(1, 1, before())
    running = [Capture(keyspace, for_check=True) for _ in range(captures)]
    walk = running[0].walk()
    assert len([*islice(walk, 1)]) == 1  # the slot that is being encoded counts, too
    machine.run(2, 1, during())
    assert not machine.failures
    encoders: list[Any] = [SimpleNamespace(capture=each, buffer_bytes=each.table_bytes) for each in running]
    estimate = HeldMemory(keyspace).estimate(encoders)
    with_captures = tracemalloc.get_traced_memory()[0]
    del walk
    for capture in running:
        capture.end()
    keyspace.free_garbage_now()
    freed = with_captures - tracemalloc.get_traced_memory()[0]
    # The estimate leaves out the empty dicts of a flushed database, and the lists of the slots.
    left_out = 1_400_000 * case.startswith("a flush") + 270_000 * captures
    assert estimate == pytest.approx(freed - left_out, rel=0.1, abs=300_000)


PAGE = 20_000
PAGES = 200
"""Number of pages that fill 90 % of the limit."""


class PageGauge:
    """Takes the place of `process_memory`: only pages count, whether the keyspace or a capture holds them."""

    def __init__(self, leader: VirtualNode) -> None:
        self._leader = leader
        self.measurements = 0
        self.old_pages = 0

    def bytes(self, share: float = 0.0) -> int:
        self.measurements += 1
        leader = self._leader
        of_snapshot = sum(each.buffer_bytes for each in leader.persistence.encoders())
        return PAGE * (keys_of(leader) + self.old_pages) + of_snapshot + buffers.log_bytes(leader.group)

    def forget(self) -> None:
        pass


def write_pages(leader: VirtualNode, prefix: str, gauge: PageGauge | None = None) -> list[Any]:
    """Write all pages, and tell `gauge` of each old one that a capture holds."""
    client = leader.client()
    replies = []
    for number in range(PAGES):
        client.send(f"SET {prefix}{number} {'v' * PAGE} EX 1000")
        if gauge is not None:
            gauge.old_pages += 1
        leader.cluster.advance(5)
        replies += client.take()
    return replies


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
@pytest.mark.parametrize("holder", ["snapshot", "comparison"])
def test_only_data_that_grows_during_a_capture_meets_the_limit(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, policy: str, holder: str
) -> None:
    monkeypatch.setattr(encoder, "QUEUED_MAX", 0)  # the capture stays in progress
    monkeypatch.setattr(headroom, "UNNOTICED_MIN", PAGE)
    monkeypatch.setattr(eviction, "NOTICEABLE", PAGE)
    gauge = PageGauge(leader)
    monkeypatch.setattr(counted_memory, "process_memory", gauge)
    leader.features.memory.counted.empty = 0
    fitting = PAGES * 10 // 9
    limit(cluster, policy, keys=fitting * PAGE // KEY_BYTES)
    assert write_pages(leader, "page") == [b"OK"] * PAGES
    if holder == "snapshot":
        assert leader.persistence.begin()
    else:
        leader.persistence.check(is_requested=True)

    assert write_pages(leader, "page", gauge) == [b"OK"] * PAGES
    assert keys_of(leader) == PAGES

    if policy == "noeviction":
        assert write_pages(leader, "new")[-1] == OOM
        assert keys_of(leader) == pytest.approx(fitting, abs=15)
    else:
        write_pages(leader, "new")
        assert leader.keyspace.counters.evicted >= PAGES * 8 // 10
    assert leader.keyspace.captures
