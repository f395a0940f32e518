"""Requests from the syntax of every data command, with options out of order, repeated, or invalid.

Redis runs each sequence in one transaction, in which its clock stands still. IronKV gets the same time, so
deadlines, idle times and automatic ids are compared exactly. So are the events and the final values.

`IRONKV_EXAMPLES=20000 pytest tests/state/commands/test_disordered_requests.py` runs more sequences.
"""

import os
from collections.abc import Iterator
from itertools import chain
from random import Random
from typing import Any, Final

import pytest

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import Args, Command, Route, find
from tests.profiles import scaled
from tests.state.commands import syntax
from tests.state.commands.compare import CHANGE_FEEDS, NOT_IN_REDIS, agree, is_refused_before_the_log
from tests.state.commands.oracle import Listener, Oracle, running_oracle
from tests.state.commands.wire import ErrorReply, items_of, meaning
from tests.support.keyspace_events import Recorder

SEQUENCES = scaled(int(os.environ.get("IRONKV_EXAMPLES", "100")), in_ci=20)
"""Sequences for each group of commands."""
LENGTH: Final = 25

KEYS_OF_GROUP: Final = {
    "string": [b"string", b"number", b"volatile", b"none"],
    "bitmap": [b"string", b"number", b"none"],
    "generic": [b"string", b"volatile", b"list", b"hash", b"stream", b"none"],
    "hash": [b"hash", b"hash", b"none"],
    "list": [b"list", b"list2"],
    "set": [b"set", b"set2", b"none"],
    "sorted-set": [b"zset", b"zset2", b"set", b"none"],
    "stream": [b"stream"] * 5 + [b"none"],
    "geo": [b"geo", b"geo", b"none"],
    "hyperloglog": [b"hll", b"none"],
}
FILL: Final = [
    *(line for line in syntax.FILL if not line.startswith("ACL")),
    "XADD stream 5-0 c 3", "XREADGROUP GROUP g alice COUNT 2 STREAMS stream >", "HEXPIRE hash 100 FIELDS 1 b",
]  # fmt: skip
LOOK: Final = [
    "TYPE ?", "PEXPIRETIME ?", "LRANGE ? 0 -1", "SMEMBERS ?", "HGETALL ?",
    "HPEXPIRETIME ? FIELDS 4 a b c d", "ZRANGE ? 0 -1 WITHSCORES", "XINFO STREAM ? FULL", "GET ?",
]  # fmt: skip
"""Reads that show the value of the key `?`, whatever its type."""

LEFT_OUT: Final = frozenset({"SPOP", "PFDEBUG", "PFSELFTEST", *NOT_IN_REDIS, *CHANGE_FEEDS})
ARBITRARY: Final = frozenset(
    b"SRANDMEMBER HRANDFIELD ZRANDMEMBER RANDOMKEY SCAN HSCAN SSCAN ZSCAN DUMP OBJECT".split()
)
"""Commands whose replies need `compare.MEANINGS`. Only their errors are compared here."""
UNORDERED: Final = frozenset(b"KEYS SMEMBERS SINTER SUNION SDIFF HKEYS HVALS".split())


@pytest.fixture
def redis() -> Iterator[tuple[Oracle, Listener]]:
    with running_oracle() as oracle:
        oracle.ask([b"CONFIG", b"SET", b"notify-keyspace-events", b"EAnoc"])
        listener = oracle.listener(b"__keyevent@*")
        yield oracle, listener
        listener.close()


def syntaxes_of(group: str) -> list[syntax.Syntax]:
    def is_other(row: Command) -> bool:
        return row.route is Route.LOCAL or row.name in LEFT_OUT or documentation()[row.name]["group"] != group

    return syntax.syntaxes(is_other)


def _options(words: Args) -> list[Args]:
    """Split a request before each word in upper case."""
    parts: list[Args] = [[words[0]]]
    for word in words[1:]:
        if word.isupper() and len(parts[0]) > 1:
            parts.append([])
        parts[-1].append(word)
    return parts


def disordered(rng: Random, known: list[syntax.Syntax], keys: list[bytes]) -> Args:
    """Return a request. Often its options are shuffled, or mixed with those of a second request."""
    one = [rng.choice(known)]
    head, *options = _options(syntax.request(rng, one))
    if rng.random() < 0.25:
        options += (each for each in _options(syntax.request(rng, one))[1:] if rng.random() < 0.5)
    if rng.random() < 0.3:
        rng.shuffle(options)
    words = chain(head, *options)
    return [rng.choice(keys) if word in syntax.KEYS and rng.random() < 0.9 else word for word in words]


