"""INCREX, as Redis 8.8 documents it. The Redis of these tests does not have it."""

from typing import Any

import pytest

from ironkv.resp.replies import encode
from tests.state.commands.local import Local
from tests.state.keyspace.observing import observe

MOST = 2**63 - 1
LEAST = -(2**63)


def made(value: object, more: str = "") -> Local:
    local = Local(now_ms=1_000)
    local.do(f"SET k {value} {more}")
    return local


@pytest.mark.parametrize(
    ("value", "options", "reply"),
    [
        (10, "", [11, 1]),
        (10, "BYINT -20", [-10, -20]),
        (10, "BYINT 5 UBOUND 15", [15, 5]),
        (10, "BYINT 5 UBOUND 12", [10, 0]),
        (10, "BYINT 5 UBOUND 12 SATURATE", [12, 2]),
        (10, "BYINT -5 LBOUND 8 SATURATE", [8, -2]),
        (10, "BYINT 5 UBOUND 5 SATURATE", [5, -5]),
        (10, "BYINT -5 UBOUND 5", [5, -5]),
        (MOST, "", [MOST, 0]),
        (MOST - 7, "BYINT 10 SATURATE", [MOST, 7]),
        (LEAST + 8, "BYINT -10 SATURATE", [LEAST, -8]),
        ("1.5", "BYFLOAT 0.25", [b"1.75", b"0.25"]),
        (10, "BYFLOAT 5.5 UBOUND 12.5", [b"10", b"0"]),
        (10, "BYFLOAT 5.5 UBOUND 12.5 SATURATE", [b"12.5", b"2.5"]),
        ("-50.5", "BYFLOAT -5.5 LBOUND -30 SATURATE", [b"-30", b"20.5"]),
        (10, "BYFLOAT 1 LBOUND -inf UBOUND +inf", [b"11", b"1"]),
        (10, "BYFLOAT 1e4931 UBOUND 100 SATURATE", [b"100", b"90"]),
    ],
)
def test_sums_stay_within_their_bounds(value: object, options: str, reply: list[Any]) -> None:
    local = made(value)
    found = [getattr(each, "text", each) for each in local.do(f"INCREX k {options}")]
    assert found == reply
    assert local.do("GET k") == (reply[0] if type(reply[0]) is bytes else b"%d" % reply[0])


def test_a_sum_beyond_long_double_changes_nothing() -> None:
    large = "9" + "0" * 4931
    local = made(large)
    assert encode(local.do(f"INCREX k BYFLOAT {large}")).endswith(b"$1\r\n0\r\n")
    assert local.do("GET k") == large.encode()


def test_missing_keys_count_as_zero() -> None:
    local = Local(now_ms=1_000)
    assert local.do("INCREX k UBOUND 0") == [0, 0]
    assert local.do("EXISTS k") == 0
    assert local.do("INCREX k LBOUND 5 SATURATE") == [5, 5]
    assert local.do("INCREX k") == [6, 1]


def test_floats_are_doubles_in_resp3() -> None:
    local = made(1)
    assert local.ask(b"INCREX k BYFLOAT 1.5".split(), 3) == b"*2\r\n,2.5\r\n,1.5\r\n"
    assert local.ask(b"INCREX k BYFLOAT 1.5".split(), 2) == b"*2\r\n$1\r\n4\r\n$3\r\n1.5\r\n"


@pytest.mark.parametrize(
    ("before", "options", "left_ms"),
    [
        ("", "EX 100", 100_000),
        ("", "EX 100 ENX", 100_000),
        ("PX 500", "EX 100 ENX", 500),
        ("PX 500", "PXAT 1000 ENX", 500),
        ("PX 500", "", 500),
        ("PX 500", "PERSIST", -1),
        ("PX 500", "PXAT 1000", -2),
        ("PX 500", "UBOUND 1 PERSIST", 500),
        ("", "UBOUND 1 EX 100", -1),
    ],
)
def test_deadlines_change_as_asked_if_the_number_does(before: str, options: str, left_ms: int) -> None:
    local = made(1, before)
    local.do(f"INCREX k {options}")
    assert local.do("PTTL k") == left_ms


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("BYINT", "syntax error"),
        ("BYINT 1 BYFLOAT 1", "syntax error"),
        ("BYINT 1 BYINT 1", "syntax error"),
        ("EX 1 PX 1", "syntax error"),
        ("EX 1 PERSIST", "syntax error"),
        ("PERSIST ENX", "syntax error"),
        ("NONSENSE", "syntax error"),
        ("ENX", "ENX flag requires an expiration"),
        ("EX 0", "invalid expire time in 'increx' command"),
        ("BYINT 1.5", "Increment is not an integer or out of range"),
        ("BYFLOAT x", "Increment is not a valid float"),
        ("BYFLOAT inf", "BYFLOAT increment cannot be Infinity"),
        ("UBOUND 1.5", "UBOUND is not an integer or out of range"),
        ("BYFLOAT 1 LBOUND x", "LBOUND is not a valid float"),
        ("LBOUND 2 UBOUND 1", "LBOUND can't be greater than UBOUND"),
        ("BYFLOAT 1 UBOUND -inf", "LBOUND can't be greater than UBOUND"),
        ("BYFLOAT 1 LBOUND inf UBOUND inf SATURATE", "applied increment would be Infinity"),
    ],
)
def test_faults_change_nothing(options: str, error: str) -> None:
    local = made(5)
    assert str(local.do(f"INCREX k {options}")) == f"ERR {error}"
    assert local.do("GET k") == b"5"


def test_values_that_are_no_numbers_are_faults() -> None:
    local = made("x")
    assert str(local.do("INCREX k")) == "ERR value is not an integer or out of range"
    assert str(local.do("INCREX k BYFLOAT 1")) == "ERR value is not a valid float"
    assert str(made("inf").do("INCREX k BYFLOAT 1")) == "ERR value cannot be Infinity"
    too_far = made(MOST).do(f"INCREX k BYINT -5 UBOUND {LEAST} SATURATE")
    assert str(too_far) == "ERR applied increment would overflow"
    local.do("RPUSH list 1")
    assert str(local.do("INCREX list")).startswith("WRONGTYPE")


def test_events_are_those_of_redis() -> None:
    local = made(1)
    told: list[bytes] = []
    observe(local.keyspace, lambda db, event, key: told.append(event))
    for options in ("", "BYFLOAT 1", "EX 10", "EX 10 ENX", "PERSIST", "UBOUND 0", "PXAT 1"):
        local.do(f"INCREX k {options}")
    assert told == [b"incrby", b"incrbyfloat", b"incrby", b"expire", b"incrby", b"incrby", b"persist", b"del"]
