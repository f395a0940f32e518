"""Values: the interface that the generic key commands need from every type.

A string is plain `bytes`. Every other type is a class that implements `Structure`. So TYPE, SCAN TYPE, OBJECT
ENCODING and COPY work without knowing the class. `value_types` lists the types. In a slot, a small
structure may be packed (`packing`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, ClassVar, Final, Protocol, Self, TypeAlias, TypeVar

from ironkv.message_pack import pack_fast, unpack_trusted

T = TypeVar("T")

INT64_MAX: Final = 2**63 - 1
EMBEDDED_MAX: Final = 44
"""Maximum bytes of a string that Redis embeds in its object (OBJ_ENCODING_EMBSTR_SIZE_LIMIT)."""

_looks_like_int = re.compile(rb"(?:0|-?[1-9][0-9]{0,18})\Z").match


class Structure(Protocol):
    """A value that is not a string."""

    type_name: ClassVar[bytes]
    """Name in the reply of TYPE: `list`, `set`, `zset`, `hash`, `stream`."""

    def encoding(self) -> bytes:
        """Return the name in the reply of OBJECT ENCODING, such as `listpack` or `hashtable`."""

    def copy(self) -> Self:
        """Return an equal value that shares no mutable data with this one."""

    def fork(self) -> Self:
        """Return an equal value, at a cost that does not depend on the size.

        Changes to the fork never reach the original, which must not change while the fork is in use. Other
        threads may read the original.
        """

    def pieces(self, maximum: int) -> Iterator[list[Any]]:
        """Yield the contents for a snapshot, as lists of about `maximum` elements.

        An element is bytes, int, float, None, or a list of these. The value must not change until the last
        list is taken.
        """

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[Any]) -> Self:
        """Create the same value from its encoding and its concatenated pieces.

        Everything that a later command could observe is the same: order, encoding and counters.
        """

    def extend(self, items: list[Any]) -> None:
        """Add the next items of the pieces, which must be whole elements. The encoding stays the same.

        The result is that of `from_pieces` for all items. So a large value can be rebuilt in short steps.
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


def is_int64(text: bytes) -> bool:
    """Return whether the text is a canonical signed 64-bit integer, which Redis may store as a number."""
    return _looks_like_int(text) is not None and -INT64_MAX - 1 <= int(text) <= INT64_MAX


def unshared(items: list[T]) -> list[T]:
    """Return equal strings or numbers in new objects.

    Keys that shared their strings would escape `maxmemory`, and need all that memory after a restart.
    """
    new: list[T] = unpack_trusted(pack_fast(items))
    return new
