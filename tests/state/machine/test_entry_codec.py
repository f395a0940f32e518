"""Encoding of a batch of commands in a log entry."""

from math import inf

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.errors import FatalError
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.machine import entry_codec

items = st.lists(st.integers(0, 15) | st.lists(st.binary(max_size=50), min_size=1, max_size=5), max_size=20)


@given(st.integers(0, 1 << 60), items)
def test_decoding_restores_the_encoded_batch(stamp_ms: int, program: list[entry_codec.Item]) -> None:
    assert entry_codec.decode(entry_codec.encode(stamp_ms, program)) == (stamp_ms, program)


@given(items)
def test_equal_batches_have_equal_bytes(program: list[entry_codec.Item]) -> None:
    assert entry_codec.encode(7, program) == entry_codec.encode(7, [*program])


@pytest.mark.extended
def test_large_values_and_many_items_are_restored() -> None:
    program: list[entry_codec.Item] = [[b"SET", b"a", bytes(64 << 20)]]
    assert entry_codec.decode(entry_codec.encode(1, program)) == (1, program)
    program = [[b"SET", b"%d" % n, b"v"] for n in range(200_000)]
    assert entry_codec.decode(entry_codec.encode(1, program)) == (1, program)


@pytest.mark.extended
def test_large_batch_releases_its_memory() -> None:
    entry_codec.encode(1, [[b"SET", b"a", b"x"]])
    before = process_memory.bytes(share=inf)
    for _ in range(2):
        entry_codec.encode(1, [[b"SET", b"a", b"x" * (128 << 20)]])
    assert process_memory.bytes(share=inf) < before + (64 << 20)
    assert entry_codec.decode(entry_codec.encode(2, [[b"DEL", b"a"]])) == (2, [[b"DEL", b"a"]])


def test_unknown_version_is_refused() -> None:
    with pytest.raises(FatalError, match="upgrade this node"):
        entry_codec.decode(msgpack.packb((2, 0, [])))
