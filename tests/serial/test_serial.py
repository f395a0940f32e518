"""The serial oracle: it accepts only what one Redis could do, and finds nothing on real nodes."""

from collections.abc import Iterator
from itertools import combinations, count, pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from ironkv.modules.bloom.commands.options import FilterOptions
from ironkv.modules.bloom.state.bloom_filter import BloomFilter
from ironkv.modules.bloom.state.layout import Layout
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.machine import entry_codec
from tests.programs import REDIS
from tests.serial import filters, real_nodes, replay, server
from tests.serial.grammar import FAR_MS, ITEMS, LONG_S, ODD, Grammar, templates
from tests.serial.jobs import JobOperations
from tests.serial.operations import Kind, Operation, Session
from tests.serial.workload import writes
from tests.sim.checks import Violation
from tests.state.commands.wire import ErrorReply

UNKNOWN = ErrorReply("UNKNOWN the leader has changed")
REFUSED = ErrorReply("NOTLEADER not leader")
OOM = ErrorReply("OOM command not allowed: the memory is nearly full")
PUSH = [b"LPUSH", b"queue", b"second"]
FETCH = [b"BRPOP", b"queue", b"1"]


@pytest.fixture(scope="module")
def redis() -> Iterator[Path]:
    with server.running(REDIS.require()) as path:
        assert path is not None
        yield path


def judge(redis: Path, log: list[str], *history: tuple[str, Any]) -> None:
    """Judge commands with their replies. Each is sent by a new client, after the reply to the one before."""
    ticks = count(1)
    operations = []
    for command, reply in history:
        args = command.encode().split()
        operation = Operation(Session("client", 0, 2), Kind.WRITE if writes(args) else Kind.READ, [args])
        operation.began = next(ticks)
        operation.answer([reply], next(ticks))
        operations.append(operation)
    data = entry_codec.encode(1_800_000_000_000, [each.encode().split() for each in log])
    replay.judge(redis, [Entry(index=1, term=1, kind=EntryKind.BATCH, data=data)], operations)


@pytest.mark.system
def test_the_log_decides_about_an_unknown_write(redis: Path) -> None:
    judge(redis, ["SET s1 a"], ("SET s1 a", UNKNOWN), ("GET s1", None), ("GET s1", b"a"))
    judge(redis, [], ("SET s1 a", UNKNOWN), ("GET s1", None))


@pytest.mark.system
def test_a_model_answers_for_json_documents(redis: Path) -> None:
    sent = [("JSON.SET j1 $ [1,2]", b"OK"), ("RENAME j1 j2", b"OK"), ("JSON.NUMINCRBY j2 $[1:] 5", [7])]
    judge(redis, [command for command, _ in sent], *sent, ("JSON.MGET j1 j2 .", [None, b"[1,7]"]))


@pytest.mark.parametrize(
    "options", [FilterOptions(), FilterOptions(float(filters.ERROR_RATE), filters.CAPACITY)]
)
def test_no_layer_of_the_filters_can_have_a_false_positive(options: FilterOptions) -> None:
    """Further items only set further bits, so it suffices to fill each layer as far as possible."""
    for layer in options.layout().with_room_for(len(ITEMS)).layers:
        for added in combinations(ITEMS, min(layer.capacity, len(ITEMS) - 1)):
            bloom = BloomFilter.allocated(Layout((replace(layer, start=0),), 0, scales=False))
            for item in added:
                bloom.add(item)
            assert tuple(item for item in ITEMS if item in bloom) == added


@pytest.mark.system
def test_a_write_without_an_entry_may_depend_on_a_key_that_an_odd_command_has_made(redis: Path) -> None:
    judge(redis, ["SET x a"], ("SET x a", b"OK"), ("SET x b NX", None))
    with pytest.raises(Violation, match="would not have answered"):
        judge(redis, ["SET x a"], ("SET x a", b"OK"), ("SET x b XX", None))


@pytest.mark.system
def test_a_poll_that_finds_nothing_may_be_in_the_log_or_not(redis: Path) -> None:
    history = [("LPOP l1", None), ("LPOP l1", None), ("RPUSH l1 a", 1), ("LPOP l1", b"a"), ("LPOP l1", None)]
    judge(redis, ["RPUSH l1 a", "LPOP l1"], *history)
    judge(redis, ["LPOP l1", "RPUSH l1 a", "LPOP l1", "LPOP l1"], *history)


