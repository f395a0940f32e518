"""A write that admission does not charge for memory cannot enlarge the keys that it names."""

from contextlib import suppress

import pytest

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.costs.model import cost_of_request
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.table import TABLE, WRITE, Args, Command, every
from ironkv.state.keyspace.slot_codec import encode_detached
from tests.profiles import scaled
from tests.rows import direct
from tests.rows.data import NOW_MS, SMALL, Data
from tests.rows.requests import shown
from tests.support.hostile_requests import hostile


@pytest.fixture(scope="module")
def data() -> Data:
    return Data(SMALL)


def size_of(data: Data, keys: set[bytes]) -> int:
    """Return the bytes of the images of keys, which have all of their state, including the deadlines."""
    size = 0
    for key in keys:
        if (value := data.stored(key)) is not None:
            deadline_ms = data.db.deadline(key)
            deadlines = None if deadline_ms is None else {key: deadline_ms}
            size += sum(map(len, encode_detached({key: value}, deadlines)))
    return size


def growth_by(row: Command, data: Data, args: Args) -> int:
    """Run a request on the original values, and return the bytes by which its keys have grown."""
    row.verify(args, data.keyspace)
    keys = {*keys_of(row, args)}
    if not keys:
        return 0
    data.restore(keys)
    before = size_of(data, keys)
    data.note_write(keys)
    data.keyspace.applying = True
    try:
        row.handler(data.db, args, NOW_MS)
    finally:
        data.keyspace.applying = False
    return size_of(data, keys) - before


def enlarging_request(row: Command, data: Data) -> str | None:
    """Return a generated request that enlarges its keys, or None."""
    for args in hostile(row, data, scaled(20, in_ci=5)):
        with suppress(CommandError, WouldBlock):
            if direct.has_arity(row, args) and growth_by(row, data, args) > 0:
                return shown(args)
    return None


@pytest.mark.extended
def test_a_write_that_is_not_charged_enlarges_no_key(data: Data) -> None:
    writes = [row for row in filter(direct.runs_alone, every()) if row.route is WRITE]
    free = [row for row in writes if not cost_of_request(row, [row.wire_name, b"key"]).memory]
    assert [*filter(None, (enlarging_request(row, data) for row in free))] == []


@pytest.mark.parametrize("name", ["EXPIRE", "GETEX", "HEXPIRE", "RENAME", "SMOVE", "XCLAIM", "XREADGROUP"])
def test_growth_is_found_in_writes_that_redis_never_refuses(data: Data, name: str) -> None:
    assert enlarging_request(TABLE[name.encode()], data) is not None
