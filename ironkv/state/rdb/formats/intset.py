"""Reads and writes intsets, Redis's compact encoding for a small set of integers.

An intset begins with the size of each integer (2, 4 or 8 bytes) and the number of integers, as two
little-endian 32-bit fields. The integers follow in ascending order.
"""

from collections.abc import Iterable
from operator import lt
from struct import Struct
from typing import Final

from ironkv.state.rdb.formats.corrupt import Corrupt

_HEAD: Final = Struct("<II")
_CODES: Final = {2: "h", 4: "i", 8: "q"}


def read(blob: bytes) -> list[bytes]:
    """Return the integers in decimal, at least one. Raises Corrupt."""
    if len(blob) < _HEAD.size:
        raise Corrupt("an intset is truncated")
    size, count = _HEAD.unpack_from(blob)
    if size not in _CODES or not count or len(blob) != _HEAD.size + size * count:
        raise Corrupt("the size of an intset does not match its header")
    numbers = Struct(f"<{count}{_CODES[size]}").unpack_from(blob, _HEAD.size)
    if not all(map(lt, numbers, numbers[1:])):
        raise Corrupt("an intset is not in ascending order")
    return [b"%d" % number for number in numbers]


def write(members: Iterable[bytes]) -> bytes:
    """Encode integers, which are given in decimal and in any order."""
    numbers = sorted(map(int, members))
    size = next(
        size for size in _CODES if -(1 << 8 * size - 1) <= numbers[0] and numbers[-1] < 1 << 8 * size - 1
    )
    return _HEAD.pack(size, len(numbers)) + Struct(f"<{len(numbers)}{_CODES[size]}").pack(*numbers)