@pytest.mark.parametrize("option", ["UBOUND n", "PX ms", "EXAT at", "PXAT atms"])
def test_a_stray_ex_makes_no_deadline_that_the_replay_cannot_compare(option: str) -> None:
    grammar = Grammar(Random(1))
    [template] = templates(f"INCREX number {option}")
    pairs = [pair for _ in range(1000) for pair in pairwise(grammar.odd(template)[2:])]
    seconds = [int(word) for before, word in pairs if before == b"EX" and word.isdigit() and word not in ODD]
    assert seconds
    assert all(LONG_S <= each < FAR_MS / 2000 for each in seconds)


@pytest.mark.system
@pytest.mark.parametrize(
    ("complaint", "log", "history"),
    [
        ("not in the log", [], [("SET s1 a", b"OK")]),
        ("nobody may expect", ["SET s1 a"], [("SET s1 a", REFUSED)]),
        ("nobody may expect", ["INCR n1", "INCR n1"], [("INCR n1", 1)]),
        ("would not have answered", ["INCR n1"], [("INCR n1", 2)]),
        ("would not have answered", ["SET s1 a"], [("SET s1 a", b"OK"), ("GET s1", None)]),
        ("would not have answered", ["SET s1 a"], [("GET s1", b"a"), ("SET s1 a", b"OK")]),
        (
            "would not have answered",
            ["SET s1 a"],
            [("SET s1 a", UNKNOWN), ("GET s1", b"a"), ("GET s1", None)],
        ),
        ("would not have answered", [], [("SET s1 a NX GET", None)]),
        ("would not have answered", ["RPUSH l1 a"], [("RPUSH l1 a", 1), ("LPOP l1", None)]),
        ("nobody may expect", ["RPUSH l1 a", "LPOP l1"], [("RPUSH l1 a", 1), ("LPOP l1", None)]),
        (
            "would not have answered",
            ["JSON.SET j1 $ [1]", "JSON.ARRAPPEND j1 $ 2"],
            [("JSON.SET j1 $ [1]", b"OK"), ("JSON.ARRAPPEND j1 $ 2", [2]), ("JSON.GET j1", b"[1]")],
        ),
        ("would not have answered", ["BF.ADD b1 a"], [("BF.ADD b1 a", 1), ("BF.EXISTS b1 a", 0)]),
        ("before what was seen", ["SET s1 b", "SET s1 a"], [("SET s1 a", b"OK"), ("SET s1 b", b"OK")]),
    ],
)
def test_what_one_redis_could_not_do_is_rejected(
    redis: Path, complaint: str, log: list[str], history: list[tuple[str, Any]]
) -> None:
    with pytest.raises(Violation, match=complaint):
        judge(redis, log, *history)


@pytest.mark.system
@pytest.mark.parametrize(
    ("complaint", "commands", "replies", "item"),
    [
        ("nobody may expect", [PUSH], [OOM], PUSH),
        (
            "has a refused write",
            [PUSH, PUSH],
            [b"OK", OOM, OOM, b"QUEUED", ErrorReply("EXECABORT Transaction discarded")],
            [b"EXEC", 0, [PUSH, PUSH, [b"SET", b"mark", b"3"]]],
        ),
        ("no client got it", [FETCH], [None], FETCH),
    ],
    ids=["a refused job", "a refused transaction", "a fetch that is held back"],
)
def test_a_request_that_a_full_node_turns_down_must_change_nothing(
    redis: Path, complaint: str, commands: list[Any], replies: list[Any], item: list[Any]
) -> None:
    jobs = JobOperations()
    session = Session("client", 0, 2)
    first = [b"LPUSH", b"queue", b"first"]
    jobs.answered(jobs.begin(session, [first]), [1])
    jobs.answered(jobs.begin(session, commands), replies)

    def judge_after_flush(*items: list[Any]) -> None:
        logged = enumerate([[b"FLUSHALL"], *items], 1)
        entries = [
            Entry(at, 1, EntryKind.BATCH, entry_codec.encode(1_800_000_000_000, [each]))
            for at, each in logged
        ]
        replay.judge(redis, entries, jobs.operations, since=1)

    judge_after_flush(first)
    with pytest.raises(Violation, match=complaint):
        judge_after_flush(first, item)


@pytest.mark.system
def test_real_nodes_under_kills_answer_as_one_redis(redis: Path) -> None:
    """The nightly run has new seeds."""
    assert real_nodes.run(380144062870, 3, redis).compared > 0
