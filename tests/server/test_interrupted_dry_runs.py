"""A write on a draft may be ended at any line, and then has changed nothing in the keyspace below."""

import contextlib
import sys
from collections import Counter
from collections.abc import Callable
from types import CodeType, FrameType, SimpleNamespace
from typing import Any

import pytest

from ironkv.errors import CommandError
from ironkv.modules.search.state.indexer import indexer_of
from ironkv.resp.replies import encode
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.costs.write_meter import Refused, WriteMeter, meter_of
from ironkv.state.commands.table import WRITE, Args, find
from ironkv.state.keyspace.accesses import AccessFrequencies
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.rdb import payload
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.types.packing import readable
from tests.profiles import in_turn
from tests.server.tried_requests import Tried, tried_requests

NOW_MS = 1_800_000_000_000
PARTS = 8
ROOM: Any = SimpleNamespace(limits_data=True, fits=lambda *_: True, process_bytes=lambda: 0)
FILLERS = {
    b"list": "RPUSH ka #",
    b"set": "SADD ka m#",
    b"zset": "ZADD ka # m#",
    b"hash": "HSET ka f# #",
    b"stream": "XADD ka 1-# f #",
    b"MBbloom--": "BF.ADD ka #",
}
LARGE = 300
"""Elements from which a draft shares the parts of a value with the keyspace, instead of copying them."""
LATER = ("FT.SEARCH all @f:{1|2|x}", "DUMP ka", "DUMP kb", "PEXPIRETIME ka", "FT._LIST")

Line = tuple[CodeType, int]
"""A function and the number of one of its lines."""


def run(keyspace: Keyspace, args: Args) -> bytes:
    """Run a request on the keyspace itself, and return its encoded reply."""
    row = find(args)
    try:
        with keyspace.writing() if row.route is WRITE else contextlib.nullcontext():
            return encode(row.handler(keyspace.database(0), [*args], NOW_MS), 3)
    except CommandError as error:
        return str(error).encode()


def settle(keyspace: Keyspace) -> None:
    """Do what a node does between entries."""
    while keyspace.unpacked:
        keyspace.pack_oldest()
    indexer = indexer_of(keyspace)
    while indexer.unfinished:
        indexer.step()


def prepared(request: Tried, elements: int) -> Keyspace | None:
    """Return a keyspace for a request, whose key has further elements. Return None if it can have none."""
    keyspace = Keyspace()
    keyspace.feature_level = LEVEL
    keyspace.advance(NOW_MS)
    db = keyspace.database(0)
    accesses = db.accesses = AccessFrequencies(0)  # the draft of a script shares these records
    accesses._random = lambda: 0.0  # every use counts, so that each run takes the same lines
    for args in request.preparation:
        run(keyspace, args)
    if elements:
        filler = FILLERS.get(getattr(db.find(b"ka"), "type_name", b""))
        if filler is None:
            return None
        for number in range(1, elements):
            run(keyspace, filler.replace("#", str(number)).encode().split())
        run(keyspace, b"XREADGROUP GROUP g c COUNT 200 STREAMS ka >".split())
    if db.find(b"ka") is not None and "hash" in find(request.args).acl_categories:
        run(keyspace, b"FT.CREATE all SCHEMA f TAG".split())
    settle(keyspace)
    return keyspace


def try_traced(keyspace: Keyspace, args: Args, on_call: Callable[..., Any]) -> None:
    """Run a write on a draft, with a trace function."""
    before = sys.gettrace()
    keyspace.read_rng.seed(0)
    with contextlib.closing(Draft(keyspace, NOW_MS, 1)) as draft, draft.writing():
        sys.settrace(on_call)
        try:
            with contextlib.suppress(CommandError, Refused):
                WriteMeter(Limits(), ROOM).run(find(args), draft.database(0), [*args], NOW_MS)
        finally:
            sys.settrace(before)


def skip_if_closing(frame: FrameType, event: str, argument: Any) -> None:
    """Stop tracing a generator that is being freed. Python ignores an exception there, so no write ends."""
    if event == "exception" and argument[0] is GeneratorExit:
        frame.f_trace_lines = False


def count_lines(keyspace: Keyspace, args: Args) -> Counter[Line]:
    """Run a write on a draft. Return how often it has reached each line at which the signal may end it."""
    reached: Counter[Line] = Counter()

    def on_line(frame: FrameType, event: str, argument: object) -> Any:
        skip_if_closing(frame, event, argument)
        if event == "line":
            reached[frame.f_code, frame.f_lineno] += 1
        return on_line

    try_traced(keyspace, args, lambda frame, *_: meter_of(frame) and on_line)
    return reached


def end_at(keyspace: Keyspace, args: Args, line: Line, turn: int) -> bool:
    """End a write on a draft when it reaches a line for the `turn`th time. Return whether it got there."""
    code, number = line
    left = turn

    def on_line(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal left
        skip_if_closing(frame, event, argument)
        if event == "line" and frame.f_lineno == number:
            left -= 1
            if not left:
                raise Refused(CommandError("ERR ended"))
        return on_line

    # Tracing the lines of all other functions would take most of this test's time.
    try_traced(
        keyspace, args, lambda frame, *_: on_line if frame.f_code is code and meter_of(frame) else None
    )
    return not left


def contents(keyspace: Keyspace) -> list[bytes | None]:
    values = (keyspace.database(0).look_at(key) for key in (b"ka", b"kb"))
    return [None if value is None else payload.dump(readable(value)) for value in values]


def later_replies(keyspace: Keyspace, args: Args) -> list[object]:
    """Return the digest and the replies to reads, before and after the request has really run."""
    found: list[object] = []
    for _ in range(2):
        settle(keyspace)
        reads = (line.encode().split() for line in LATER)
        found += [digest_of_keyspace(keyspace), *(run(keyspace, each) for each in reads), run(keyspace, args)]
    return found


def check_each_line(request: Tried, elements: int) -> None:
    """End a request at the first and at the last turn of each line, and compare with an untouched keyspace.

    Building a keyspace for each line would take too long, so most lines share one. But some lines run only at
    the first use of a key, such as those that create its access record. These are the likeliest to leave
    something half done, and each of them gets a new keyspace.
    """
    args = request.args
    sample = prepared(request, elements)
    if sample is None:
        return
    expected_contents = contents(sample)
    count_lines(sample, args)  # fill the caches of the process, so that all further runs are alike

    def new_keyspace() -> Keyspace:
        keyspace = prepared(request, elements)
        assert keyspace is not None
        return keyspace

    expected_replies = later_replies(new_keyspace(), args)
    shared = new_keyspace()
    at_first_use = count_lines(shared, args)
    at_later_use = count_lines(shared, args)
    assert at_first_use
    for line, count in at_first_use.items():
        for turn in {1, count}:
            if at_later_use[line] == count and end_at(shared, args, line, turn):
                assert contents(shared) == expected_contents, (args, line, turn)
            else:
                keyspace = new_keyspace()
                assert end_at(keyspace, args, line, turn), (args, line, turn)
                assert later_replies(keyspace, args) == expected_replies, (args, line, turn)
    assert later_replies(shared, args) == expected_replies, args


@pytest.mark.extended
@pytest.mark.parametrize("elements", [0, pytest.param(LARGE, marks=pytest.mark.slow)])
@pytest.mark.parametrize("part", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, PARTS))])
def test_write_that_is_ended_at_any_line_changes_nothing(part: int, elements: int) -> None:
    for request in in_turn(tried_requests()[part::PARTS], part, parts_in_ci=4):
        check_each_line(request, elements)
