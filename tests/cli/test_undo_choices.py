"""An undo repeats a pop or a trim for exactly the elements that it removed in the cluster."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_source import DataSource, silent
from ironkv.cli.offline.undo import replay_without
from ironkv.cli.output import Report
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.commands.exact_forms import CHOOSES, EXACT_FORMS
from ironkv.state.commands.key_specs import key_specs
from ironkv.state.commands.scripting.effects import EFFECTS, FEATURE_LEVEL
from ironkv.state.commands.scripting.redis_call import REPEATED_BY_UNDO
from ironkv.state.commands.table import TABLE, Route, every
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.types.streams import Stream
from ironkv.storage.snapshots.store import Manifest


class Log(DataSource):
    """A log in memory. Entry 1 has the feature level, and each argument is the items of a further entry."""

    path = Path("log")

    def __init__(self, *entries: Sequence[Any]) -> None:
        self._entries = [
            Entry(index, 1, BATCH, entry_codec.encode(1_000 + index, items))
            for index, items in enumerate([[[EFFECTS, [[FEATURE_LEVEL, LEVEL]]]], *entries], 1)
        ]

    def close(self) -> None:
        pass

    @property
    def manifests(self) -> list[Manifest]:
        return []

    @property
    def reach(self) -> tuple[int, int]:
        return 0, len(self._entries)

    def entries(self, first: int = 0, last: int = 1 << 62) -> Iterator[Entry]:
        return iter(self._entries[first - 1 : last])

    def state(self, index: int | None = None, progress: Report = silent) -> StateMachine:
        machine = StateMachine()
        for entry in self._entries[:index]:
            machine.apply(entry)
        return machine

    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        return self.state(index)

    def describe(self, machine: StateMachine) -> dict[str, dict[str, Any]]:
        return {}

    def without(self, entry: int) -> StateMachine:
        return replay_without(self, [(entry, 0)], len(self._entries), silent).machine


def split(commands: str) -> list[Any]:
    return [command.encode().split() for command in commands.split(";")]


def contents(machine: StateMachine) -> dict[bytes, tuple[object, int | None]]:
    """Return each key's value and deadline. A stream comes with the state of its consumer groups."""
    found: dict[bytes, tuple[object, int | None]] = {}
    for key in key_listing.keys(machine.keyspace):
        value = key_listing.plain(key.value)
        if key.type == "set":
            value = sorted(value)
        if type(stream := key.value) is Stream:
            groups = [
                (each.last_id, stream.lag(each), [*each.pending_rows()]) for each in stream.groups.values()
            ]
            value = value, groups, stream.last_id, stream.max_deleted
        found[key.name] = value, key.deadline_ms
    return found


QUEUE = "RPUSH q a b", "RPUSH q x y z"
STACK = "RPUSH q a b", "LPUSH q z y x"
LOWEST = "ZADD q 1 a 2 b", "ZADD q 3 x 4 y 5 z"
HIGHEST = "ZADD q 8 a 9 b", "ZADD q 3 x 4 y 5 z"
STREAM = "XADD q 1 f a; XADD q 2 f b", "XADD q 3 f x; XADD q 4 f y; XADD q 5 f z"
ARRAY = "JSON.SET q $ [1,2]", "JSON.ARRAPPEND q $ 7 8 9"
CASES = [
    (QUEUE, "LPOP q", "q a b y z"),
    (QUEUE, "LPOP q 9", "q a b"),
    (STACK, "RPOP q 2", "q x a b"),
    (QUEUE, "BLPOP none q 0", "q a b y z"),
    (STACK, "BRPOP q 0", "q x y a b"),
    (QUEUE, "LMPOP 2 none q LEFT COUNT 2", "q a b z"),
    (STACK, "BLMPOP 0 1 q RIGHT", "q x y a b"),
    (QUEUE, "LMOVE q to LEFT RIGHT", "q a b y z; to x"),
    (QUEUE, "BLMOVE q q LEFT RIGHT 0", "q a b y z x"),
    (QUEUE, "LMOVEM q to LEFT LEFT COUNT 2 OBO", "q a b z; to y x"),
    (STACK, "RPOPLPUSH q to", "q x y a b; to z"),
    (STACK, "BRPOPLPUSH q to 0", "q x y a b; to z"),
    (QUEUE, "LTRIM q 1 1", "q a b y"),
    (QUEUE, "LSET q 0 new", "q a b new y z"),
    (("SADD q a b c d e f", "SADD q x y"), "SPOP q 2", "q a b c d e f"),
    (LOWEST, "ZPOPMIN q", "q a b y z"),
    (HIGHEST, "ZPOPMAX q 2", "q x a b"),
    (LOWEST, "BZPOPMIN q 0", "q a b y z"),
    (HIGHEST, "BZPOPMAX none q 0", "q x y a b"),
    (LOWEST, "ZMPOP 1 q MIN COUNT 2", "q a b z"),
    (HIGHEST, "BZMPOP 0 1 q MAX", "q x y a b"),
    (LOWEST, "ZREMRANGEBYRANK q 0 1", "q a b z"),
    (LOWEST, "ZREMRANGEBYSCORE q -inf 3", "q a b y z"),
    (STREAM, "XTRIM q MAXLEN 1", "q 1-0 2-0 5-0"),
    (STREAM, "XTRIM q MINID 4", "q 1-0 2-0 4-0 5-0"),
    (STREAM, "XADD q MAXLEN 2 6 f v", "q 1-0 2-0 5-0 6-0"),
]


