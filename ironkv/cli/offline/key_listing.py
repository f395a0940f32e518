"""Key listing for tools: keys with type, size and expiry time, and the commands that recreate them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import compress
from math import isfinite
from typing import Any

from ironkv.cli.output import quoted
from ironkv.resp.doubles import format_float
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.streams.stream_ids import id_text
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.rdb import payload
from ironkv.state.types.hashes import Hash
from ironkv.state.types.lists import List
from ironkv.state.types.sets import Set
from ironkv.state.types.stream_blocks import ID_MAX
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value, encoding, type_name
from ironkv.state.types.zsets import SortedSet

BATCH = 100
"""Maximum elements in one command of `commands`."""


@dataclass(frozen=True, slots=True)
class Key:
    """Key with its value. `deadline_ms` is the expiry time, or None if the key does not expire."""

    database: int
    name: bytes
    value: Value
    deadline_ms: int | None

    @property
    def type(self) -> str:
        return type_name(self.value).decode()

    @property
    def encoding(self) -> str:
        return encoding(self.value).decode()

    @property
    def elements(self) -> int:
        """Number of elements of a collection, or bytes of a string."""
        return len(self.value)

    @property
    def bytes(self) -> int:
        """Size of the name and the value, in bytes."""
        return len(self.name) + (len(self.value) if type(self.value) is bytes else _weight(self.value))


def _weight(value: Any) -> int:
    return sum(_item_weight(item) for piece in value.pieces(4_096) for item in piece)


def _item_weight(item: Any) -> int:
    if isinstance(item, bytes):
        return len(item)
    return sum(map(_item_weight, item)) if isinstance(item, list | tuple) else 8


def keys(keyspace: Keyspace, database: int | None = None, pattern: bytes = b"*") -> Iterator[Key]:
    """Yield the live keys, database by database, in the order of SCAN. A shard has those of its own slots."""
    matches = matcher(pattern)
    for db in keyspace.used():
        if database is not None and db.index != database:
            continue
        for slot in compress(range(len(db.values)), db.owned):
            for name in db.live(slot) if db.values[slot] else ():
                if pattern == b"*" or matches(name):
                    yield Key(db.index, name, db.find(name), db.deadline(name))


def plain(value: Value) -> Any:
    """Return the value for JSON: bytes, list or dict. `output.as_json` quotes the bytes."""
    if type(value) is bytes:
        return value
    if isinstance(value, Hash):
        return {_text(field): item for field, item in value.pairs().items()}
    if isinstance(value, SortedSet):
        return {_text(member): _number(score) for member, score in value.scored(0, len(value))}
    if isinstance(value, List):
        return list(value)
    if isinstance(value, Set):
        return value.members()
    return {id_text(id_).decode(): words for id_, words in value.entries.between(0, ID_MAX)}


def _text(name: bytes) -> str:
    """Return the name as text. A name that is not UTF-8 is quoted, so that no two names look the same."""
    try:
        return name.decode()
    except UnicodeDecodeError:
        return quoted(name)


def _number(score: float) -> float | str:
    """Return an infinite score as text, because JSON has no infinity."""
    return score if isfinite(score) else format_float(score).decode()


def commands(key: Key) -> Iterator[list[bytes]]:
    """Yield commands that recreate the key in any Redis.

    Streams need Redis 7.0, and deadlines of hash fields Redis 7.4.
    """
    name = key.name
    value = key.value
    kind = type_of(key.value)
    if type(value) is bytes:
        yield [b"SET", name, value]
    elif kind.add_command is not None:
        yield from _batches(kind.add_command, name, list(kind.arguments(value)), kind.items_each * BATCH)
        if isinstance(value, Hash):
            yield from field_deadlines(name, value)
    else:
        # No command can restore the state of a stream's consumers.
        yield [b"RESTORE", name, b"0", payload.dump(value), b"REPLACE"]
    if key.deadline_ms is not None:
        yield [b"PEXPIREAT", name, b"%d" % key.deadline_ms]


def field_deadlines(name: bytes, value: Hash) -> Iterator[list[bytes]]:
    """Yield commands that set the deadlines of a hash's fields."""
    by_deadline: dict[int, list[bytes]] = {}
    for field, deadline_ms in value.deadlines_by_field().items():
        by_deadline.setdefault(deadline_ms, []).append(field)
    for deadline_ms, fields in sorted(by_deadline.items()):
        for at in range(0, len(fields), BATCH):
            batch = fields[at : at + BATCH]
            yield [b"HPEXPIREAT", name, b"%d" % deadline_ms, b"FIELDS", b"%d" % len(batch), *batch]


def _batches(command: bytes, name: bytes, parts: list[bytes], maximum: int) -> Iterator[list[bytes]]:
    for at in range(0, len(parts), maximum):
        yield [command, name, *parts[at : at + maximum]]
