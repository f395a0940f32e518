"""Extent of a DUMP payload: upper bounds of what loading it creates, found without loading it.

A compressed string may be 88 times as long as its data, and hold an element in every second byte.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from ironkv.state.rdb import streams, values
from ironkv.state.rdb.corrupt import Corrupt
from ironkv.state.rdb.reader import ByteSource

_LENGTH: Final = rb"(?:[\x00-\x3f]|[\x40-\x7f].|\x80.{4}|\x81.{8})"
_compressed_strings: Final = re.compile(
    rb"\xc3(?=(%b%b)[\x00-\x1f])" % (_LENGTH, _LENGTH), re.DOTALL
).finditer
"""Finds the headers of all compressed strings, and some other bytes that look like one."""
_STRINGS_EACH: Final = {values.LIST: 1, values.SET: 1, values.HASH: 2, values.ZSET: 3, values.ZSET_2: 3}
"""Types that begin with their number of elements -> the cost of an element, in strings."""
_LISTPACKS: Final = (values.HASH_LISTPACK, values.ZSET_LISTPACK, values.SET_LISTPACK)
_COUNT_UNKNOWN: Final = 65_535


class Extent(NamedTuple):
    """Upper bounds for a value."""

    size: int
    """Bytes of its strings."""
    elements: int
    compressed: int
    """Bytes of its compressed data."""


def extent(payload: bytes) -> Extent:
    """Return the extent of a payload. If it is corrupt, the bounds hold up to the damage."""
    size = len(payload)
    compressed = 0
    if payload[:1] == b"\0" and payload[1:2] != b"\xc3":
        return Extent(size, 1, 0)
    for match in _compressed_strings(payload):
        header = ByteSource(match[1])
        packed = header.length()
        unpacked = header.length()
        if packed <= len(payload) - match.end() and unpacked <= 132 * packed:
            size = size + unpacked
            compressed = compressed + packed
    try:
        elements = _elements(ByteSource(payload), size, len(payload))
    except Corrupt:
        elements = size // 2
    return Extent(size, min(elements, 3 * size), min(compressed, len(payload)))


def _elements(source: ByteSource, size: int, payload_size: int) -> int:
    """Return the number of elements of a value whose strings have at most `size` bytes. Raises Corrupt."""
    kind = source.byte()
    if kind == values.STRING:
        return 1
    if kind in _STRINGS_EACH:
        return _STRINGS_EACH[kind] * source.length()
    if kind in _LISTPACKS:
        return 2 * _listpack_elements(source)
    is_stream = kind in streams.KINDS
    if kind != values.LIST_QUICKLIST_2 and not is_stream:
        return size // 2
    count = 0
    for _ in range(source.length()):
        if is_stream:
            source.take(source.length())
            count += 10 + _listpack_elements(source)
        else:
            is_plain = source.length() == 1
            found = _listpack_elements(source)
            count += 1 if is_plain else found
    return count + (payload_size - source.offset) // 2 if is_stream else count  # the rest are its groups


def _listpack_elements(source: ByteSource) -> int:
    """Skip a string, and return the number of elements that reading it as a listpack may create."""
    head, size = source.skip_string(6)
    count = int.from_bytes(head[4:6], "little")
    return size // 2 if count == _COUNT_UNKNOWN else count