def _is_compared(args: Args) -> bool:
    """Return False for a request that would abort the transaction, or on which Redis 8.8 differs."""
    name = args[0].upper()
    words = set(map(bytes.upper, args))
    if name == b"SET" and b"GET" in words and words & {b"IFDEQ", b"IFDNE"}:
        return False  # Redis replies twice if the digest is malformed
    if name == b"HSETEX" and words & {b"NX", b"XX"}:
        return False  # additions of Valkey 9
    if name in (b"SORT", b"SORT_RO") and {b"BY", b"ALPHA"} <= words:
        return False  # elements of equal weight have no order
    if name == b"LSET" and any(len(word) > 10 for word in words):
        return False  # Redis truncates the index to 32 bits
    if name == b"GEORADIUSBYMEMBER" and is_refused_before_the_log(args):
        return False  # without the source, Redis deletes the destination and does not read the radius
    if name == b"GEOSEARCH" and args.count(b"FROMMEMBER") > 1:
        return False  # Redis looks up members that it does not use
    if name in (b"SORT", b"XREADGROUP") and any(len(word) > 18 or word == b"1e400" for word in args):
        return False  # Redis keeps `errno` for later SORTs, and reports a too long BLOCK before other errors
    try:
        find(args)
    except CommandError:
        return False
    return True


def in_one_moment(oracle: Oracle, sequence: list[Args], proto: int) -> tuple[int, list[bytes]]:
    """Run commands in a transaction -> (its time in milliseconds, the bytes of each reply)."""
    clock = [[b"XADD", b"clock", b"*", b"f", b"v"], [b"DEL", b"clock"]]
    oracle.ask([b"FLUSHALL"])
    *queued, result = oracle.ask_all([[b"MULTI"], *clock, *sequence, [b"EXEC"]], proto)
    assert result.startswith(b"*"), [each for each in queued if each.startswith(b"-")]
    now, _, *replies = items_of(result)
    return int(meaning(now).partition(b"-")[0]), replies


def comparable(args: Args, raw: bytes) -> Any:
    name = args[0].upper()
    reply = meaning(raw)
    if isinstance(reply, ErrorReply):
        return raw
    if name == b"GET" and reply and reply.startswith(b"HYLL"):  # only Redis's PFCOUNT caches its result
        return reply[:8], reply[16:]
    if name in ARBITRARY:
        return "some reply"
    if name == b"HGETALL":  # a small hash of Redis has its fields in the order of their deadlines
        return raw[:1], reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))
    return (raw[:1], sorted(reply)) if name in UNORDERED else raw


def differences(redis: tuple[Oracle, Listener], drawn: list[Args], proto: int) -> Iterator[str]:
    """Yield the first difference in replies, final values or events, if there is one."""
    oracle, listener = redis
    keys = sorted({word for args in drawn for word in args if word in syntax.KEYS})
    looks = [line.encode().replace(b"?", key).split() for key in keys for line in LOOK]
    sequence = [*(line.encode().split() for line in FILL), *filter(_is_compared, drawn), *looks]
    now_ms, replies = in_one_moment(oracle, sequence, proto)
    events = [
        each for each in listener.heard(oracle) if each[2] != b"clock" and not each[1].endswith(b"expired")
    ]
    local = Recorder(now_ms)
    for args, theirs in zip(sequence, replies, strict=True):
        before = len(local.told)
        ours = local.ask(list(args), proto)
        if ours != theirs and not agree(args, comparable(args, ours), comparable(args, theirs)):
            yield f"{args}\n  Redis   {theirs!r}\n  IronKV  {ours!r}"
            return
        if local.told != events[: len(local.told)]:
            yield f"{args}\n  Redis   {events[before:][:5]}\n  IronKV  {local.told[before:]}"
            return
    if local.told != events:
        yield f"further events\n  Redis   {events[len(local.told) :]}"


@pytest.mark.sweep
@pytest.mark.parametrize("group", KEYS_OF_GROUP)
def test_disordered_requests_reply_as_in_redis(redis: tuple[Oracle, Listener], group: str) -> None:
    known = syntaxes_of(group)
    for seed in range(SEQUENCES):
        rng = Random(seed)
        drawn = [disordered(rng, known, KEYS_OF_GROUP[group]) for _ in range(LENGTH)]
        for difference in differences(redis, drawn, 2 + seed % 2):
            pytest.fail(f"seed {seed}: {difference}\nin {drawn}")
