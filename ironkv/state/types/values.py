"""Values: what a key holds.

A string is plain `bytes`, which saves an object for each key. Every other type is a class that implements
`Structure`. While a small structure is not in use, its slot may hold it in packed form (`packing`).

A structure knows its own contents. What other modules must know about its type, such as the format in RDB
files, is in the type's entry of `value_types`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar, Final, Protocol, Self, TypeAlias, TypeVar

from ironkv.message_pack import pack_fast, unpack_trusted
from ironkv.state.integers import is_int64

T = TypeVar("T")

EMBEDDED_MAX: Final = 44
"""Maximum bytes of a string that Redis embeds in its object (OBJ_ENCODING_EMBSTR_SIZE_LIMIT)."""


class Structure(Protocol):
    """A value that is not a string.

    Snapshots, digests and moves between shards see a structure as a flat sequence of *items*, each of which
    is bytes, an int, a float or None. An *element* consists of a fixed number of items. For example, the hash
    {a: 1, b: 2} has two elements and the four items a, 1, b, 2. A *piece* is a list of consecutive items.
    """

    type_name: ClassVar[bytes]
    """Name in the reply of TYPE: `list`, `set`, `zset`, `hash`, `stream`."""

    def __len__(self) -> int:
        """Return the number of elements.

        Size hints charge some work for each element, and a value with many is stored and moved in several
        steps. So a type that is one long text counts the chunks in its pieces here, and not its bytes.
        """

    def encoding(self) -> bytes:
        """Return the name in the reply of OBJECT ENCODING, such as `listpack` or `hashtable`."""

    def size_bytes(self) -> int:
        """Return the bytes that count against `maxmemory`: about the memory that the value takes.

        This is called for writes, so the time must not grow with the number of elements. The result must not
        grow when an element is replaced by another of the same length (`keyspace.size_count`).
        """

    def copy(self) -> Self:
        """Return an equal value that shares no mutable data with this one."""

    def fork(self) -> Self:
        """Return an equal value that a script may change on a draft. The cost must not depend on the size.

        Changes to the fork never reach the original. The original must not change while the fork is in use,
        but other threads may read it. An immutable value returns itself.
        """

    def pieces(self, maximum: int) -> Iterator[list[Any]]:
        """Yield all items, in lists of about `maximum` whole elements.

        Replicas compare digests of the pieces. So equal values must yield equal pieces, however they are laid
        out in memory. The value must not change until the last piece has been taken.
        """

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[Any]) -> Self:
        """Create a value from its encoding and its items.

        The result must equal the original in everything that a later command can observe: order, encoding
        and counters. `items` may be only the first elements of a large value (see `ValueType.extended`).
        """


Value: TypeAlias = Any
"""Bytes for a string, else a Structure; in a slot also a `PackedValue`. Never None.

The alias is `Any`, so that a check of `type(value) is bytes` narrows it.
"""


def type_name(value: Value) -> bytes:
    """Return the name of the value's type in Redis."""
    return b"string" if type(value) is bytes else value.type_name


def encoding(value: Value) -> bytes:
    """Return the encoding that Redis would use for the value: `int`, `embstr` or `raw` for a string."""
    if type(value) is not bytes:
        name: bytes = value.encoding()
        return name
    if is_int64(value):
        return b"int"
    return b"embstr" if len(value) <= EMBEDDED_MAX else b"raw"


def unshared(items: list[T]) -> list[T]:
    """Return a list of equal strings or numbers that are new objects.

    If two keys shared their strings, the second key would take almost no memory, and the check of the
    machine's free memory would not notice it. After a restart each key has strings of its own, and the data
    might no longer fit.
    """
    new: list[T] = unpack_trusted(pack_fast(items))
    return new
