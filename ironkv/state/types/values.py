"""The interface of values: what a key can hold.

A string is plain `bytes`, which saves a wrapper object for each key. A value of any other type is an object
that implements the protocol `Structure`. To save memory, the database may hold a small structure in packed
form while it is not in use (`packing`).

A structure only manages its own contents. Everything else about a type, such as its format in RDB files, is
in the type's `ValueType` (see `value_types`).

For snapshots, digests and moves between shards, a structure is serialized as a flat sequence of *items*, each
of which is bytes, an int, a float or None. Each *element* of the structure gives a fixed number of items. For
example, the hash {a: 1, b: 2} has two elements and the four items a, 1, b, 2. The sequence is produced in
*pieces*, which are lists of consecutive items.
"""

from collections.abc import Iterator
from typing import Any, ClassVar, Final, Protocol, Self

from ironkv.message_pack import pack_fast, unpack_trusted
from ironkv.state.integers import is_int64

EMBEDDED_MAX: Final = 44
"""Maximum bytes of a string that Redis embeds in its object (OBJ_ENCODING_EMBSTR_SIZE_LIMIT)."""


class Structure(Protocol):
    """The protocol for every value that is not a string, such as a list or a hash."""

    type_name: ClassVar[bytes]
    """Name in the reply of TYPE: `list`, `set`, `zset`, `hash`, `stream`."""

    def __len__(self) -> int:
        """Return the number of elements, such as the fields of a hash.

        Other code uses this number to estimate the cost of commands, and to decide whether to save or move
        the value in several steps. So a type that consists of one long text should return the number of
        chunks in which it is serialized, not its bytes.
        """

    def encoding(self) -> bytes:
        """Return the name in the reply of OBJECT ENCODING, such as `listpack` or `hashtable`."""

    def size_bytes(self) -> int:
        """Return the approximate memory of the value in bytes, which counts against `maxmemory`.

        This is called after writes, so it must not iterate over the elements. Replacing an element with
        another of the same length must not increase the result (`keyspace.size_count`).
        """

    def copy(self) -> Self:
        """Return an equal value that shares no mutable data with this one."""

    def fork(self) -> Self:
        """Return a copy-on-write copy, in a time that does not depend on the size of the value.

        The leader runs scripts and costly writes on such copies before it logs them. Changes to the copy
        never affect the original. The original must not change while the copy is in use, but other threads
        may read it. An immutable value returns itself.
        """

    def pieces(self, maximum: int) -> Iterator[list[Any]]:
        """Serialize the value: yield its strings and numbers in flat lists of about `maximum` elements.

        For example, the hash {a: 1, b: 2} yields [a, 1, b, 2]. Replicas compare digests of these lists, so
        equal values must yield equal lists, however they are laid out in memory. The value must not change
        until the iteration is finished.
        """

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[Any]) -> Self:
        """Rebuild a value from its encoding and from the concatenated lists that `pieces` has yielded.

        The result must equal the original in everything that a later command can observe: order, encoding and
        counters. For a large value, `items` may hold only the first elements, and the rest is then added with
        `ValueType.extended`.
        """


type Value = Any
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


def unshared[T](items: list[T]) -> list[T]:
    """Return a deep copy of a list of strings or numbers, so that COPY really allocates new memory.

    If the copy shared its string objects with the original, it would take almost no memory, so COPY would
    succeed even on a nearly full node. But after a restart each key has its own strings, and the data might
    no longer fit.
    """
    new: list[T] = unpack_trusted(pack_fast(items))
    return new
