"""Reply encoding: every type in both protocols, and numbers as Redis prints them."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.errors import CommandError, WrongType
from ironkv.resp import doubles
from ironkv.resp.doubles import format_float, format_floats
from ironkv.resp.replies import (
    NULL_ARRAY,
    OK,
    Attributed,
    ByProtocol,
    Digits,
    Keyed,
    Members,
    Pairs,
    Push,
    Status,
    Verbatim,
    append,
    encode,
)

CASES: list[tuple[Any, bytes, bytes]] = [
    (b"", b"$0\r\n\r\n", b"$0\r\n\r\n"),
    (b"a\r\nb", b"$4\r\na\r\nb\r\n", b"$4\r\na\r\nb\r\n"),
    (b"x" * 1_024, b"$1024\r\n" + b"x" * 1_024 + b"\r\n", b"$1024\r\n" + b"x" * 1_024 + b"\r\n"),
    (0, b":0\r\n", b":0\r\n"),
    (-1, b":-1\r\n", b":-1\r\n"),
    (1_023, b":1023\r\n", b":1023\r\n"),
    (1_024, b":1024\r\n", b":1024\r\n"),
    (2**63 - 1, b":9223372036854775807\r\n", b":9223372036854775807\r\n"),
    (None, b"$-1\r\n", b"_\r\n"),
    (NULL_ARRAY, b"*-1\r\n", b"_\r\n"),
    (OK, b"+OK\r\n", b"+OK\r\n"),
    (Status(b"string"), b"+string\r\n", b"+string\r\n"),
    (WrongType(), b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
     b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"),
    (CommandError("ERR a\r\nb"), b"-ERR a  b\r\n", b"-ERR a  b\r\n"),
    (CommandError("ERR a\nb\r\n"), b"-ERR a b\r\n", b"-ERR a b\r\n"),
    ([], b"*0\r\n", b"*0\r\n"),
    ([b"a", [1, None], (2,)], b"*3\r\n$1\r\na\r\n*2\r\n:1\r\n$-1\r\n*1\r\n:2\r\n",
     b"*3\r\n$1\r\na\r\n*2\r\n:1\r\n_\r\n*1\r\n:2\r\n"),
    ([0] * 1_024, b"*1024\r\n" + b":0\r\n" * 1_024, b"*1024\r\n" + b":0\r\n" * 1_024),
    ({b"a": 1, b"b": [2]}, b"*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*1\r\n:2\r\n",
     b"%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n*1\r\n:2\r\n"),
    (Members([b"a"]), b"*1\r\n$1\r\na\r\n", b"~1\r\n$1\r\na\r\n"),
    (Keyed([[b"a", [1]], [b"a", []]]), b"*2\r\n*2\r\n$1\r\na\r\n*1\r\n:1\r\n*2\r\n$1\r\na\r\n*0\r\n",
     b"%2\r\n$1\r\na\r\n*1\r\n:1\r\n$1\r\na\r\n*0\r\n"),
    (Push([b"a"]), b"*1\r\n$1\r\na\r\n", b">1\r\n$1\r\na\r\n"),
    (1.5, b"$3\r\n1.5\r\n", b",1.5\r\n"),
    (float("-inf"), b"$4\r\n-inf\r\n", b",-inf\r\n"),
    (ByProtocol(b"[1]", [1]), b"$3\r\n[1]\r\n", b"*1\r\n:1\r\n"),
    (Digits(b"0.10"), b"$4\r\n0.10\r\n", b",0.10\r\n"),
    (True, b":1\r\n", b"#t\r\n"),
    (False, b":0\r\n", b"#f\r\n"),
    (Attributed(b"a", {b"k": 1}), b"$1\r\na\r\n", b"|1\r\n$1\r\nk\r\n:1\r\n$1\r\na\r\n"),
    (Verbatim(b"a\nb"), b"$3\r\na\nb\r\n", b"=7\r\ntxt:a\nb\r\n"),
]  # fmt: skip


@pytest.mark.parametrize(("reply", "resp2", "resp3"), CASES, ids=lambda case: repr(case)[:40])
def test_encoding(reply: Any, resp2: bytes, resp3: bytes) -> None:
    assert encode(reply, 2) == resp2
    assert encode(reply, 3) == resp3


@given(
    st.lists(st.integers(-(2**63), 2**63 - 1), max_size=700)
    | st.lists(st.binary(max_size=3) | st.integers(1_000, 1_100).map(bytes), max_size=700)
    | st.lists(st.booleans() | st.integers(0, 3) | st.none() | st.binary(max_size=2), max_size=20)
)
def test_many_values_are_encoded_in_the_same_way_as_single_ones(values: list[Any]) -> None:
    for proto in (2, 3):
        one_by_one = b"*%d\r\n" % len(values) + b"".join(encode(value, proto) for value in values)
        assert encode(values, proto) == one_by_one


def test_a_large_reply_is_encoded_in_pieces() -> None:
    out: list[bytes] = []
    append(out, [b"x" * 1_000] * 10_000, 2)
    assert max(map(len, out)) < 300_000


def test_an_unknown_type_raises_a_type_error() -> None:
    with pytest.raises(TypeError, match="no RESP encoding for object"):
        encode(object())


FLOATS = [
    (0.0, b"0"), (-0.0, b"-0"), (3.0, b"3"), (-3.0, b"-3"), (0.1, b"0.1"), (1.5, b"1.5"), (-12.25, b"-12.25"),
    (1e17, b"100000000000000000"), (2.0**62, b"4611686018427387904"), (1e19, b"1e+19"), (1e20, b"1e+20"),
    (1.5e300, b"1.5e+300"), (1e-5, b"0.00001"), (1e-7, b"1e-7"), (0.00012345678, b"1.2345678e-4"),
    (123456.789, b"123456.789"), (1.0e-10, b"1e-10"), (5e-324, b"5e-324"),
    (0.30000000000000004, b"0.30000000000000004"),
    (123456789012e10, b"1.23456789012e+21"), (float("inf"), b"inf"), (float("nan"), b"nan"),
]  # fmt: skip
"""Floats, each with the output of Redis 7.2's d2string."""


