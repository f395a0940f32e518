"""Compare and set: SET with IFEQ and the like, DELEX, DELIFEQ, DIGEST and MSETEX.

The Redis of these tests does not have them. The expected replies are those of the published documentation.
"""

import pytest

from ironkv.resp.replies import OK
from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.strings.conditions import digest_of
from ironkv.state.commands.table import find
from tests.state.commands.local import Local

HELLO = digest_of(b"hello").decode()
OTHER = "0123456789ABCDEF"


@pytest.fixture
def local() -> Local:
    local = Local(now_ms=1_000)
    for line in ("SET a hello", "RPUSH list x"):
        local.do(line)
    return local


def test_digest_is_the_published_one() -> None:
    """Redis's documentation shows this digest."""
    local = Local()
    local.reply([b"SET", b"key1", b"Hello world"])
    assert local.do("DIGEST key1") == b"b6acb9d84a38ff74"
    assert local.do("DIGEST none") is None


@pytest.mark.parametrize(
    ("condition", "is_true", "without_key"),
    [
        ("IFEQ hello", True, False), ("ifeq other", False, False),
        ("IFNE hello", False, True), ("IFNE other", True, True),
        (f"IFDEQ {HELLO}", True, False), (f"IFDEQ {HELLO.upper()}", True, False),
        (f"IFDEQ {OTHER}", False, False),
        (f"IFDNE {HELLO}", False, True), (f"ifdne {OTHER}", True, True),
        ("IFDEQ short", None, False), ("IFDNE short", None, True),
    ],
)  # fmt: skip
def test_conditions_decide_about_set_and_delex(
    local: Local, condition: str, is_true: bool | None, without_key: bool
) -> None:
    assert local.do(f"SET none new {condition}") is (OK if without_key else None)
    assert local.do("GET none") == (b"new" if without_key else None)
    assert local.do(f"DELEX missing {condition}") == 0
    if is_true is None:
        for line in (f"SET a new {condition}", f"DELEX a {condition}"):
            assert str(local.do(line)) == "ERR must be exactly 16 hexadecimal characters"
        return
    assert local.do(f"SET a new {condition} GET") == b"hello"
    assert local.do("GET a") == (b"new" if is_true else b"hello")
    local.do("SET a hello")
    assert local.do(f"DELEX a {condition}") == int(is_true)
    assert local.do("EXISTS a") == int(not is_true)


def test_a_true_condition_allows_the_other_options(local: Local) -> None:
    assert local.do("SET a 1 EX 100 IFEQ hello") is OK
    assert local.do("TTL a") == 100
    assert local.do("SET a 2 IFEQ 1 KEEPTTL") is OK
    assert local.do("TTL a") == 100
    assert local.do("SET a 3 IFEQ 1 EX 5") is None
    assert local.do("TTL a") == 100


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("SET a 1 IFEQ", "ERR syntax error"),
        ("SET a 1 NX IFEQ 1", "ERR syntax error"),
        ("SET a 1 IFEQ 1 IFNE 1", "ERR syntax error"),
        ("SET list 1 IFEQ 1", "WRONGTYPE "),
        ("DELEX list IFEQ 1", "ERR Key should be of string type if conditions are specified"),
        ("DELEX a IFEQ", "ERR wrong number of arguments for 'delex' command"),
        ("DELEX a IFEQ 1 2", "ERR wrong number of arguments for 'delex' command"),
        ("DELEX a NX 1", "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
        ("DELIFEQ list x", "WRONGTYPE "),
        ("DIGEST list", "WRONGTYPE "),
        ("MSETEX a 1 2", "ERR invalid numkeys value"),
        ("MSETEX 0 a 1", "ERR invalid numkeys value"),
        ("MSETEX 2 a 1 b", "ERR wrong number of key-value pairs"),
        ("MSETEX 2147483647 a 1 b", "ERR wrong number of key-value pairs"),
        ("MSETEX 1 a 1 NX XX", "ERR syntax error"),
        ("MSETEX 1 a 1 EX 1 PX 1", "ERR syntax error"),
        ("MSETEX 1 a 1 KEEPTTL EX 1", "ERR syntax error"),
        ("MSETEX 1 a 1 EX 0", "ERR invalid expire time in 'msetex' command"),
    ],
)
def test_faults_change_nothing(local: Local, line: str, error: str) -> None:
    assert str(local.do(line)).startswith(error)
    assert local.do("GET a") == b"hello"


def test_delex_without_a_condition_deletes_any_type(local: Local) -> None:
    assert [local.do(f"DELEX {key}") for key in ("a", "list", "none")] == [1, 1, 0]
    assert local.do("DBSIZE") == 0


def test_delifeq_deletes_only_this_value(local: Local) -> None:
    assert [local.do(f"DELIFEQ a {value}") for value in ("other", "hello", "hello")] == [0, 1, 0]


def test_msetex_sets_all_keys_or_none(local: Local) -> None:
    assert local.do("MSETEX 2 b 1 c 2 PX 500") == 1
    assert local.do("MGET b c") == [b"1", b"2"]
    assert [local.do(f"PTTL {key}") for key in "bc"] == [500, 500]
    assert local.do("MSETEX 2 new 1 b 3 NX") == local.do("MSETEX 2 new 1 b 3 XX EX 9") == 0
    assert local.do("EXISTS new") == 0
    assert local.do("MSETEX 2 a 3 b 3 XX KEEPTTL") == 1
    assert [local.do(f"PTTL {key}") for key in "ab"] == [-1, 500]
    assert local.do("MSETEX 1 b 4") == 1
    assert local.do("PTTL b") == -1
    assert local.do("MSETEX 2 a 1 d 1 PXAT 1000") == 1
    assert local.do("EXISTS a d") == 0


def test_comparing_needs_the_permission_to_read() -> None:
    def flags(line: str) -> list[tuple[bytes, tuple[str, ...]]]:
        args = line.encode().split()
        return keys_and_uses(find(args), args)

    assert flags("SET a 1") == [(b"a", ("OW", "update"))]
    assert flags("SET a 1 IFEQ 2") == [(b"a", ("RW", "access", "update"))]
    assert flags("DELEX a") == [(b"a", ("RM", "delete"))]
    assert flags("DELEX a IFEQ 2") == [(b"a", ("RW", "access", "delete"))]
    assert flags("DELIFEQ a 2") == [(b"a", ("RM", "access", "delete"))]
    assert flags("MSETEX 2 a 1 b 2 NX") == [(b"a", ("OW", "update")), (b"b", ("OW", "update"))]
