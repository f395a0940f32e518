"""MEMORY USAGE of streams, compared with the memory that Python allocates for them."""

import tracemalloc

import pytest

from tests.state.commands.local import Local

OWNERS = ("*/types/stream*", "*/commands/streams/*", "*/sortedcontainers/*", "*/ironkv/message_pack.py")
"""Files that allocate the parts of a stream. Threads of other tests may allocate elsewhere."""


@pytest.mark.parametrize(("count", "size", "is_read"), [(551, 5, False), (551, 5, True), (40, 20_000, False)])
def test_usage_of_a_stream_is_near_its_memory(count: int, size: int, is_read: bool) -> None:
    local = Local(1_000)
    local.do("XGROUP CREATE s g $ MKSTREAM")
    tracemalloc.start(1)
    try:
        for number in range(count):
            local.do(f"XADD s {number + 1}-1 field {'v' * size}")
        if is_read:
            local.do("XREADGROUP GROUP g c STREAMS s >")
        ours = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, each) for each in OWNERS])
    finally:
        tracemalloc.stop()
    really = sum(trace.size for trace in ours.traces)
    for option in ("", "SAMPLES 1", "SAMPLES 0"):
        assert really / 2 < local.do(f"MEMORY USAGE s {option}") < 2 * really
