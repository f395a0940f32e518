"""Keyspace events: the same as in a real Redis, and at least one for every change."""

import os
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from ironkv.errors import CommandError, ReplyError
from ironkv.resp.keyspace_events import UNANNOUNCED
from ironkv.state.commands.registry import WRITE_HANDLERS  # noqa: F401  (fills the table)
from ironkv.state.commands.table import Route, find
from tests.state.commands.compare import written_out
from tests.state.commands.local import Local
from tests.state.commands.oracle import Listener, Oracle, running_oracle
from tests.state.commands.strategies import SEQUENCES
from tests.state.commands.strategies.common import Args
from tests.support.keyspace_events import Recorder, Told

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "300"))


WHOLE = frozenset((b"FLUSHALL", b"FLUSHDB", b"SWAPDB"))
SILENT = frozenset((b"XACK", b"XCLAIM", b"XAUTOCLAIM", b"XREADGROUP"))
"""Commands that change only a consumer group, which Redis does not count as a change of the key."""
CHOOSING = frozenset((b"SPOP",))
"""Commands that choose random members, so that Redis and IronKV choose different ones."""


@pytest.fixture(scope="class")  # see `oracle`
def listener() -> Iterator[tuple[Oracle, Listener]]:
    with running_oracle() as oracle:
        oracle.ask([b"CONFIG", b"SET", b"notify-keyspace-events", b"EAnoc"])
        listener = oracle.listener(b"__keyevent@*")
        yield oracle, listener
        listener.close()


def _meant(told: list[Told]) -> list[Told]:
    """Remove the events that come at random times, and those that Redis does not have."""
    return [each for each in told if each[1] not in (b"expired", UNANNOUNCED)]


