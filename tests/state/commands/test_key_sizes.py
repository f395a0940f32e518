"""Requests that need few elements do not copy the others. `tools/bench sizes` searches for more of them."""

import tracemalloc

import pytest

from bench.commands import values_of
from ironkv.state.commands.table import find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.types.rax_size import node_count
from tests.state.commands.local import Local

NOW_MS = 1_700_000_000_000
SIZE = 12_000


@pytest.fixture(scope="module")
def local() -> Local:
    local = Local(NOW_MS)
    values = values_of(SIZE)
    for key in "list", "set", "few", "zset", "stream":
        for request in values[key]:
            local.reply([str(word).encode() for word in request])
    local.do("XREADGROUP GROUP g c STREAMS stream >")
    local.do("XADD stream * type click")
    return local


@pytest.mark.parametrize(
    "line",
    [
        "XREADGROUP GROUP g c COUNT 1 STREAMS stream >",
        "XACK stream g 7-0",
        "XCLAIM stream g d 0 7-0",
        "XPENDING stream g",
        "SORT list BY nosort DESC LIMIT 2 3",
        "SORT zset BY nosort LIMIT 2 3",
        "SDIFFCARD 2 set few LIMIT 5",
        "SUNIONCARD 2 set few LIMIT 5",
    ],
)
def test_request_on_a_draft_needs_less_than_a_reference_for_each_element(local: Local, line: str) -> None:
    args = line.encode().split()
    draft = Draft(local.keyspace, NOW_MS, 1)
    db = draft.database(0)
    tracemalloc.start()
    try:
        with draft.writing():  # so that a read meets a fork, too
            assert find(args).handler(db, args, NOW_MS)
        assert tracemalloc.get_traced_memory()[1] < 6 * SIZE
    finally:
        tracemalloc.stop()


def test_radix_tree_of_a_long_stream_is_estimated_from_its_end() -> None:
    keys = [(NOW_MS + number) << 64 for number in range(1_000)]
    assert 2_000 <= node_count(keys) <= 2_100
    assert node_count([*range(500), *keys[500:]]) == node_count(keys)
