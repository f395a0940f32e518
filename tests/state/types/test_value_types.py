"""Every type of the table works with all code that handles values of any type."""

from __future__ import annotations

import pytest

from ironkv.cli.offline import key_listing
from ironkv.resp.replies import OK
from ironkv.state.commands.table import find
from ironkv.state.keyspace import slot_codec
from ironkv.state.machine.shards import pieces
from ironkv.state.types.value_types import VALUE_TYPES, copied, type_of
from tests.state.commands.local import Local

SAMPLES = {
    b"string": "SET key abc",
    b"list": "RPUSH key a b c",
    b"set": "SADD key a b c",
    b"hash": "HSET key a 1 b 2 c 3",
    b"zset": "ZADD key 1 a 2 b 3.5 c",
    b"stream": "XADD key 1-1 a b",
}
"""A command that creates a value, by type. A new type needs one."""

pytestmark = pytest.mark.parametrize("name", VALUE_TYPES)


@pytest.fixture
def local(name: bytes) -> Local:
    local = Local(1_000)
    local.do(SAMPLES[name])
    return local


def digest(local: Local) -> bytes:
    return slot_codec.digest_of_keyspace(local.keyspace)


def test_the_entry_agrees_with_the_commands(local: Local, name: bytes) -> None:
    value = local.db.find(b"key")
    entry = VALUE_TYPES[name]
    assert type_of(value) is entry
    assert local.ask([b"TYPE", b"key"]) == b"+%b\r\n" % name
    assert local.reply([b"SCAN", b"0", b"TYPE", name, b"COUNT", b"100000"]) == [b"0", [b"key"]]
    assert local.reply([entry.length_command, b"key"]) == len(value)
    assert entry.category in find(SAMPLES[name].encode().split()).acl_categories
    assert type(local.do("OBJECT ENCODING key")) is bytes
    assert type(local.do("MEMORY USAGE key")) is int
    if entry.add_command is not None:
        assert len(list(entry.arguments(value))) == entry.items_each * len(value)
        assert {b"a", b"b", b"c"} <= set(entry.words(value))


def test_a_copy_is_equal(local: Local) -> None:
    before = digest(local)
    assert local.do("COPY key other") == 1
    assert local.do("RENAME other key") == OK
    assert digest(local) == before


def test_a_copy_of_a_fork_is_equal(local: Local) -> None:
    value = local.db.find(b"key")
    before = digest(local)
    local.db.restore(b"key", copied(value if isinstance(value, bytes | None) else value.fork()), None)
    assert digest(local) == before


def test_a_snapshot_keeps_the_value(local: Local) -> None:
    assert slot_codec.digest_of_keyspace(slot_codec.reread(local.keyspace)) == digest(local)


def test_a_move_in_pieces_keeps_the_value(local: Local, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "PIECE_BYTES", 1)
    before = digest(local)
    cut = [*pieces.cut(b"key", local.db.find(b"key"), None)]
    assert local.do("DEL key") == 1
    for piece in cut:
        pieces.store(local.db, piece)
    assert digest(local) == before


def test_rdb_keeps_the_value(local: Local) -> None:
    before = digest(local)
    dumped = local.do("DUMP key")
    assert type(dumped) is bytes
    assert local.reply([b"RESTORE", b"key", b"0", dumped, b"REPLACE"]) == OK
    assert digest(local) == before


def test_an_export_as_commands_keeps_the_value(local: Local) -> None:
    other = Local(1_000)
    (key,) = key_listing.keys(local.keyspace)
    for args in key_listing.commands(key):
        other.reply(args)
    assert digest(other) == digest(local)
    assert key_listing.plain(key.value)
