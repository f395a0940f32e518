"""Deadlines of hash fields. The expected replies are those of Redis's documentation.

https://redis.io/docs/latest/commands/hexpire/ and the pages of the other commands
"""

import os
from sys import getsizeof

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ironkv.errors import CommandError, WrongType
from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.table import find
from ironkv.state.keyspace.keyspace import ExpiryNotLogged
from ironkv.state.rdb import payload
from ironkv.state.types.field_expiry import ExpiringHash
from tests.state.commands.compare import written_out
from tests.state.commands.local import Local
from tests.state.commands.strategies import hash_fields, hashes
from tests.state.commands.strategies.common import Args
from tests.support.keyspace_events import Recorder

NOW_MS = 1_700_000_000_000
EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "250"))


@pytest.fixture
def local() -> Recorder:
    local = Recorder(now_ms=NOW_MS)
    local.do("HSET h a 1 b 2 c 3")
    local.do("SET s v")
    local.told.clear()
    return local


def wait(local: Local, ms: int) -> None:
    assert local.now_ms is not None
    local.now_ms += ms


def events(local: Recorder) -> list[str]:
    told = [event.decode() for _, event, _ in local.told]
    local.told.clear()
    return told


# -- HEXPIRE and its variants


@pytest.mark.parametrize(
    ("line", "deadline_ms"),
    [
        ("HEXPIRE h 10 FIELDS 1 a", NOW_MS + 10_000),
        ("HPEXPIRE h 10 FIELDS 1 a", NOW_MS + 10),
        ("HEXPIREAT h 1800000000 FIELDS 1 a", 1_800_000_000_000),
        ("HPEXPIREAT h 1800000000005 fields 1 a", 1_800_000_000_005),
        ("HSETEX h EX 10 FIELDS 1 a 9", NOW_MS + 10_000),
        ("HSETEX h PX 10 FIELDS 1 a 9", NOW_MS + 10),
        ("HSETEX h EXAT 1800000000 FIELDS 1 a 9", 1_800_000_000_000),
        ("HSETEX h pxat 1800000000005 FIELDS 1 a 9", 1_800_000_000_005),
        ("HGETEX h EX 10 FIELDS 1 a", NOW_MS + 10_000),
        ("HGETEX h PX 10 FIELDS 1 a", NOW_MS + 10),
        ("HGETEX h EXAT 1800000000 FIELDS 1 a", 1_800_000_000_000),
        ("HGETEX h PXAT 1800000000005 FIELDS 1 a", 1_800_000_000_005),
    ],
)
def test_every_form_sets_the_deadline(local: Recorder, line: str, deadline_ms: int) -> None:
    local.do(line)
    assert local.do("HPEXPIRETIME h FIELDS 3 a b no") == [deadline_ms, -1, -2]
    assert local.do("HPTTL h FIELDS 3 a b no") == [deadline_ms - NOW_MS, -1, -2]
    assert local.do("HTTL h FIELDS 1 a") == [-((NOW_MS - deadline_ms) // 1000)]
    assert local.do("HEXPIRETIME h FIELDS 1 a") == [-(-deadline_ms // 1000)]
    assert events(local)[-1] == "hexpire"


@pytest.mark.parametrize(
    ("condition", "unset", "sooner", "later", "equal"),
    [("NX", 1, 0, 0, 0), ("XX", 0, 1, 1, 1), ("GT", 0, 0, 1, 0), ("lt", 1, 1, 0, 0)],
)
def test_conditions_compare_with_the_current_deadline(
    local: Recorder, condition: str, unset: int, sooner: int, later: int, equal: int
) -> None:
    assert local.do(f"HPEXPIRE h 100 {condition} FIELDS 1 b") == [unset]
    for amount, expected in ((50, sooner), (200, later), (100, equal)):
        local.do("HPEXPIRE h 100 FIELDS 1 a")
        assert local.do(f"HPEXPIRE h {amount} {condition} FIELDS 2 a no") == [expected, -2]
        assert local.do("HPTTL h FIELDS 1 a") == [amount if expected else 100]


def test_a_deadline_in_the_past_deletes_the_field(local: Recorder) -> None:
    assert local.do("HPEXPIREAT h 1 FIELDS 3 a a no") == [2, -2, -2]
    assert events(local) == ["hdel"]
    assert local.do("HGETEX h PX 0 FIELDS 2 b b") == [b"2", None]
    assert events(local) == ["hdel"]
    assert local.do("HSETEX h EXAT 1 FIELDS 1 c 9") == 1
    assert events(local) == ["hset", "hdel", "del"]
    assert local.do("EXISTS h") == 0


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("HEXPIRE no 1 FIELDS 2 a b", [-2, -2]), ("HPERSIST no FIELDS 1 a", [-2]),
        ("HTTL no FIELDS 2 a b", [-2, -2]), ("HGETEX no EX 1 FIELDS 1 a", [None]),
        ("HGETDEL no FIELDS 2 a b", [None, None]), ("HSETEX no FXX FIELDS 1 a 1", 0),
    ],
)  # fmt: skip
def test_a_missing_key_has_no_fields(local: Recorder, line: str, reply: object) -> None:
    assert local.do(line) == reply
    assert events(local) == []
    assert local.do("EXISTS no") == 0


FIELDS_MISSING = "ERR Mandatory argument FIELDS is missing or not at the right position"
COUNT_DIFFERS = "ERR The `numfields` parameter must match the number of arguments"
NOT_POSITIVE = "ERR Number of fields must be a positive integer"
ONE_TIME = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
ARITY = "ERR wrong number of arguments for '{}' command"
TIME = "ERR invalid expire time in '{}' command"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("HEXPIRE h 1 FIELDS 1", ARITY.format("hexpire")),
        ("HEXPIRE h 1 FIELD 1 a", "ERR unknown argument: FIELD"),
        ("HEXPIRE h 1 NX XX FIELDS 1 a", "ERR Multiple condition flags specified"),
        ("HEXPIRE h 1 FIELDS 0 a", "ERR Parameter `numFields` should be greater than 0"),
        ("HEXPIRE h 1 FIELDS 2 a", "ERR wrong number of arguments"),
        ("HEXPIRE h 1 FIELDS 1 a b", "ERR unknown argument: b"),
        ("HEXPIRE h 1 NX FIELDS 1", "ERR FIELDS requires at least numfields and one field argument"),
        ("HEXPIRE h -1 FIELDS 1 a", "ERR invalid expire time, must be >= 0"),
        ("HEXPIRE h x FIELDS 1 a", "ERR value is not an integer or out of range"),
        ("HEXPIRE h 70368744178 FIELDS 1 a", TIME.format("hexpire")),
        ("HEXPIRE h 70368744177 FIELDS 1 a", TIME.format("hexpire")),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 a", TIME.format("hpexpireat")),
        ("HEXPIRE s 1 FIELDS 1 a", str(WrongType())),
        ("HTTL h FIELDS 0 a", NOT_POSITIVE),
        ("HTTL h 1 a b", FIELDS_MISSING),
        ("HTTL s FIELDS 1 a", str(WrongType())),
        ("HPERSIST h FIELDS 2 a", COUNT_DIFFERS),
        ("HGETDEL h FIELDS x a", NOT_POSITIVE),
        ("HGETEX h EX FIELDS 1 a", "ERR value is not an integer or out of range"),
        (
            "HGETEX h EX 1 PERSIST FIELDS 1 a",
            "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
        ),
        ("HGETEX h EX 1 FIELDS", "ERR wrong number of arguments for 'hgetex' command"),
        ("HSETEX h EX 1 PX 1 FIELDS 1 a 1", ONE_TIME),
        ("HSETEX h KEEPTTL EX 1 FIELDS 1 a 1", ONE_TIME),
        ("HSETEX h FNX FXX FIELDS 1 a 1", "ERR Only one of FXX or FNX arguments can be specified"),
        ("HSETEX h JUNK FIELDS 1 a 1", "ERR unknown argument: JUNK"),
        ("HSETEX h NX XX FIELDS 1 a 1", "ERR syntax error"),
        ("HSETEX h FNX FNX FNX EX", "ERR Only one of FXX or FNX arguments can be specified"),
        ("HSETEX h FNX KEEPTTL FIELDS 1", "ERR wrong number of arguments"),
        ("HSETEX h FIELDS 2 a 1", "ERR wrong number of arguments"),
        ("HSETEX h FIELDS 1 a 1 b", "ERR unknown argument: b"),
        ("HSETEX h FIELDS 0 a 1", "ERR invalid number of fields"),
        ("HSETEX h EX -1 FIELDS 1 a 1", "ERR invalid expire time, must be >= 0"),
        ("HSETEX s FIELDS 1 a 1", str(WrongType())),
    ],
)
def test_errors(local: Recorder, line: str, error: str) -> None:
    reply = local.do(line)
    assert isinstance(reply, CommandError)
    assert str(reply) == error
    assert events(local) == []
    assert local.do("HTTL h FIELDS 3 a b c") == [-1, -1, -1]


