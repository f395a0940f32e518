"""Logs and directories for the offline tools: a write that crashes, damage, and the values in a dump."""

from pathlib import Path
from typing import Any

import lmdb
import msgpack

from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.codec import checksum_of
from tests.cli.conftest import STAMP_MS, Builder

POISON = msgpack.packb((1, STAMP_MS, [[b"BROKEN", b"by", b"a bug"]]))
"""Batch with a command that does not exist, at a feature level that this version supports."""


def values_of(keyspace: Keyspace) -> dict[bytes, Any]:
    return {key.name: key_listing.plain(key.value) for key in key_listing.keys(keyspace)}


def append(builder: Builder, data: bytes) -> Entry:
    builder.index += 1
    entry = Entry(builder.index, 1, EntryKind.BATCH, data)
    builder.journal.write(Persist(WriteId(1, 1, entry.index), 1, "n1", entry.index - 1, (entry,)))
    return entry


def arguments(path: Path, entry: Entry) -> list[str]:
    return [
        str(path), "--index", str(entry.index), "--term", str(entry.term), "--checksum", checksum_of(entry)
    ]  # fmt: skip


def held(path: Path) -> dict[bytes, object]:
    with OfflineNode(path) as node:
        return {key.name: key.value for key in key_listing.keys(node.state(node.last).keyspace)}


def split(*commands: str) -> list[Any]:
    return [command.encode().split() for command in commands]


def transaction(*commands: str) -> list[Any]:
    return [b"EXEC", 0, [0, *split(*commands)]]


def script(*commands: str) -> list[Any]:
    return [EFFECTS, [0, *split(*commands)]]


def damage(path: Path, table: bytes, place: int, flip: int) -> None:
    """Flip a bit of the record at position `place` of a table."""
    with lmdb.open(str(path), map_size=64 << 20, max_dbs=2) as env:
        db = env.open_db(table)
        with env.begin(write=True, db=db) as txn:
            key, value = list(txn.cursor())[place]
            spoiled = bytearray(value)
            spoiled[flip] ^= 1
            txn.put(key, bytes(spoiled))
