"""A write on a draft may be ended at any line, and then has changed nothing in the keyspace below."""

from __future__ import annotations

import contextlib
import sys
from collections import Counter
from types import FrameType, SimpleNamespace
from typing import Any

import pytest

from ironkv.errors import CommandError
from ironkv.resp.replies import encode
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.costs.write_meter import Refused, WriteMeter, meter_of
from ironkv.state.commands.table import WRITE, Args, find
from ironkv.state.keyspace.accesses import AccessFrequencies
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.rdb import payload
from ironkv.state.search.indexer import indexer_of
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
}
LARGE = 300
"""Elements from which a draft shares the parts of a value with the keyspace, instead of copying them."""
LATER = ("FT.SEARCH all @f:{1|2|x}", "DUMP ka", "DUMP kb", "PEXPIRETIME ka", "FT._LIST")

Step = tuple[object, int, int]
"""A line: its code, its number, and how often it has been reached."""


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
    db.accesses = AccessFrequencies(0)  # the draft of a script shares these records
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


def try_until(keyspace: Keyspace, args: Args, last: Step | None) -> Counter[tuple[object, int]]:
    """Run a write on a draft, and end it at a step as the signal would. Return the count of each line."""
    reached: Counter[tuple[object, int]] = Counter()

    def on_line(frame: FrameType, event: str, argument: object) -> Any:
        if event == "line":
            line = frame.f_code, frame.f_lineno
            reached[line] += 1
            if (*line, reached[line]) == last:
                raise Refused(CommandError("ERR ended"))
        return on_line

    before = sys.gettrace()
    with contextlib.closing(Draft(keyspace, NOW_MS, 1)) as draft, draft.writing():
        sys.settrace(lambda frame, *_: meter_of(frame) and on_line)
        try:
            with contextlib.suppress(CommandError, Refused):
                WriteMeter(Limits(), ROOM).run(find(args), draft.database(0), [*args], NOW_MS)
        finally:
            sys.settrace(before)
    return reached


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


@pytest.mark.parametrize("elements", [0, pytest.param(LARGE, marks=pytest.mark.slow)])
@pytest.mark.parametrize("part", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, PARTS))])
def test_write_that_is_ended_at_any_line_changes_nothing(part: int, elements: int) -> None:
    for request in in_turn(tried_requests()[part::PARTS], part, parts_in_ci=4):
        keyspace = prepared(request, elements)
        untouched = prepared(request, elements)
        if keyspace is None or untouched is None:
            continue
        expected = contents(untouched)
        lines = try_until(keyspace, request.args, None)
        assert lines
        for line, count in lines.items():
            for time in {1, count}:  # the first and the last turn of a loop
                try_until(keyspace, request.args, (*line, time))
                assert contents(keyspace) == expected, (request.args, line, time)
        assert later_replies(keyspace, request.args) == later_replies(untouched, request.args), request.args
