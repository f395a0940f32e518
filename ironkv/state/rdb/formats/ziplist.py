"""Reads ziplists and zipmaps, the compact encodings that Redis used before listpacks.

IronKV never writes them. Their layouts, with sizes in bytes, are:

    ziplist   total size (4), offset of the last element (4), number of elements (2), elements …, 0xFF
    zipmap    number of pairs (1), pairs …, 0xFF

Each element of a ziplist begins with the length of the previous element. Each pair of a zipmap consists of
the key's length, the key, the value's length, the number of padding bytes (1), the value, and the padding.

https://rdb.fnordig.de/file_format.html
"""

from struct import Struct
from typing import Final

from ironkv.state.rdb.formats.corrupt import Corrupt

_HEAD: Final = Struct("<IIH")
_END: Final = 0xFF
_LONG: Final = 0xFE
"""Marker before a length of four bytes. Shorter lengths take one byte."""
_MANY: Final = 0xFFFF
_INTEGER_BYTES: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}


def read(blob: bytes) -> list[bytes]:
    """Return the elements, with integers in decimal. Raises Corrupt."""
    last = len(blob) - 1
    if last < _HEAD.size or blob[last] != _END:
        raise Corrupt("a ziplist has no end marker")
    total, tail, count = _HEAD.unpack_from(blob)
    items: list[bytes] = []
    start = _HEAD.size
    at = _HEAD.size
    before = 0
    while at < last:
        long = blob[at] == _LONG
        said = int.from_bytes(blob[at + 1 : at + 5], "little") if long else blob[at]
        if said != before:
            raise Corrupt("the length of a ziplist element does not match the next element")
        start = at
        item, at = _element(blob, at + (5 if long else 1), last)
        items.append(item)
        before = at - start
    if at != last or total != len(blob) or tail != start or count not in (len(items), _MANY):
        raise Corrupt("the size of a ziplist does not match its header")
    return items


def _element(blob: bytes, at: int, last: int) -> tuple[bytes, int]:
    """Return the element with its encoding at `at`, and its end index."""
    if at >= last:
        raise Corrupt("a ziplist is truncated")
    first = blob[at]
    if 0xF1 <= first <= 0xFD:
        return b"%d" % ((first & 0x0F) - 1), at + 1
    size = _INTEGER_BYTES.get(first)
    if size is not None:
        end = at + 1 + size
        item = b"%d" % int.from_bytes(blob[at + 1 : end], "little", signed=True)
    else:
        if first < 0x40:
            begin = at + 1
            size = first
        elif first < 0x80:
            begin = at + 2
            size = (first & 0x3F) << 8 | blob[at + 1]
        elif first == 0x80:
            begin = at + 5
            size = int.from_bytes(blob[at + 1 : at + 5], "big")
        else:
            raise Corrupt(f"{first:#04x} is not the first byte of a ziplist element")
        end = begin + size
        item = blob[begin:end]
    if end > last:
        raise Corrupt("a ziplist is truncated")
    return item, end


def read_zipmap(blob: bytes) -> list[bytes]:
    """Return key, value, key, value, and so on. Raises Corrupt."""
    last = len(blob) - 1
    if last < 1 or blob[last] != _END:
        raise Corrupt("a zipmap has no end marker")
    items: list[bytes] = []
    at = 1
    while at < last:
        key, at = _word(blob, at, 0)
        value, at = _word(blob, at, 1)
        items += key, value
    if at != last or (blob[0] < _LONG and blob[0] != len(items) // 2):
        raise Corrupt("the size of a zipmap does not match its header")
    return items


def _word(blob: bytes, at: int, spare: int) -> tuple[bytes, int]:
    """Read the key or value that starts at offset `at` of a zipmap. Return it, and the offset after it.

    Pass `spare` = 0 for a key and 1 for a value. A value has an extra byte after its length, which says how
    many bytes of padding follow the value.
    """
    long = blob[at : at + 1] == b"\xfe"
    size = int.from_bytes(blob[at + 1 : at + 5] if long else blob[at : at + 1], "little")
    begin = at + (5 if long else 1)
    unused = sum(blob[begin : begin + spare])
    begin += spare
    if begin + size + unused >= len(blob):
        raise Corrupt("a zipmap is truncated")
    return blob[begin : begin + size], begin + size + unused
