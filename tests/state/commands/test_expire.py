"""Expiry in virtual time. It depends only on the timestamps of entries, so that all replicas agree."""

import pytest

from ironkv.state import expiry
from ironkv.state.commands.table import find
from ironkv.state.keyspace.keyspace import ExpiryNotLogged
from tests.state.commands.local import Local
from tests.state.keyspace.observing import observe

NOW_MS = 1_700_000_000_000


@pytest.fixture
def local() -> Local:
    return Local(now_ms=NOW_MS)


def wait(local: Local, ms: int) -> None:
    assert local.now_ms is not None
    local.now_ms += ms


def read(local: Local, text: str) -> object:
    """Run a read without the tick that a node logs after `ExpiryNotLogged`."""
    args = text.encode().split()
    assert local.now_ms is not None
    local.keyspace.now_ms = local.now_ms
    return find(args).handler(local.db, args, local.now_ms)


def test_keys_expire_exactly_at_their_deadline(local: Local) -> None:
    local.do("SET a 1 PX 100")
    wait(local, 99)
    assert local.do("PTTL a") == 1
    assert local.do("GET a") == b"1"
    wait(local, 1)
    assert local.do("GET a") is None
    assert local.do("PTTL a") == -2


@pytest.mark.parametrize(
    "line",
    ["GET a", "MGET b a", "EXISTS a", "TTL a", "PEXPIRETIME a", "TYPE a", "STRLEN a", "GETRANGE a 0 -1",
     "KEYS *", "SCAN 0", "RANDOMKEY", "OBJECT ENCODING a", "LCS a b", "TOUCH a"],
)  # fmt: skip
def test_reads_of_newly_expired_keys_need_a_logged_tick(local: Local, line: str) -> None:
    local.do("SET a 1 PX 100")
    wait(local, 100)
    with pytest.raises(ExpiryNotLogged):
        read(local, line)
    local.do(line)  # logs the tick
    assert local.do("EXISTS a") == 0


def test_expired_keys_stay_expired_if_the_clock_goes_back(local: Local) -> None:
    local.do("SET a 1 PX 100")
    wait(local, 100)
    assert local.do("GET a") is None
    wait(local, -50)
    assert local.do("GET a") is None
    assert local.do("EXISTS a") == 0
    assert local.do("SET a 2 NX") is not None
    assert local.do("GET a") == b"2"


def test_relative_times_count_from_the_entry_timestamp(local: Local) -> None:
    local.keyspace.advance(NOW_MS + 5_000)  # the log is ahead of this node's clock
    local.do("SET a 1 EX 10")
    assert local.do("PEXPIRETIME a") == NOW_MS + 15_000


def test_ttl_rounds_half_up_and_is_never_negative(local: Local) -> None:
    local.do("SET a 1 PX 1500")
    assert local.do("TTL a") == 2
    wait(local, 1)
    assert local.do("TTL a") == 1
    wait(local, 1_498)
    assert local.do("TTL a") == 0
    assert local.do("EXPIRETIME a") == (NOW_MS + 1_500 + 500) // 1_000


@pytest.mark.parametrize("line", ["EXPIRE a 0", "EXPIRE a -1", "PEXPIREAT a 1", "EXPIREAT a -5",
                                  "GETEX a PXAT 1", "SET a 2 PXAT 1",
                                  "EXPIRE a -9223372036854775"])  # fmt: skip
def test_deadlines_in_the_past_delete_the_key_at_once(local: Local, line: str) -> None:
    local.do("SET a 1")
    local.do(line)
    assert local.do("DBSIZE") == 0
    assert local.do("TTL a") == -2


@pytest.mark.parametrize(
    "line",
    ["SET a 2", "GETSET a 2", "MSET a 2", "SETNX a 2", "APPEND a 2", "INCRBY a 2", "INCRBYFLOAT a 2",
     "SETRANGE a 0 2", "SET a 2 KEEPTTL", "SET a 2 NX", "COPY b a", "RENAME b a", "RENAMENX b a"],
)  # fmt: skip
def test_writes_over_an_expired_key_do_not_inherit_its_deadline(local: Local, line: str) -> None:
    local.do("SET a 1 PX 100")
    local.do("SET b 2")
    wait(local, 100)
    local.do(line)
    assert local.do("TTL a") == -1
    assert local.do("GET a") == b"2"
    local.keyspace.advance(NOW_MS + 10_000)
    local.keyspace.purge(100)
    assert local.do("EXISTS a") == 1


