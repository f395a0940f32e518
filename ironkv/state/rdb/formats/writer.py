"""Writer for the basic parts of RDB: lengths and strings. `reader` describes the format."""

from struct import Struct
from typing import Final

from ironkv.state.integers import is_int64

_INTEGER_MAX: Final = 11
"""Maximum bytes of a string that may be written as an integer of up to 32 bits."""
_NINE: Final = ord("9")
"""Highest first byte of such a string."""
_INTEGER_FORMS: Final = ((b"\xc0", 1, 1 << 7), (b"\xc1", 2, 1 << 15), (b"\xc2", 4, 1 << 31))
"""First byte, number of further bytes, and the lowest positive number that does not fit."""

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


_SHORT: Final = 256
_SHORT_LENGTHS: Final = tuple(map(length, range(_SHORT)))
"""Encoded lengths of the usual strings."""


def string(text: bytes) -> bytes:
    """Encode a string, as an integer if that is shorter."""
    size = len(text)
    if 0 < size <= _INTEGER_MAX and text[0] <= _NINE and is_int64(text):
        number = int(text)
        for kind, width, bound in _INTEGER_FORMS:
            if -bound <= number < bound:
                return kind + number.to_bytes(width, "little", signed=True)
    return (_SHORT_LENGTHS[size] if size < _SHORT else length(size)) + text
