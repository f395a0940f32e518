"""Value types: one entry for each type, with the facts that code for any type needs.

What a value does by itself is in its class (`values.Structure`): its encoding, copies, forks, and the pieces
from which snapshots, digests and estimates of memory are made. This table holds the rest. Only Redis's own
formats are elsewhere, in `state.rdb.values`, because that package builds on this one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final, NamedTuple

from ironkv.resp.doubles import format_float
from ironkv.state.tables.feature_level import LOWEST
from ironkv.state.types.field_expiry import ExpiringHash
from ironkv.state.types.hashes import Hash
from ironkv.state.types.lists import List
from ironkv.state.types.sets import Set
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Structure, Value, unshared
from ironkv.state.types.zsets import SortedSet


def _nothing(value: Value) -> Iterable[bytes]:
    return ()


class ValueType(NamedTuple):
    """Facts about one type of value."""

    structure: type[Structure] | None
    """Class of its values. A string has none: it is plain `bytes`."""
    category: str
    """ACL category of its commands. A blocked command waits for a value of the type of its category."""
    length_command: bytes
    """Command that returns its number of elements, or the bytes of a string."""
    add_command: bytes | None = None
    """Command that adds elements. Without one, only RESTORE can rebuild a structure."""
    arguments: Callable[[Value], Iterable[bytes]] = _nothing
    """Returns the arguments of `add_command` that rebuild a value, without deadlines of fields."""
    items_each: int = 1
    """Items of one element, in `arguments` and in the value's pieces."""
    words: Callable[[Value], Iterable[bytes]] = _nothing
    """Returns the strings that a collection holds, for estimates of cost."""
    level: int = LOWEST
    """Feature level that has added the type. A value moves only to a shard that has this level."""

    @property
    def name(self) -> bytes:
        """Name in the reply of TYPE."""
        return b"string" if self.structure is None else self.structure.type_name


def _fields_with_values(value: Hash) -> Iterable[bytes]:
    return chain.from_iterable(value.pairs().items())


def _scores_with_members(value: SortedSet) -> Iterable[bytes]:
    return (word for member, score in value.scored(0, len(value)) for word in (format_float(score), member))


STRING: Final = ValueType(None, "string", b"STRLEN")
VALUE_TYPES: Final = {
    each.name: each
    for each in (
        STRING,
        ValueType(List, "list", b"LLEN", b"RPUSH", arguments=iter, words=iter),
        ValueType(Set, "set", b"SCARD", b"SADD", arguments=Set.members, words=iter),
        ValueType(
            Hash,
            "hash",
            b"HLEN",
            b"HSET",
            arguments=_fields_with_values,
            items_each=2,
            words=lambda value: chain(value.fields(), value.values()),
        ),
        ValueType(
            SortedSet,
            "sortedset",
            b"ZCARD",
            b"ZADD",
            arguments=_scores_with_members,
            items_each=2,
            words=lambda value: value.members(0, len(value)),
        ),
        ValueType(Stream, "stream", b"XLEN"),
    )
}
"""All types, by name."""

EXPIRING: Final = b"hash with deadlines"
STRUCTURES: Final[dict[bytes, type[Structure]]] = {
    EXPIRING: ExpiringHash,
    **{name: each.structure for name, each in VALUE_TYPES.items() if each.structure is not None},
}
"""Class that rebuilds a value from its pieces, by `stored_name`."""


def type_of(value: Value) -> ValueType:
    return STRING if type(value) is bytes else VALUE_TYPES[value.type_name]


def stored_name(value: Value) -> bytes:
    """Return the name for the layout of a value's pieces: that of its type, or `EXPIRING`."""
    return EXPIRING if type(value) is ExpiringHash and value.has_deadlines() else value.type_name


def copied(value: Value) -> Value:
    """Return an equal value that can be stored at a second key. It shares no strings (see `unshared`)."""
    if type(value) is bytes:
        return bytes(memoryview(value))
    if type(value) is Stream:
        # Its pieces are new strings of its whole size. With all of them at once, COPY could end a node.
        pieces = value.pieces(100)
        stream = Stream.from_pieces(value.encoding(), next(pieces))
        for piece in pieces:
            stream.extend(piece)
        return stream
    # A copy of a large hash with deadlines would take nearly as much memory as the result.
    new = value if type(value) is ExpiringHash else value.copy()
    items = [item for piece in new.pieces(4096) for item in unshared(piece)]
    return STRUCTURES[stored_name(new)].from_pieces(new.encoding(), items)