@pytest.mark.parametrize(
    ("line", "reply"),
    [("DEL a", 0), ("PERSIST a", 0), ("EXPIRE a 10", 0), ("RENAME a b", None), ("COPY a b", 0),
     ("MOVE a 1", 0), ("GETDEL a", None), ("GETEX a PERSIST", None), ("SET a 2 XX", None), ("UNLINK a a", 0)],
)  # fmt: skip
def test_writes_treat_expired_keys_as_missing(local: Local, line: str, reply: object) -> None:
    local.do("SET a 1 PX 100")
    wait(local, 100)
    answer = local.do(line)
    assert answer == reply or (line.startswith("RENAME") and str(answer) == "ERR no such key")
    assert local.do("EXISTS a b") == 0


@pytest.mark.parametrize("line", ["SETRANGE a 0 x", "APPEND a x", "INCRBYFLOAT n 1", "INCR n",
                                  "SET a 2 KEEPTTL", "RENAME a c", "COPY a c", "MOVE a 1"])  # fmt: skip
def test_changes_of_a_key_keep_its_deadline(local: Local, line: str) -> None:
    local.do("SET a 1 PX 100")
    local.do("SET n 1 PX 100")
    local.do(line)
    name = "c" if line.endswith(" c") else line.split()[1]
    local.index = 1 if line.startswith("MOVE") else 0
    assert local.do(f"PTTL {name}") == 100


def test_relative_deadlines_that_overflow_are_rejected(local: Local) -> None:
    local.do("SET a 1")
    maximum = 2**63 - 1
    for line, name in (
        (f"PEXPIRE a {maximum}", "pexpire"),
        (f"SET a 1 PX {maximum}", "set"),
        (f"GETEX a PX {maximum}", "getex"),
    ):
        assert str(local.do(line)) == f"ERR invalid expire time in '{name}' command"
    assert local.do(f"PEXPIREAT a {maximum}") == 1
    assert local.do("PEXPIRETIME a") == maximum


@pytest.mark.parametrize("crowd", [2, 4_096], ids=["crowded", "whole"])
@pytest.mark.parametrize("is_observed", [False, True], ids=["unobserved", "observed"])
@pytest.mark.parametrize("refresh", ["SET {} v EX 200", "SETEX {} 200 v", "EXPIRE {} 200", "GETEX {} EX 200"])
@pytest.mark.parametrize("first", ["SET {} v EX 100", "SET {} v"])
def test_a_new_expiry_time_stores_no_second_copy_of_the_name(
    local: Local, monkeypatch: pytest.MonkeyPatch, first: str, refresh: str, is_observed: bool, crowd: int
) -> None:
    monkeypatch.setattr(expiry, "CROWD", crowd)
    if is_observed:
        observe(local.keyspace, lambda database, event, key: None)
    for command in (first, refresh):
        for number in range(5):
            local.reply(command.format(f"session:{number}").encode().split())
    assert local.reply([b"TTL", b"session:0"]) == 200
    db = local.db
    tables = [*db.values, *db.deadlines, *db.expiry_index.parts.values()]
    assert len({id(key) for table in filter(None, tables) for key in table}) == 5


@pytest.mark.parametrize("refresh", ["EXPIRE {} 200", "SET {} v EX 200"])
def test_removing_and_setting_ttls_again_does_not_enlarge_the_data(local: Local, refresh: str) -> None:
    keys = [f"{{{size}}}session:{number}" for size in (4, 8, 21, 30) for number in range(size)]
    for key in keys:
        local.reply(f"SET {key} v EX 100".encode().split())
    before = local.keyspace.settled_bytes()
    for key in keys * 2:
        local.reply(f"SET {key} v".encode().split())
        local.reply(refresh.format(key).encode().split())
    assert local.keyspace.settled_bytes() == before
    assert {local.reply([b"TTL", key.encode()]) for key in keys} == {200}
