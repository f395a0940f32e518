"""Determinism: three replicas in processes with other hash seeds apply the same random log.

After every entry, they must have equal digests and equal replies. In the middle, one of them starts anew from
another's image. Replies must also equal those of Redis, until a random choice or a jump of time affects the
state.

More examples: `IRONKV_EXAMPLES=500 pytest tests/replicas`.
"""

import os
import time
from collections.abc import Iterator
from hashlib import sha1
from typing import Any

import pytest
from hypothesis import HealthCheck, given, note, settings
from hypothesis import strategies as st

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.scripting.effects import EFFECTS, LIBRARIES, SCRIPT
from ironkv.state.commands.table import Route, find
from ironkv.state.machine import entry_codec
from tests.replicas.process import ReplicaProcess
from tests.state.commands.compare import MEANINGS, agree, written_out
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import GROUPS, geo, hash_fields, hyperloglog, newer, sorting
from tests.state.commands.strategies.common import Args, spoiled

pytestmark = pytest.mark.system

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "30"))
SEEDS = ("0", "1", "4711")
OTHER_PROCESSOR = {
    "GLIBC_TUNABLES": "glibc.cpu.hwcaps=-AVX2,-FMA,-FMA4,-AVX2_Usable,-FMA_Usable,-FMA4_Usable"
}
"""Environment of the last replica.

Its C library rounds sines and powers as on a processor without FMA.
"""
LEAP_MS = 3_600_000

commands = st.one_of([st.one_of(group) for group in GROUPS.values()])
thresholds = st.sampled_from(
    [
        [b"IRONKV", b"THRESHOLDS", b"hash-max-listpack-entries", b"1"],
        [b"IRONKV", b"THRESHOLDS", b"set-max-intset-entries", b"1", b"zset-max-listpack-entries", b"0"],
        [b"IRONKV", b"THRESHOLDS", b"list-max-listpack-size", b"2", b"stream-node-max-entries", b"1"],
    ]
)
LINES = [
    b"BLPOP a b 0", b"BRPOP a b 0", b"BLMOVE a b LEFT RIGHT 0", b"BRPOPLPUSH a b 0",
    b"BLMPOP 0 2 a b LEFT COUNT 2", b"BZPOPMIN a b 0", b"BZPOPMAX a b 0", b"BZMPOP 0 2 a b MAX COUNT 2",
    b"SCRIPT FLUSH", b"FUNCTION FLUSH",
    b"ACL SETUSER bob on nopass ~a +@all -incr", b"ACL SETUSER bob ~* -spop", b"ACL DELUSER bob",
]  # fmt: skip
EFFECTS_OF_SCRIPTS = [
    [EFFECTS, [0, [SCRIPT, sha1(text).hexdigest().encode(), text, number % 2]]]
    for number, text in enumerate((b"return 1", b"return 2", b"return 3"))
] + [
    [
        EFFECTS,
        [
            1,
            [LIBRARIES, False, [[b"lib", b"#!lua name=lib", [[b"f", None, [b"no-writes"]]]]]],
            0,
            [b"SET", b"a", b"1"],
        ],
    ],
    [EFFECTS, [0, [b"SADD", b"popped", b"x", b"y"], [b"SPOP", b"popped", b"1", b"y"]]],
]
elsewhere = st.one_of(
    *(st.one_of(module.COMMANDS) for module in (geo, hash_fields, hyperloglog, newer, sorting)),
    st.sampled_from([line.split() for line in LINES]),
)
"""Commands that other tests compare with Redis, or that only IronKV has."""
logged = st.one_of(commands, commands, commands, commands, spoiled(commands))
items = st.one_of(
    st.tuples(st.just("one"), logged),
    st.tuples(st.just("one"), logged),
    st.tuples(st.just("one"), logged),
    st.tuples(st.just("effects"), st.sampled_from(EFFECTS_OF_SCRIPTS)),
    st.tuples(st.just("transaction"), st.lists(commands, min_size=1, max_size=4)),
    st.tuples(st.just("elsewhere"), elsewhere),
    st.tuples(st.just("database"), st.integers(0, 2)),
    st.tuples(st.just("thresholds"), thresholds),
)
logs = st.lists(st.tuples(st.lists(items, max_size=8), st.booleans()), min_size=2, max_size=10)
"""Entries, each with its items, and whether time jumps before it."""


def _environment(seed: str) -> dict[str, str]:
    return {"PYTHONHASHSEED": seed, **(OTHER_PROCESSOR if seed == SEEDS[-1] else {})}


@pytest.fixture(scope="module")
def replicas() -> Iterator[list[ReplicaProcess]]:
    running = [ReplicaProcess(_environment(seed)) for seed in SEEDS]
    try:
        yield running
    finally:
        for each in running:
            each.close()