@pytest.mark.parametrize(("value", "text"), FLOATS)
def test_floats_are_printed_as_in_redis(value: float, text: bytes) -> None:
    assert format_float(value) == text


@given(st.floats(allow_nan=False))
def test_a_printed_float_reads_back_the_same(value: float) -> None:
    assert float(format_float(value)) == value


def test_quick_digits_of_doubles_equal_the_exact_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = Random(1)
    values = [round(rng.uniform(-1, 1) * 10 ** rng.randint(-8, 20), rng.randint(0, 18)) for _ in range(5_000)]
    values += 0.0, -0.0, float("inf"), 10.0001234, 0.0001234, 0.000123, 9999.1234567, 10000.1234567, 2.0**62
    single = [*map(format_float, values)]
    together = [text for at in range(0, len(values), 2) for text in format_floats(values[at : at + 2])]
    monkeypatch.setattr(doubles, "_is_usual", lambda text: False)
    assert single == together == [*map(format_float, values)]


def _one_by_one(reply: Any, proto: int) -> bytes:
    if type(reply) is Pairs and proto == 2:
        reply = [each for pair in reply for each in pair]
    if type(reply) in (list, tuple, Pairs):
        return b"*%d\r\n" % len(reply) + b"".join(_one_by_one(each, proto) for each in reply)
    return encode(reply, proto)


@pytest.mark.parametrize("proto", [2, 3])
@pytest.mark.parametrize("count", [5, 300])
def test_one_odd_element_among_many_is_encoded_as_if_alone(proto: int, count: int) -> None:
    odd_ones = [b"%b", b"x" * 2000, b"", 7, True, None, 1.5, OK, [1, 2], Members([b"a", b"b"]), {b"a": b"b"}]
    for odd in odd_ones:
        for usual, last in [
            (b"ab", odd),
            (1, odd),
            ([b"1-1", [b"f", b"%d"]], odd),
            ([b"1-1", [b"f", b"v"]], [odd, [b"f"]]),
            ([b"1-1", [b"f", b"v"]], [b"1-2", odd]),
            ([b"1-1", [b"f", b"v"]], [b"1-2", [b"f", odd]]),
        ]:
            reply = [*[usual] * count, last]
            assert encode(reply, proto) == _one_by_one(reply, proto)
        for pair in (odd, 2.0), (b"m", odd):
            scored = Pairs([*[(b"%s", 0.25)] * count, pair])
            assert encode(scored, proto) == _one_by_one(scored, proto)
