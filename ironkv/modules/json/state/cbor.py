"""Reads JSON documents in CBOR (RFC 8949), the format in which Redis 8.8 and later store them in RDB.

Redis uses only a small subset of CBOR: JSON values with definite lengths, and the little-endian typed arrays
of RFC 8746 for arrays of numbers. This reader accepts that subset, and rejects everything else. A general
CBOR library would also decode other tags. A client could trigger those decoders on every replica with
RESTORE, and replicas with different versions of the library could get different results.
"""

import math
import struct
from collections.abc import Callable
from typing import Final

from ironkv.modules.json.state.text import DEPTH_MAX, INTEGER_MIN, Decoded
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource

_UNSIGNED, _NEGATIVE, _BYTES, _TEXT, _ARRAY, _MAP, _TAG, _SIMPLE = range(8)
"""Major types, which are the three high bits of an item's first byte."""
_ARGUMENT_BYTES: Final = {24: 1, 25: 2, 26: 4, 27: 8}
"""Bytes of the number that follows, by the five low bits. A smaller value is that number itself."""
_CONSTANTS: Final = {0xF4: False, 0xF5: True, 0xF6: None}
_FLOATS: Final = {0xF9: ">e", 0xFA: ">f", 0xFB: ">d"}
_TYPED_ARRAYS: Final = {
    64: "B", 69: "H", 70: "I", 71: "Q", 72: "b", 77: "h", 78: "i", 79: "q", 84: "e", 85: "f", 86: "d",
}  # fmt: skip
"""Format of an element for `struct`, by tag."""
_FLOAT16: Final = 84
_FLOAT32: Final = 85
_BFLOAT16: Final = 0x10000
"""Redis's own tag for an array of the upper halves of 32-bit floats."""
_FORMS: Final = [f"%.{digits}g" for digits in range(10)]
"""Format of a float, by its number of digits."""


def read_document(data: bytes) -> Decoded:
    """Return the value that some CBOR data holds. Raises Corrupt."""
    source = ByteSource(data)
    value = _read_item(source, 0)
    if not source.is_at_end():
        raise Corrupt("a JSON document is followed by further bytes")
    return value


def _read_item(source: ByteSource, enclosing: int) -> Decoded:
    first = source.byte()
    if first in _CONSTANTS:
        return _CONSTANTS[first]
    if first in _FLOATS:
        (number,) = struct.unpack(_FLOATS[first], source.take(struct.calcsize(_FLOATS[first])))
        return number if math.isfinite(number) else None
    major = first >> 5
    argument = _read_argument(source, first)
    if major == _UNSIGNED:
        return argument
    if major == _NEGATIVE and -1 - argument >= INTEGER_MIN:
        return -1 - argument
    if major == _TEXT:
        try:
            return source.take(argument).decode()
        except UnicodeDecodeError:
            raise Corrupt("a string of a JSON document is not valid UTF-8") from None
    if major not in (_ARRAY, _MAP, _TAG):
        raise Corrupt(f"a JSON document has a CBOR item that begins with {first:#x}")
    if enclosing >= DEPTH_MAX:
        raise Corrupt(f"a JSON document has more than {DEPTH_MAX} levels")
    if major == _TAG:
        return _read_typed_array(source, argument)
    if major == _ARRAY:
        return [_read_item(source, enclosing + 1) for _ in range(argument)]
    members = {}
    for _ in range(argument):
        name = _read_item(source, enclosing + 1)
        if type(name) is not str:
            raise Corrupt("a name in a JSON document is not a string")
        members[name] = _read_item(source, enclosing + 1)
    return members


def _read_argument(source: ByteSource, first: int) -> int:
    low_bits = first & 0x1F
    if low_bits in _ARGUMENT_BYTES:
        return int.from_bytes(source.take(_ARGUMENT_BYTES[low_bits]))
    if low_bits > max(_ARGUMENT_BYTES):
        raise Corrupt("a JSON document has a CBOR item without a definite length")
    return low_bits


def _read_typed_array(source: ByteSource, tag: int) -> list[Decoded]:
    first = source.byte()
    if first >> 5 != _BYTES or (tag not in _TYPED_ARRAYS and tag != _BFLOAT16):
        raise Corrupt(f"a JSON document has the CBOR tag {tag}, which is not that of a typed array")
    data = source.take(_read_argument(source, first))
    code = _TYPED_ARRAYS.get(tag, "H")
    count, rest = divmod(len(data), struct.calcsize(f"<{code}"))
    if rest:
        raise Corrupt("a typed array of a JSON document ends within an element")
    numbers = struct.unpack(f"<{count}{code}", data)
    if tag == _BFLOAT16:
        numbers = struct.unpack(f"<{count}f", struct.pack(f"<{count}I", *[bits << 16 for bits in numbers]))
    if tag in _NARROW_FLOATS:
        return [_shortest(number, tag) for number in numbers]
    return [number if math.isfinite(number) else None for number in numbers]


def _shortest(number: float, tag: int) -> float | None:
    """Return the shortest decimal number that rounds to the same 16-bit or 32-bit float as `number`.

    This is what Redis's JSON.GET shows. Without it, a stored 0.3 would become 0.30000001192092896. `tag` is
    the CBOR tag of the float type. Infinity and NaN give None.

    The function tries more and more digits. To keep RESTORE fast, it starts at the number of digits that the
    type always preserves, such as 6 for a 32-bit float. A shorter result is still found, because it only
    gains trailing zeros: 0.300000 is the same number as 0.3.
    """
    if not math.isfinite(number):
        return None
    narrow, digits, smallest_normal = _NARROW_FLOATS[tag]
    if number.is_integer() and tag != _FLOAT32:
        return number
    bits = narrow(number)
    for form in _FORMS[digits if abs(number) >= smallest_normal else 1 :]:
        candidate = float(form % number)
        try:
            if narrow(candidate) == bits:
                return candidate
        except OverflowError:
            pass
    return number


def _as_bfloat16(number: float) -> int:
    bits = int.from_bytes(_as_float32(number))
    return (bits + 0x7FFF + (bits >> 16 & 1)) >> 16  # to the nearest, and to even on a tie


_as_float32: Final = struct.Struct(">f").pack
_NARROW_FLOATS: Final[dict[int, tuple[Callable[[float], object], int, float]]] = {
    _FLOAT16: (struct.Struct(">e").pack, 3, 2.0**-14),
    _FLOAT32: (_as_float32, 6, 2.0**-126),
    _BFLOAT16: (_as_bfloat16, 2, 2.0**-126),
}
"""By tag: a function that rounds to the type, the digits that it preserves, and from which number on."""