@pytest.mark.parametrize(
    ("line", "flags"),
    [
        ("HEXPIRE h 1 FIELDS 1 a", ("RW", "update")),
        ("HPERSIST h FIELDS 1 a", ("RW", "update")),
        ("HSETEX h FIELDS 1 a 1", ("RW", "update")),
        ("HGETEX h FIELDS 1 a", ("RW", "access", "update")),
        ("HGETDEL h FIELDS 1 a", ("RW", "access", "delete")),
        ("HTTL h FIELDS 1 a", ("RO", "access")),
    ],
)
def test_acl_rules_know_how_the_key_is_used(line: str, flags: tuple[str, ...]) -> None:
    args = line.encode().split()
    assert keys_and_uses(find(args), args) == [(b"h", flags)]


# -- what keeps a deadline, and what removes it


@pytest.mark.parametrize(
    ("line", "keeps"),
    [
        ("HSET h a 9", False), ("HMSET h x 1 a 9", False), ("HSETEX h FIELDS 1 a 9", False),
        ("HSETEX h KEEPTTL FIELDS 1 a 9", True), ("HINCRBY h a 8", True), ("HINCRBYFLOAT h a 8", True),
        ("HSETNX h a 9", True), ("HGETEX h FIELDS 1 a", True), ("HGETEX h PERSIST FIELDS 1 a", False),
        ("HPERSIST h FIELDS 1 a", False), ("HSETEX h FNX FIELDS 1 a 9", True), ("PERSIST h", True),
        ("HSETEX h FXX KEEPTTL FIELDS 2 a 9 b 9", True), ("EXPIRE h 9", True),
    ],
)  # fmt: skip
@pytest.mark.parametrize("longest", [1, 100])
def test_writes_keep_or_remove_deadlines(local: Recorder, longest: int, line: str, keeps: bool) -> None:
    local.ask([b"HSET", b"h", b"long", b"v" * longest])
    local.do("HPEXPIRE h 100 FIELDS 2 a b")
    assert not isinstance(local.do(line), CommandError)
    assert local.do("HPTTL h FIELDS 1 a") == [100 if keeps else -1]
    wait(local, 100)
    assert (local.do("HGET h a") is None) == keeps