def test_redis_sends_events_to_the_listener(listener: tuple[Oracle, Listener]) -> None:
    oracle, events = listener
    oracle.ask([b"SETEX", b"told", b"100", b"v"])
    assert events.heard(oracle)[-2:] == [(0, b"set", b"told"), (0, b"expire", b"told")]


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=SEQUENCES)
def test_random_commands_send_the_same_events_as_in_redis(
    listener: tuple[Oracle, Listener], sequence: list[Args]
) -> None:
    oracle, events = listener
    oracle.ask([b"FLUSHALL"])
    oracle.ask([b"SELECT", b"0"])
    events.heard(oracle)
    local = Recorder()
    for place, words in enumerate(sequence):
        args = written_out(words, place)
        local.ask(args)
        oracle.ask(args)
        if args and args[0].upper() in CHOOSING and len(args) > 1:
            for ask in (local.ask, oracle.ask):
                ask([b"DEL", args[1]])
        ours = _meant(local.told)
        theirs = _meant(events.heard(oracle))
        local.told.clear()
        assert ours == theirs, f"{args}\n  Redis   {theirs}\n  IronKV  {ours}"


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=SEQUENCES)
def test_every_changed_key_has_an_event(sequence: list[Args]) -> None:
    local = Recorder(now_ms=1_700_000_000_000)
    before = local.image()
    for place, words in enumerate(sequence):
        args = written_out(words, place)
        reply = local.reply(args)
        after = local.image()
        changed = {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
        told = {(index, key) for index, _, key in local.told}
        name = args[0].upper() if args else b""
        if name in WHOLE:
            replaced = {db.index for each in local.observer.replacements for db in each.databases}
            assert {index for index, _ in changed} <= replaced
        elif name not in SILENT:
            assert changed <= told, args
        assert not local.told or _may_tell(args, reply), args
        local.told.clear()
        local.observer.replacements.clear()
        before = after


def _may_tell(args: list[bytes], reply: Any) -> bool:
    """Return whether the command may send events. Reads and failed commands may not."""
    try:
        writes = find(args).route is Route.WRITE
    except CommandError:
        return False
    return writes and not isinstance(reply, ReplyError)


@pytest.mark.parametrize("line", ["RENAME a b", "COPY a b REPLACE", "COPY a b DB 1 REPLACE", "MOVE a 1"])
def test_replacing_a_key_sends_the_same_events_as_in_redis(
    listener: tuple[Oracle, Listener], line: str
) -> None:
    """Redis first deletes the old key, without an event."""
    oracle, events = listener
    local = Recorder()
    for each in ("FLUSHALL", "SELECT 1", "SET b 1", "SELECT 0", "SET a 1", "SET b 2"):
        oracle.ask(each.encode().split(b" "))
        local.do(each)
    events.heard(oracle)
    local.told.clear()
    oracle.ask(line.encode().split(b" "))
    local.do(line)
    assert local.told == events.heard(oracle)


MADE = [
    "SET s v", "RPUSH l a b", "HSET h f v", "SADD t a b", "ZADD z 1 a", "XADD x 1-1 f v",
    "PFADD p 1", "GEOADD g 1 1 m",
]  # fmt: skip
IDLE = [
    "SET s v NX", "SET no v XX", "SETNX s v", "MSETNX s v n v", "SETRANGE s 0 ", "DEL no", "UNLINK no",
    "GETDEL no", "GETEX no PERSIST", "GETEX s PERSIST", "EXPIRE no 1", "EXPIRE s 10 XX", "PERSIST s",
    "RENAME s s", "RENAMENX s l", "COPY no s", "COPY s l", "MOVE no 1", "LPUSHX no a", "RPUSHX no a",
    "LPOP no", "LPOP l 0", "LMPOP 1 no LEFT", "LMOVE no l LEFT LEFT", "LINSERT l BEFORE no x",
    "LREM l 0 no", "LTRIM no 0 1", "HSETNX h f v", "HDEL h no", "SADD t a", "SREM t no", "SMOVE t u no",
    "SMOVE t t a", "SPOP no", "SPOP t 0", "SINTERSTORE no no t", "ZADD z 1 a", "ZADD z XX 1 no",
    "ZADD z GT 0 a", "ZINCRBY z 0 a", "ZREM z no", "ZPOPMIN no", "ZPOPMIN z 0", "ZREMRANGEBYRANK z 5 6",
    "ZRANGESTORE no z 5 6", "ZUNIONSTORE no 1 no", "GET s", "HGETALL h", "XADD no NOMKSTREAM * f v",
    "XTRIM x MAXLEN 5", "XDEL x 9-9",
    "SETBIT s 0 0", "BITFIELD s GET u8 0 SET u8 0 118", "BITOP AND no nope", "PFADD p 1", "GEOADD g 1 1 m",
    "GEOADD no XX 1 1 m", "GEOSEARCHSTORE no nope FROMLONLAT 1 1 BYRADIUS 1 m", "GEORADIUS g 1 1 1 m",
    "SORT l ALPHA", "SORT no STORE nope",
]  # fmt: skip


@pytest.mark.parametrize("line", IDLE)
def test_commands_that_change_nothing_send_no_event(line: str) -> None:
    local = Recorder(now_ms=1_000)
    for made in MADE:
        local.do(made)
    local.told.clear()
    local.reply([word.encode() for word in line.split(" ")])
    assert local.told == []


def test_the_expired_event_comes_before_other_events_of_the_key() -> None:
    local = Recorder(now_ms=1_000)
    for line in ["SET a v PX 10", "SET b v PX 10", "RPUSH c v", "PEXPIRE c 10"]:
        local.do(line)
    local.told.clear()
    local.now_ms = 1_010
    for line in ["SET a v", "APPEND b v", "DEL c", "RPUSH c v"]:
        local.do(line)
    assert [(event, key) for _, event, key in local.told] == [
        (b"expired", b"a"), (b"new", b"a"), (b"set", b"a"),
        (b"expired", b"b"), (b"new", b"b"), (b"append", b"b"), (b"expired", b"c"), (b"new", b"c"),
        (b"rpush", b"c"),
    ]  # fmt: skip
    assert local.keyspace.counters.expired == 3


def test_plain_set_calls_the_hook_of_snapshots() -> None:
    local = Local(now_ms=1_000)
    local.do("SET a 1")
    local.keyspace.mark_images()
    before: list[Any] = []
    local.keyspace.add_capture(lambda values: before.append(dict(values)))
    local.do("SET a 2")
    local.do("SET a 3")
    assert before == [{b"a": b"1"}]
    ((_, changed),) = local.keyspace.mark_images()
    assert sum(changed) == 1
