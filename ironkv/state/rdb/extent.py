"""Estimates how much data a RESTORE payload contains, without decoding the payload.

The leader must know the cost of a RESTORE before it logs the command, because every replica then has to
execute it. The payload's size does not show that cost: a compressed string may expand to 88 times its size,
and the result may hold an element in every second byte. So this module computes upper bounds for the
decompressed bytes and the number of elements, which it calls the payload's *extent*.
"""

import re
from typing import Final, NamedTuple

from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.numbers import MODULE_2
from ironkv.state.rdb.formats.reader import LZF_RATIO, ByteSource
from ironkv.state.rdb.values import find_decoder
from ironkv.state.types.definitions.value_type import elements_by_size

_LENGTH: Final = rb"(?:[\x00-\x3f]|[\x40-\x7f].|\x80.{4}|\x81.{8})"
_compressed_strings: Final = re.compile(
    rb"\xc3(?=(%b%b)[\x00-\x1f])" % (_LENGTH, _LENGTH), re.DOTALL
).finditer
"""Finds the headers of all compressed strings, and some other bytes that look like one."""


class Extent(NamedTuple):
    """Upper bounds for a value."""

    size: int
    """Bytes of its strings."""
    elements: int
    compressed: int
    """Bytes of its compressed data."""


def is_uncompressed_string(payload: bytes) -> bool:
    return payload[:1] == b"\0" and payload[1:2] != b"\xc3"


def extent(payload: bytes) -> Extent:
    """Return the extent of a payload. If the payload is corrupt, the bounds hold up to the damage."""
    size = len(payload)
    if is_uncompressed_string(payload):
        return Extent(size, 1, 0)
    compressed = 0
    for match in _compressed_strings(payload):
        header = ByteSource(match[1])
        packed = header.length()
        unpacked = header.length()
        if packed <= len(payload) - match.end() and unpacked <= LZF_RATIO * packed:
            size += unpacked
            compressed += packed
    elements = _elements(ByteSource(payload), size)
    return Extent(size, min(elements, 3 * size), min(compressed, len(payload)))


def _elements(source: ByteSource, size: int) -> int:
    """Return an upper bound of the elements of a value whose strings have at most `size` bytes."""
    try:
        kind = source.byte()
        decoder = find_decoder(ModuleId.from_number(source.length()) if kind == MODULE_2 else kind)
        if decoder is not None:
            return decoder.count_elements(source, size)
    except Corrupt:
        pass
    return elements_by_size(source, size)