@pytest.mark.parametrize("line", ["RENAME h to", "COPY h to", "MOVE h 1", "SWAPDB 0 1", "COPY h to DB 1"])
def test_deadlines_move_with_the_hash(local: Recorder, line: str) -> None:
    local.do("HPEXPIRE h 100 FIELDS 1 b")
    wait(local, 40)
    local.do(line)
    local.index = int("1" in line)
    key = "to" if "to" in line else "h"
    assert local.do(f"HPTTL {key} FIELDS 2 a b") == [-1, 60]
    wait(local, 60)
    assert local.do(f"HGETALL {key}") == {b"a": b"1", b"c": b"3"}
    wait(local, 5_000)
    local.do("SET x y")  # each entry purges
    assert len(local.db.find(key.encode())) == 2


def test_hpersist_and_hgetdel_reply_for_each_field(local: Recorder) -> None:
    local.do("HPEXPIRE h 100 FIELDS 1 a")
    events(local)
    assert local.do("HPERSIST h FIELDS 4 a b no a") == [1, -1, -2, -1]
    assert events(local) == ["hpersist"]
    assert local.do("HPERSIST h FIELDS 1 a") == [-1]
    assert events(local) == []
    assert local.do("HGETDEL h FIELDS 3 a no a") == [b"1", None, None]
    assert events(local) == ["hdel"]
    assert local.do("HGETDEL h FIELDS 2 b c") == [b"2", b"3"]
    assert events(local) == ["hdel", "del"]