@pytest.mark.parametrize("form", ["plain", "transaction", "script"])
@pytest.mark.parametrize(("writes", "choice", "expected"), CASES, ids=[case[1] for case in CASES])
def test_the_rescued_elements_stay(writes: tuple[str, str], choice: str, expected: str, form: str) -> None:
    before, after = map(split, writes)
    later = after + split(choice)
    items = {"plain": later, "transaction": [[b"EXEC", 0, later]], "script": [[EFFECTS, later]]}[form]
    machine = Log(before, split("DEL q"), items).without(3)
    found = []
    for key in sorted(key_listing.keys(machine.keyspace), key=lambda key: key.name):
        elements = [each if type(each) is str else each.decode() for each in key_listing.plain(key.value)]
        found.append(" ".join([key.name.decode(), *(sorted(elements) if key.type == "set" else elements)]))
    assert "; ".join(found) == expected


@pytest.mark.parametrize("choice", ["JSON.ARRPOP q $ 0", "JSON.ARRTRIM q $ 1 9"])
def test_the_rescued_elements_of_a_json_array_stay(choice: str) -> None:
    before, after = map(split, ARRAY)
    machine = Log(before, split("JSON.CLEAR q $"), after, split(choice)).without(3)
    assert machine.keyspace.database(0).find(b"q").text() == b"[1,2,8,9]"


def test_a_long_pipeline_of_one_command_is_watched_too() -> None:
    machine = Log(split("RPUSH q a"), split("DEL q"), split("RPUSH q x") * 50 + split("LPOP q") * 50).without(
        3
    )
    assert contents(machine) == {b"q": ([b"a"], None)}


def test_a_consumer_group_keeps_the_entries_that_it_has_not_read() -> None:
    before, after = map(split, STREAM)
    create = split("XGROUP CREATE q g 0 MKSTREAM")
    read = split("XREADGROUP GROUP g worker COUNT 2 STREAMS q >; XACK q g 3; XAUTOCLAIM q g other 0 0")
    machine = Log(before + create, split("DEL q"), create + after + read).without(3)
    group = machine.keyspace.database(0).find(b"q").groups[b"g"]
    assert group.last_id >> 64 == 4
    held = [(id_ >> 64, consumer) for id_, consumer, _, _ in group.pending_rows()]
    assert held == [(1, b"rescued"), (2, b"rescued"), (4, b"other")]


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("HSET q name Ada mail old", "HSET q name Bo; HSETNX q mail new; HSET q name Cy", "dropped"),
        (
            f"{STREAM[0]}; XGROUP CREATE q g 0",
            "XDEL q 1; XGROUP CREATE q g 0 MKSTREAM; XADD q 3 f x; XREADGROUP GROUP g worker STREAMS q >",
            "pending",
        ),
    ],
    ids=["dropped", "pending"],
)
def test_an_overwrite_does_not_hide_what_the_operator_must_do(before: str, after: str, expected: str) -> None:
    log = Log(split(before), split("FLUSHALL"), split(after))
    (result,) = replay_without(log, [(3, 0)], 4, silent).results.values()
    assert result.outcome == expected


