"""No writing command of the table changes a key without a record, by whichever path it is applied."""

import inspect
import itertools
import sys
from collections.abc import Iterator
from contextlib import closing
from types import FrameType, SimpleNamespace
from typing import Any

import pytest

from ironkv.errors import CommandError, LimitExceeded
from ironkv.modules.feeds.state.change_feeds import ChangeFeed, ChangeFeeds, FeedRule
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.costs.write_meter import InsufficientMemory, WriteMeter
from ironkv.state.commands.table import WRITE, Args, Command, every
from ironkv.state.keyspace.draft import Draft
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import slot_of
from ironkv.state.types.stream_blocks import id_text
from tests.modules.feeds.copies import apply_record, copy_of_keys, differences, records_after
from tests.profiles import scaled
from tests.rows.data import NOW_MS, SMALL, Data
from tests.rows.direct import has_arity, naming, runs_alone
from tests.rows.requests import Requests

ROWS = [row for row in every() if row.route is WRITE and runs_alone(row) and row.wire_name != b"CHANGEFEED"]
WORDS_MAX = 30
CALLS_MAX = 10_000
"""Calls of functions after which a request counts as too long for this test."""
DATABASES = (0, 1)

BY_HAND = {
    "BITOP": ["BITOP AND new string", "BITOP AND string none"],
    "FLUSHALL": ["FLUSHALL"],
    "FLUSHDB": ["FLUSHDB"],
    "MOVE": ["MOVE string 1"],
    "PFMERGE": ["PFMERGE new"],
}
"""Further requests, for rows whose generated ones rarely change a key."""
NEVER_RECORDED = {"PFDEBUG", "SWAPDB", "XACK", "XAUTOCLAIM", "XCLAIM", "XREADGROUP"}
"""SWAPDB is refused. The others need not change anything but a consumer group, or an encoding."""


class Recorded:
    """The values of `tests.rows`, in a state machine with a rule for all keys of two databases."""

    def __init__(self) -> None:
        self.data = Data(SMALL)
        self._machine = StateMachine()
        self._machine.keyspace = self.data.keyspace
        rules = [FeedRule(index, b"feed", (b"",), 100, 1_000, ()) for index in DATABASES]
        self._feeds = [ChangeFeed(rule, 0) for rule in rules]
        self.data.keyspace.tables.change_feeds = ChangeFeeds(self._feeds)

    def check(self, args: Args, form: str) -> int:
        """Apply a write, and require that its records turn a copy of its keys into the store. Count them."""
        data = self.data
        keyspace = data.keyspace
        keys = [word for word in dict.fromkeys(args[1:]) if len(word) < 100]
        data.restore(keys)
        expired = self._set_deadlines(keys, form)
        copies = [copy_of_keys(keyspace.database(index), keys) for index in DATABASES]
        last_ids = [id_text(feed.last_id) for feed in self._feeds]
        self._machine.run(self._machine.applied + 1, NOW_MS, _items(args, form))
        count = 0
        for index, copy, last_id in zip(DATABASES, copies, last_ids, strict=True):
            database = keyspace.database(index)
            records = records_after(database, b"feed", last_id)
            count += len(records)
            for record in records:
                if not apply_record(copy, record):
                    copy.pop(record.key, None)
                    copy |= copy_of_keys(database, [record.key])
            assert not differences(copy, database, keys)
            if index == 0:
                gone = [key for key in expired if (database.deadlines[slot_of(key)] or {}).get(key) != NOW_MS]
                assert sorted(each.key for each in records if each.events == [b"expired"]) == sorted(gone)
        data.note_write(args[1:] if keys and args[0][:5] != b"FLUSH" else ())
        return count

    def _set_deadlines(self, keys: list[bytes], form: str) -> list[bytes]:
        """Give the keys a deadline if the form asks for one. Return those that have expired thereby."""
        database = self.data.db
        present = [key for key in keys if self.data.stored(key) is not None]
        if form in ("expiring", "expired"):
            self.data.keyspace.stamp_ms = NOW_MS - 1
            for key in present:
                database.set_deadline(key, NOW_MS if form == "expired" else NOW_MS + 5_000)
            self.data.keyspace.advance(NOW_MS)
        return present if form == "expired" else []


FORMS = ("alone", "in bulk", "expiring", "expired", "in a transaction")


def _items(args: Args, form: str) -> list[Any]:
    if form == "in bulk":
        return [args] * 4
    if form == "in a transaction":
        return [[b"EXEC", 0, [args, args]]]
    return [args]


def _requests(row: Command, data: Data) -> Iterator[Args]:
    source = Requests(row, data, 0)
    yield from (line.encode().split() for line in BY_HAND.get(row.name, ()))
    if row.name == "DELIFEQ":
        data.restore([b"string"])
        yield [b"DELIFEQ", b"string", data.stored(b"string")]
    generated = (source.well_formed() for _ in range(scaled(60, in_ci=30)))
    for args in (*source.ordinary(), *generated):
        if has_arity(row, args) and len(args) <= WORDS_MAX:
            try:
                row.verify(args, data.keyspace)
            except CommandError:
                continue
            data.restore(args)
            if _is_short(row, data, args):
                yield args


class TooLong(BaseException):
    """Ends a request that `_is_short` tries."""


def _is_short(row: Command, data: Data, args: Args) -> bool:
    """Try a request on a draft, as a leader does before it logs one. Calls count, not time."""
    calls = itertools.count()

    def on_event(frame: FrameType, event: str, argument: object) -> None:
        # Python ignores an exception in a generator that it is just closing.
        is_generator = frame.f_code.co_flags & inspect.CO_GENERATOR
        if event in ("call", "c_call") and next(calls) > CALLS_MAX and not is_generator:
            raise TooLong

    room: Any = SimpleNamespace(
        limits_data=False,
        fits=lambda cost, _=0: cost.memory + cost.scratch < 1 << 20,
        process_bytes=lambda: 0,
    )
    with closing(Draft(data.keyspace, NOW_MS, 1)) as draft, draft.writing():
        sys.setprofile(on_event)
        try:
            WriteMeter(Limits(), room).run(row, draft.database(0), [*args], NOW_MS)
        except TooLong, LimitExceeded, InsufficientMemory:
            return False
        except CommandError:
            pass
        finally:
            sys.setprofile(None)
    return True


@pytest.fixture(scope="module")
def recorded() -> Recorded:
    return Recorded()


@pytest.mark.sweep
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_trap_3_a_copy_from_the_records_equals_the_store(recorded: Recorded, row: Command) -> None:
    count = 0
    for number, args in enumerate(_requests(row, recorded.data)):
        forms = ["alone"] if args[0].startswith(b"FLUSH") else ["alone", FORMS[1 + number % 4]]
        for form in forms:
            with naming([form.encode(), *args]):
                records = recorded.check(args, form)
            count += records if form != "expired" else 0
        if count and not row.keys[0] and not row.find_keys:
            break  # restoring all values after a flush takes long
    assert count or row.name in NEVER_RECORDED, "no request has changed a key: add one to BY_HAND"
