"""Bitmaps, compared with a real Redis, and bit by bit with a simple model."""

import os
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.state.types import bits
from tests.state.commands.differential import answers_agree
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import bitmaps
from tests.state.commands.strategies.common import Args
from tests.state.commands.strategies.companions import sequences
from tests.state.keyspace.observing import observe

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "250"))


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=sequences(bitmaps.COMMANDS), proto=st.sampled_from([2, 3]))
def test_random_commands_reply_as_in_redis(oracle: Oracle, sequence: list[Args], proto: int) -> None:
    answers_agree(oracle, sequence, proto)


def _row(value: bytes) -> list[int]:
    return [byte >> (7 - place) & 1 for byte in value for place in range(8)]


@pytest.mark.parametrize("chunk", [1, 3, 1 << 18])
def test_results_do_not_depend_on_the_chunk_size(monkeypatch: pytest.MonkeyPatch, chunk: int) -> None:
    monkeypatch.setattr(bits, "CHUNK", chunk)
    rng = Random(5)
    for _ in range(200):
        value = rng.choice([b"\0", b"\xff"]) * rng.randrange(9) + rng.randbytes(rng.randint(1, 9))
        row = _row(value)
        first = rng.randrange(len(row))
        last = rng.randrange(first, len(row))
        part = row[first : last + 1]
        assert bits.count(value, first, last) == sum(part)
        for bit in (0, 1):
            expected = first + part.index(bit) if bit in part else None
            assert bits.find(value, bit, first, last) == expected
        others = [value, rng.randbytes(7), b""]
        width = max(map(len, others))
        for combination in bits.COMBINING.values():
            padded = (int.from_bytes(other.ljust(width, b"\0")) for other in others)
            assert bits.combined(combination, others) == combination(padded).to_bytes(width)


def test_bitop_has_the_operations_of_redis_8_2() -> None:
    """The bits of a, b and c are all combinations, so each result is a truth table."""
    local = Local()
    for key, byte in (b"a", 0b11110000), (b"b", 0b11001100), (b"c", 0b10101010):
        local.reply([b"SET", key, bytes((byte,))])
    expected = {"DIFF": 0b00010000, "DIFF1": 0b00001110, "ANDOR": 0b11100000, "ONE": 0b00010110}
    for operation, byte in expected.items():
        assert local.do(f"BITOP {operation} d a b c") == 1
        assert local.do("GET d") == bytes((byte,)), operation
    assert local.do("BITOP ONE d a") == 1
    assert local.do("GET d") == local.do("GET a")
    for operation in ("DIFF", "DIFF1", "ANDOR"):
        reply = str(local.do(f"BITOP {operation} d a"))
        assert reply == f"ERR BITOP {operation} must be called with at least two source keys."


def test_bitfield_extends_the_string_even_if_overflow_fails() -> None:
    local = Local()
    assert local.do("BITFIELD a OVERFLOW FAIL SET u4 4 99") == [None]
    assert local.do("GET a") == b"\0"


@pytest.mark.parametrize(
    "line", ["SETBIT a 4294967296 1", "BITFIELD a SET u8 4294967296 1", "BITFIELD a GET u8 #536870912"]
)
def test_offsets_beyond_the_maximum_length_are_rejected(oracle: Oracle, line: str) -> None:
    args = line.encode().split()
    assert Local().ask(args) == oracle.ask(args) == b"-ERR bit offset is not an integer or out of range\r\n"


def test_writes_that_change_no_bit_send_no_event() -> None:
    local = Local()
    local.do("SETBIT a 7 1")
    heard: list[bytes] = []
    observe(local.keyspace, lambda db, event, key: heard.append(event))
    local.do("SETBIT a 7 1")
    local.do("BITFIELD a SET u8 0 1 GET u8 0")
    assert heard == []
    local.do("SETBIT a 8 0")
    assert heard == [b"setbit"]