@pytest.mark.parametrize("first_hit", ["SET hits 1 PX {} NX", "INCR hits; PEXPIRE hits {} NX"])
def test_a_rescued_rate_limiter_keeps_a_ttl(first_hit: str) -> None:
    """Each entry takes 1 ms. So the rescued counter would expire before the last hit."""
    waiting = [split("DEL missing")] * 9
    hits = split(first_hit.format(9)), split(first_hit.format(99)), split("INCR hits")
    log = Log(hits[0], split("FLUSHALL"), hits[1], *waiting, hits[2])
    assert contents(log.without(3))[b"hits"][1] == contents(log.state())[b"hits"][1] == 1_103


WRITES = [
    "L|R+PUSH l|m 1|2 1|2|3 2|3 1|4",
    "L|R+PUSH l|m 1|2|3",
    "PEXPIRE l|m 500",
    "L|R+POP l|m |1|3",
    "BL|BR+POP l m 0",
    "LMPOP 2 m l LEFT|RIGHT COUNT 1|3",
    "BLMPOP 0 2 l m LEFT|RIGHT",
    "LMOVE l|m l|m LEFT|RIGHT LEFT|RIGHT",
    "BLMOVE l|m l|m LEFT|RIGHT LEFT|RIGHT 0",
    "LMOVEM l|m l|m LEFT|RIGHT LEFT|RIGHT COUNT|EXACTLY 2|3 OBO|BULK",
    "RPOPLPUSH l|m l|m",
    "LTRIM l|m 0|1|2|-4 -1|-2|-3|1",
    "LSET l|m 0|2|-1|-3 1|5",
    "SADD s 1|2 3|4 5|a",
    "SPOP s |0|2",
    "ZADD z 1|2 a|b 2|3 c|d 1|4 e|f",
    "ZPOP+MIN|MAX z |2",
    "BZPOP+MIN|MAX z 0",
    "ZMPOP 1 z MIN|MAX COUNT 1|2",
    "ZREMRANGEBY+RANK|SCORE z 0|1|3 1|2|-2",
    "XADD x * f v",
    "XADD x |NOMKSTREAM * f v",
    "XADD x KEEPREF|DELREF|ACKED MAXLEN =|~ 0|2|5 * f v",
    "XTRIM x KEEPREF|DELREF|ACKED MAXLEN =|~ 0|2|5",
    "XGROUP CREATE x g|h 0 MKSTREAM",
    "XGROUP SETID x g 0",
    "XREADGROUP GROUP g|h c|d COUNT 1|3 |NOACK STREAMS x >|0",
    "XREADGROUP GROUP g|h c|d COUNT 1|3 CLAIM 3 STREAMS x >",
    "XAUTOCLAIM x g|h c|d 3 0 COUNT 1|3 |JUSTID",
    "JSON.SET j $ [1,2,1,3,1]",
    "JSON.ARRPOP j $ 0|2|-1",
    "JSON.ARRTRIM j $ 0|1 -2|3",
]
"""Patterns of writes, in which `|` separates alternatives, and `+` joins the parts of a word."""


def random_write(chance: Random) -> str:
    words = [word.split("+") for word in chance.choice(WRITES).split()]
    return " ".join("".join(chance.choice(part.split("|")) for part in word) for word in words)


@pytest.mark.parametrize("seed", range(4))
def test_keys_that_the_mistake_has_not_touched_stay_as_in_the_cluster(seed: int) -> None:
    chance = Random(seed)
    for _ in range(10):
        writes = [split(random_write(chance)) for _ in range(chance.randrange(150))]
        log = Log(split("DEL missing"), *writes)
        assert contents(log.without(2)) == contents(log.state()), writes


@pytest.mark.lint
def test_each_write_that_removes_elements_says_whether_it_chooses_them() -> None:
    """A new pop needs the trait `chooses` and an exact form. A write that names its elements belongs here."""
    names_them = "CHANGEFEED|DROP RENAME RENAMENX SMOVE XACK XACKDEL XDELEX XGROUP|DELCONSUMER XGROUP|DESTROY"
    undecided = {
        command.name
        for command in every()
        if command.route is Route.WRITE and key_specs(command)
        if not {CHOOSES, REPEATED_BY_UNDO} & {*command.own_traits}
        if command.deletes
        or "blocking" in command.flags
        or any("delete" in spec.flags for spec in key_specs(command))
    }
    assert undecided == {*names_them.split()}
    assert {*EXACT_FORMS} == {command.name for command in TABLE.values() if CHOOSES in command.own_traits}
