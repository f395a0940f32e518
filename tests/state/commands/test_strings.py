"""Details of single string commands, which random sequences do not reach."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.resp.replies import encode
from ironkv.state.commands.strings.strings import get_all
from ironkv.state.keyspace.accesses import AccessFrequencies
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle

VALUES = [b"", b"0", b"1", b"-1", b"9999", b"10000", b"01", b"-0", b"9223372036854775807",
          b"9223372036854775808", b"-9223372036854775808", b"x" * 30, b"x" * 45, b"1.5"]  # fmt: skip


@pytest.mark.parametrize("value", VALUES)
def test_encodings_of_strings_are_those_of_redis(oracle: Oracle, value: bytes) -> None:
    local = Local()
    for args in ([b"SET", b"a", value], [b"OBJECT", b"ENCODING", b"a"], [b"OBJECT", b"REFCOUNT", b"a"]):
        assert local.ask(args) == oracle.ask(args)


@pytest.mark.parametrize("args", [
    [b"SETRANGE", b"a", b"536870911", b"xx"],
    [b"SETRANGE", b"a", b"9223372036854775807", b"x"],
    [b"SETRANGE", b"a", b"-1", b""],
    [b"SETRANGE", b"a", b"9223372036854775807", b""],
])  # fmt: skip
def test_setrange_limits_the_length_as_in_redis(oracle: Oracle, args: list[bytes]) -> None:
    oracle.ask([b"FLUSHALL"])
    assert Local().ask(args) == oracle.ask(args)


def test_append_stops_at_the_length_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.state.commands.arguments.STRING_MAX", 10)
    local = Local()
    assert local.do("APPEND a 0123456789") == 10
    assert str(local.do("APPEND a x")) == "ERR string exceeds maximum allowed size (proto-max-bulk-len)"
    assert local.do("STRLEN a") == 10


keys = st.sampled_from([b"a", b"b", b"{a}1", b"mortal", b"missing"])


@given(st.lists(keys, min_size=1, max_size=6), st.sampled_from([2, 3]))
def test_runs_of_gets_reply_like_single_ones(names: list[bytes], proto: int) -> None:
    local = Local(now_ms=1_000)
    for line in ("SET a 1", "SET {a}1 2", f"SET b {'x' * 3000}", "SET mortal 1 PX 100"):
        local.do(line)
    assert get_all(local.db, names, proto) == b"".join(
        encode(local.reply([b"GET", name]), proto) for name in names
    )


def test_runs_of_gets_with_keys_that_may_have_expired_are_left_to_get() -> None:
    local = Local(now_ms=1_000)
    local.do("SET mortal 1 PX 100")
    for now_ms, answered in ((1_099, True), (1_100, False)):
        local.db.keyspace.now_ms = now_ms
        assert (get_all(local.db, [b"mortal"], 2) is not None) is answered


def test_runs_of_gets_with_other_types_are_left_to_get() -> None:
    local = Local()
    local.do("LPUSH a 1")
    assert not get_all(local.db, [b"b", b"a"], 2)


def test_runs_that_are_left_to_get_record_no_uses() -> None:
    """GET records them, and a second record would make the key look more frequent than it is."""
    local = Local()
    for line in ("SET a 1", "LPUSH list 1"):
        local.do(line)
    noted: list[bytes] = []

    class Noted(AccessFrequencies):
        def note(self, slot: int, key: bytes) -> None:
            noted.append(key)

    local.db.accesses = Noted(0)
    assert not get_all(local.db, [b"a", b"list"], 2)
    assert noted == []
    assert get_all(local.db, [b"a", b"none"], 2)
    assert noted == [b"a"]
