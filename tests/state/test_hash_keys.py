"""No table of the state has a number as its key, because a client could choose numbers that collide."""

import gc
from collections.abc import Iterator
from types import FunctionType, ModuleType

import pytest

from ironkv.state import expiry
from ironkv.state.keyspace import slot_codec
from ironkv.state.rdb import payload
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.sessions import Ticket
from tests.rows.data import NOW_MS, SMALL, writes
from tests.state.commands.local import Local


def has_public_hash(key: object) -> bool:
    """Return whether a key has the same hash in every process."""
    if isinstance(key, tuple):
        return all(map(has_public_hash, key))
    return isinstance(key, int | float)


def exposed_tables(root: object) -> Iterator[str]:
    """Describe each dict and set below an object in which a client might choose collisions."""
    seen = {id(root)}
    waiting = [(root, "")]
    while waiting:
        each, owner = waiting.pop()
        if isinstance(each, dict | set) and any(map(has_public_hash, each)):
            yield f"a {type(each).__name__} of {owner} has keys such as {next(iter(each))}"
        if type(each).__module__.startswith("ironkv"):
            owner = type(each).__name__
        for inner in gc.get_referents(each):
            if id(inner) not in seen and not isinstance(inner, type | FunctionType | ModuleType):
                seen.add(id(inner))
                waiting.append((inner, owner))


def test_no_table_of_the_state_has_numbers_as_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expiry, "CROWD", 2)
    local = Local(NOW_MS)
    for args in writes(SMALL, 3):
        local.reply(args)
    for key in ("list", "set", "hash", "stream"):
        assert local.do(f"PEXPIREAT {key} {2 * NOW_MS}") == 1
    with local.keyspace.tables.changing(Tables.sessions) as sessions:
        sessions.open(b"session", 100)
        sessions.keep(Ticket(b"session", 7, 1), b"default", 0, [b"+OK\r\n"], NOW_MS)
    restored = payload.load(local.do("DUMP stream"))

    assert not [*exposed_tables([local.keyspace, slot_codec.reread(local.keyspace), restored])]
