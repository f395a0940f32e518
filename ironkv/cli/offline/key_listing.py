"""Listing of keys for the tools: type, size and expiry time, and the commands that recreate a key."""

import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import compress
from math import isfinite
from typing import Any, Final, NamedTuple

from ironkv.cli.output import Report, quoted, shown
from ironkv.resp.doubles import format_float
from ironkv.state.commands.patterns import matcher
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.rdb import payload
from ironkv.state.slots import slot_of
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value, encoding, type_name

NAMES_MAX: Final = 100
"""Maximum number of keys that a message lists."""
REPORT_KEYS: Final = 100
"""Keys between two reports of the progress."""


class KeyName(NamedTuple):
    """A key that a message names."""

    database: int
    name: bytes

    def as_json(self) -> dict[str, object]:
        return {"db": self.database, "key": shown(self.name)}


def print_names(names: Sequence[KeyName]) -> None:
    """List keys on stderr, one on each line."""
    for database, name in names[:NAMES_MAX]:
        print(f"  db{database} {shown(name)}", file=sys.stderr)
    if len(names) > NAMES_MAX:
        rest = len(names) - NAMES_MAX
        print(f"  … and {rest:,} more, which export and import list with --json", file=sys.stderr)


@dataclass(frozen=True, slots=True)
class Key:
    """A key with its value. `deadline_ms` is the expiry time in Unix ms, or None without a TTL."""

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
        """Length of the value, in `unit`."""
        return type_of(self.value).length(self.value)

    @property
    def unit(self) -> str:
        """Unit of `elements`: "elements" for a collection, and "bytes" for a string."""
        return type_of(self.value).length_unit

    @property
    def field_deadlines(self) -> dict[bytes, int]:
        """Expiry times in Unix ms of the hash fields that have a TTL, by field name."""
        return type_of(self.value).field_deadlines(self.value)

    @property
    def bytes(self) -> int:
        """Bytes in the name and the value, without the overhead in memory. A number counts as 8 bytes."""
        return len(self.name) + (len(self.value) if type(self.value) is bytes else _weight(self.value))


def _weight(value: Any) -> int:
    return sum(_item_weight(item) for piece in value.pieces(4_096) for item in piece)


def _item_weight(item: Any) -> int:
    if isinstance(item, bytes):
        return len(item)
    return sum(map(_item_weight, item)) if isinstance(item, list | tuple) else 8


def keys(
    keyspace: Keyspace, database: int | None = None, pattern: bytes = b"*", report: Report | None = None
) -> Iterator[Key]:
    """Yield the keys that match a glob pattern and have not expired, by database and in the order of SCAN.

    On a shard, keys in slots that the shard does not own are left out. The progress counts all keys that are
    examined, because few of them may match.
    """
    matches = matcher(pattern)
    databases = [db for db in keyspace.used() if database in (None, db.index)]
    total = sum(db.key_count() for db in databases)
    examined = 0
    for db in databases:
        for slot in compress(range(len(db.values)), db.owned):
            for name in db.live(slot) if db.values[slot] else ():
                if report is not None and examined % REPORT_KEYS == 0:
                    report(f"reading keys: {examined:,} of {total:,}", examined / total)
                examined += 1
                if pattern == b"*" or matches(name):
                    yield Key(db.index, name, db.find(name), db.deadline(name))


def named(keyspace: Keyspace, name: bytes, database: int | None = None) -> Iterator[Key]:
    """Yield the key with exactly this name from each database that has it, or only from `database`."""
    for db in keyspace.used():
        if database in (None, db.index) and db.owned[slot_of(name)] and (value := db.find(name)) is not None:
            yield Key(db.index, name, value, db.deadline(name))


def plain(value: Value, as_text: Callable[[bytes], str] | None = None) -> Any:
    """Return the value as bytes, a list or a dict, for `output.as_json`, which quotes the bytes.

    `as_text` converts the names in a dict. The default suits JSON, which escapes control characters itself.
    """
    as_text = as_text or _text
    listed = type_of(value).listed(value)
    if not isinstance(listed, dict):
        return listed
    return {as_text(name): _number(item) if type(item) is float else item for name, item in listed.items()}


def _text(name: bytes) -> str:
    """Return a field name as text. Invalid UTF-8 is quoted, so that different names stay different."""
    try:
        return name.decode()
    except UnicodeDecodeError:
        return quoted(name)


def _number(score: float) -> float | str:
    """Return a score for JSON. An infinite score becomes text, because JSON has no infinity."""
    return score if isfinite(score) else format_float(score).decode()


def commands(key: Key) -> Iterator[list[bytes]]:
    """Yield the commands that recreate the key in a Redis server.

    Streams need Redis 7.0 or later, and hash fields with a TTL need Redis 7.4 or later.
    """
    rebuilding = type_of(key.value).export_commands(key.name, key.value)
    if rebuilding is None:
        yield [b"RESTORE", key.name, b"0", payload.dump(key.value), b"REPLACE"]
    else:
        yield from rebuilding
    if key.deadline_ms is not None:
        yield [b"PEXPIREAT", key.name, b"%d" % key.deadline_ms]