class Log:
    """Log entries as a leader builds them: only writes that have passed their check."""

    def __init__(self) -> None:
        self.place = 0
        self.asked: list[list[bytes] | None] = []
        """Command for Redis for each reply of the entry; None where Redis would answer differently."""

    def entry(self, drawn: list[Any]) -> list[Any]:
        self.asked = []
        return [item for kind, what in drawn if (item := self._item(kind, what)) is not None]

    def _item(self, kind: str, what: Any) -> Any:
        if kind == "database":
            return what
        if kind == "thresholds":
            self.asked.append(None)
            return what
        if kind == "elsewhere":
            args = self._write(what)
            if args is not None:
                self.asked.append(None)
            return args
        if kind == "one":
            args = self._write(what)
            if args is not None:
                self.asked.append(args if _is_plain(args) else None)
            return args
        if kind == "effects":
            self.asked.append(None)
            return what
        writes = [args for words in what if (args := self._write(words)) is not None]
        self.asked.append(None)
        return [b"EXEC", 0, writes]

    def _written_out(self, words: Args) -> list[bytes]:
        self.place += 1
        return written_out(words, self.place)

    def _write(self, words: Args) -> list[bytes] | None:
        args = self._written_out(words)
        try:
            row = find(args)
            if row.route is not Route.WRITE:
                return None
            if row.check is not None:
                row.check(args)
        except CommandError:
            return None
        args[0] = row.wire_name
        return args


def _is_plain(args: list[bytes]) -> bool:
    """Return whether Redis answers the same, byte for byte."""
    return args[0].upper() not in MEANINGS


@pytest.mark.system
@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
)
@given(drawn=logs)
def test_replicas_are_equal(replicas: list[ReplicaProcess], oracle: Oracle, drawn: list[Any]) -> None:
    for each in replicas:
        assert each.ask("begin") == "begun"
    oracle.ask([b"FLUSHALL"])
    log = Log()
    ahead_ms = 0
    same_as_redis = True
    redis_database = 0
    for number, (entry, leaps) in enumerate(drawn):
        if number == len(drawn) // 2:
            assert replicas[2].ask("load", replicas[0].ask("image")) == "loaded"
        if leaps and number:
            ahead_ms += LEAP_MS
            same_as_redis = False
        program = log.entry(entry)
        note(str(program))
        data = entry_codec.encode(time.time_ns() // 1_000_000 + ahead_ms, program)
        for each in replicas:
            each.send("apply", data)
        answers = [each.receive() for each in replicas]
        assert answers[0][1] == answers[1][1] == answers[2][1], "replies"
        assert answers[0][0] == answers[1][0] == answers[2][0], "states"
        # Random choices and time differ in Redis, so its state differs from then on.
        same_as_redis = same_as_redis and None not in log.asked
        if same_as_redis:
            _compare(oracle, program, answers[0][1], redis_database)


def _compare(oracle: Oracle, program: list[Any], replies: list[bytes], database: int) -> None:
    oracle.ask([b"SELECT", b"0"])
    answers = iter(replies)
    for item in program:
        if isinstance(item, int):
            oracle.ask([b"SELECT", b"%d" % item])
            continue
        ours = next(answers)
        theirs = oracle.ask(item)
        assert agree(item, ours, theirs), f"{item}\n  Redis   {theirs!r}\n  IronKV  {ours!r}"


def test_replicas_make_the_same_random_choices_in_large_collections(replicas: list[ReplicaProcess]) -> None:
    """Pop from and combine large sets and hashes, which Hypothesis is unlikely to build."""
    for each in replicas:
        each.ask("begin")
    names = [b"m%d" % n for n in range(700)]
    for number in range(60):
        low = number * 11 % 600
        program: list[Any] = [
            [b"SADD", b"s", *names[low : low + 90]],
            [b"SPOP", b"s", b"%d" % (number % 50)],
            [b"HSET", b"h", *[word for name in names[low : low + 40] for word in (name, b"v")]],
            [b"HDEL", b"h", *names[low + 5 : low + 15]],
            [b"SUNIONSTORE", b"u", b"s", b"t"],
            [
                b"ZADD",
                b"z",
                *[word for n, name in enumerate(names[low : low + 60]) for word in (b"%d" % (n % 7), name)],
            ],
            [b"ZPOPMIN", b"z", b"3"],
            [b"SETEX", names[number], b"%d" % (number % 3 + 1), b"v"],
        ]
        if number == 30:
            assert replicas[2].ask("load", replicas[0].ask("image")) == "loaded"
        data = entry_codec.encode(1_000_000 + 500 * number, program)
        for each in replicas:
            each.send("apply", data)
        first, *others = [each.receive() for each in replicas]
        assert all(other == first for other in others), number


def test_numbers_are_rounded_equally_on_other_processors(replicas: list[ReplicaProcess]) -> None:
    """Nodes may have different C libraries or processors: see `OTHER_PROCESSOR`."""
    places = [b"%.6f %.6f m%d" % (12 + n % 57 / 10, 35 + n % 91 / 22, n) for n in range(3_000)]
    program: list[Any] = [
        [b"GEOADD", b"places", *[word for place in places for word in place.split()]],
        b"GEOSEARCHSTORE distances places FROMLONLAT 15 37 BYRADIUS 400 km STOREDIST".split(),
        b"GEOSEARCHSTORE nearest places FROMLONLAT 15 37 BYBOX 900 900 km COUNT 100".split(),
    ]
    for each in replicas:
        each.ask("begin")
        each.send("apply", entry_codec.encode(1_000_000, program))
    first, *others = [each.receive() for each in replicas]
    assert all(other == first for other in others)
