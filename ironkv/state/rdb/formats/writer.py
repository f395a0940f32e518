"""Writer for the basic parts of RDB: lengths and strings. `reader` describes the format."""

from __future__ import annotations

from struct import Struct
from typing import Final

from ironkv.state.integers import is_int64

_INTEGER_MAX: Final = 11
"""Maximum bytes of a string that may be written as an integer of up to 32 bits."""

INT64: Final = Struct("<q")
DOUBLE: Final = Struct("<d")


def typed(kind: int, *parts: bytes) -> bytes:
    """Return a whole value: its type number, then the encoded parts."""
    return b"".join((bytes((kind,)), *parts))


def length(number: int) -> bytes:
    """Encode a number of up to 64 bits as a length."""
    if number < 1 << 6:
        return bytes((number,))
    if number < 1 << 14:
        return (number | 0x4000).to_bytes(2, "big")
    if number < 1 << 32:
        return b"\x80" + number.to_bytes(4, "big")
    return b"\x81" + number.to_bytes(8, "big")


def string(text: bytes) -> bytes:
    """Encode a string, as an integer if that is shorter."""
    if len(text) <= _INTEGER_MAX and is_int64(text):
        number = int(text)
        for kind, size in ((b"\xc0", 1), (b"\xc1", 2), (b"\xc2", 4)):
            if -(1 << 8 * size - 1) <= number < 1 << 8 * size - 1:
                return kind + number.to_bytes(size, "little", signed=True)
    return length(len(text)) + text