# -- expired fields


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("HGET h a", None), ("HMGET h a c", [None, b"3"]), ("HGETALL h", {b"c": b"3"}), ("HKEYS h", [b"c"]),
        ("HVALS h", [b"3"]), ("HEXISTS h a", 0), ("HLEN h", 1), ("HSTRLEN h a", 0), ("HRANDFIELD h", b"c"),
        ("HRANDFIELD h 5", [b"c"]), ("HRANDFIELD h -3", [b"c"] * 3), ("HRANDFIELD h 1", [b"c"]),
        ("HSCAN h 0", [b"0", [b"c", b"3"]]), ("HTTL h FIELDS 2 a c", [-2, -1]), ("HDEL h a b", 0),
        ("HINCRBY h a 5", 5), ("HINCRBYFLOAT h a 5", b"5"), ("HSETNX h a 5", 1), ("HSET h a 1 c 1", 1),
        ("HSETEX h FXX FIELDS 1 a 1", 0), ("HSETEX h FNX FIELDS 1 a 1", 1), ("HGETDEL h FIELDS 1 a", [None]),
        ("HPERSIST h FIELDS 2 a c", [-2, -1]), ("HGETEX h PERSIST FIELDS 1 a", [None]),
        ("HPEXPIRE h 9 FIELDS 2 a c", [-2, 1]), ("OBJECT ENCODING h", b"listpack"),
    ],
)  # fmt: skip
@pytest.mark.parametrize("indexed", [False, True])
def test_no_command_sees_an_expired_field(local: Recorder, indexed: bool, line: str, reply: object) -> None:
    if indexed:
        local.ask([b"HSET", b"h", b"long", b"v" * 65])
        local.do("HDEL h long")
        reply = b"hashtable" if reply == b"listpack" else reply
    local.do("HPEXPIRE h 100 FIELDS 2 a b")
    wait(local, 100)
    assert local.do(line) == reply
    wait(local, 5_000)
    local.do("SET x y")
    assert local.do("HEXISTS h b") == 0


def test_a_hash_without_live_fields_does_not_exist(local: Recorder) -> None:
    local.do("HPEXPIRE h 100 FIELDS 3 a b c")
    local.do("PEXPIRE h 9000")
    wait(local, 100)
    assert local.do("EXISTS h") == 0
    assert local.do("KEYS *") == [b"s"]
    assert local.do("SCAN 0 COUNT 100") == [b"0", [b"s"]]
    assert local.do("RANDOMKEY") == b"s"
    assert [local.do(line) for line in ("TTL h", "PERSIST h", "EXPIRE h 5", "DEL h", "HLEN h")] == [
        -2, 0, 0, 0, 0,
    ]  # fmt: skip


@pytest.mark.parametrize("line", ["APPEND h x", "SET h x KEEPTTL", "SETNX h x", "LPUSH h x", "HSET h a x"])
def test_a_new_key_does_not_inherit_from_an_expired_hash(local: Recorder, line: str) -> None:
    local.do("HPEXPIRE h 100 FIELDS 3 a b c")
    local.do("PEXPIRE h 9000")
    wait(local, 100)
    assert not isinstance(local.do(line), CommandError)
    assert local.do("TTL h") == -1
    wait(local, 10_000)
    assert local.do("EXISTS h") == 1


@pytest.mark.parametrize(
    "line", ["HGET h a", "HLEN h", "HGETALL h", "HEXISTS h a", "HTTL h FIELDS 1 a", "DUMP h"]
)
def test_reads_of_newly_expired_fields_need_a_logged_tick(local: Recorder, line: str) -> None:
    local.do("HPEXPIRE h 100 FIELDS 1 a")
    wait(local, 100)
    args = line.encode().split()
    assert local.now_ms is not None
    local.keyspace.now_ms = local.now_ms
    with pytest.raises(ExpiryNotLogged):
        find(args).handler(local.db, args, local.now_ms)
    assert find([b"HGET", b"h", b"b"]).handler(local.db, [b"HGET", b"h", b"b"], local.now_ms) == b"2"


def test_emptied_hashes_and_expired_fields_send_events(local: Recorder) -> None:
    local.do("HPEXPIRE h 100 FIELDS 1 a")
    local.do("HPEXPIRE h 3000 FIELDS 2 b c")
    events(local)
    wait(local, 2_000)
    local.do("SET s v")
    local.keyspace.purge(10)
    assert events(local) == ["overwritten", "set", "hexpired"]
    wait(local, 3_000)
    local.do("SET s v")
    local.keyspace.purge(10)
    assert events(local) == ["overwritten", "set", "hexpired", "del"]
    assert local.keyspace.counters.expired_fields == 3


# -- random commands


class Naive:
    """Hashes as dicts of (value, deadline). Expired fields are removed before each command."""

    def __init__(self) -> None:
        self.hashes: dict[bytes, dict[bytes, tuple[bytes, int | None]]] = {}

    def read(self, local: Local, keys: list[bytes]) -> None:
        """Take over the state that clients see."""
        self.hashes = {}
        for key in keys:
            pairs = local.reply([b"HGETALL", key])
            if isinstance(pairs, dict) and pairs:
                times = local.reply([b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(pairs), *pairs])
                assert isinstance(times, list)
                self.hashes[key] = {
                    field: (value, None if at == -1 else at)
                    for (field, value), at in zip(pairs.items(), times, strict=True)
                }

    def pass_until(self, now_ms: int) -> None:
        for key, fields in list(self.hashes.items()):
            self.hashes[key] = {f: (v, at) for f, (v, at) in fields.items() if at is None or at > now_ms}
            if not self.hashes[key]:
                del self.hashes[key]


steps = st.lists(
    st.tuples(
        st.one_of(*hash_fields.COMMANDS, *hash_fields.COMMANDS, *hashes.COMMANDS),
        st.sampled_from([0, 1, 600, 2000]),
    ),
    max_size=25,
)


@settings(max_examples=EXAMPLES, deadline=None)
@given(steps)
def test_time_alone_only_removes_expired_fields(steps: list[tuple[Args, int]]) -> None:
    """Purges do not change what clients see, and every kind of read agrees."""
    local = Local(NOW_MS)
    naive = Naive()
    keys = [b"a", b"b"]
    for place, (words, after_ms) in enumerate(steps):
        local.reply(written_out(words, place))
        naive.read(local, keys)
        wait(local, after_ms)
        assert local.now_ms is not None
        naive.pass_until(local.now_ms)
        if place % 2:
            local.keyspace.advance(local.now_ms)
            local.keyspace.purge(place % 5)
        seen = Naive()
        seen.read(local, keys)
        assert seen.hashes == naive.hashes
        for key in keys:
            fields = naive.hashes.get(key, {})
            assert local.reply([b"EXISTS", key]) == bool(fields)
            assert local.reply([b"HLEN", key]) == len(fields)
            dumped = local.reply([b"DUMP", key])
            if isinstance(dumped, bytes):
                again = payload.load(dumped)
                assert again.pairs() == {field: value for field, (value, _) in fields.items()}
                assert again.deadlines_by_field() == {
                    f: at for f, (_, at) in fields.items() if at is not None
                }


def test_hsetex_may_require_that_the_hash_exists() -> None:
    """This is an addition of Valkey 9."""
    local = Local()
    lines = [
        "XX FIELDS 1 a 1",
        "NX EX 9 FIELDS 1 a 2",
        "nx FIELDS 1 b 3",
        "XX FNX FIELDS 1 a 4",
        "xx FNX FIELDS 1 b 5",
    ]
    assert [local.do(f"HSETEX h {line}") for line in lines] == [0, 1, 0, 0, 1]
    assert local.do("HMGET h a b") == [b"2", b"5"]


def test_overwriting_fields_with_a_new_ttl_takes_no_memory(local: Recorder) -> None:
    def write(seconds: int) -> tuple[int, set[int]]:
        for number in range(30):
            local.do(f"HSETEX h EX {seconds} FIELDS 1 session:{number} v")
        hash_ = local.db.peek(b"h")
        assert type(hash_) is ExpiringHash
        assert local.db.field_deadlines.by_name == {b"h": NOW_MS + 1000 * seconds}
        return getsizeof(hash_.deadlines.by_name), set(map(id, hash_.deadlines.by_name))

    assert write(100) == write(200)
