"""Reads and writes listpacks, Redis's compact encoding for a short list of strings and integers.

A listpack has this layout:

    total size (4 bytes)   number of elements (2 bytes; 65535 if unknown)   elements …   0xFF

Each element consists of its encoding, its content, and a *trailer* with the length of those two, which lets
Redis iterate backwards.

https://github.com/antirez/listpack/blob/master/listpack.md
"""

from bisect import bisect_right
from collections.abc import Iterable
from struct import Struct
from typing import Final

from ironkv.state.integers import is_int64
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource

_HEAD: Final = Struct("<IH")
_END: Final = 0xFF
_MANY: Final = 0xFFFF
_INTEGER_MAX: Final = 20
"""Maximum bytes of an integer's text."""
_NINE: Final = ord("9")
"""Highest first byte of that text."""

_WRONG_TRAILER: Final = "the length of a listpack element does not match its trailer"
_TRAILER_LIMITS: Final = (128, 16_383, 2_097_151, 268_435_455)
"""Sizes from which a trailer has one more byte. The last three are one below a power of two, as in Redis."""

_INTEGER_BYTES: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_INTEGER_FORMS: Final = [min(each for each in _INTEGER_BYTES.items() if each[1] > full) for full in range(8)]
"""First byte and size of the shortest encoding of an integer, by the whole bytes that its magnitude fills."""


def read(blob: bytes) -> list[bytes]:
    """Decode a listpack into its elements, with integers as decimal strings. Raises Corrupt.

    Each element is a newly allocated object, even a small number. If equal elements shared one object, a
    RESTORE could fit into a nearly full node only because of that sharing. After a restart nothing is shared,
    and the data might no longer fit (see `values.unshared`).
    """
    return [item if isinstance(item, bytes) else b"%d" % item for item in read_typed(blob)]


def read_typed(blob: bytes) -> list[bytes | int]:
    """Decode a listpack into its strings and integers. Raises Corrupt."""
    last = len(blob) - 1
    if last < _HEAD.size or blob[last] != _END or _HEAD.unpack_from(blob)[0] != len(blob):
        raise Corrupt("the size of a listpack does not match its header")
    items: list[bytes | int] = []
    at = _HEAD.size
    count = _HEAD.unpack_from(blob)[1]
    for _ in range(last if count == _MANY else count):  # `skip_and_count` relies on the header
        if at >= last:
            break
        first = blob[at]
        # The two usual encodings are decoded here, because a call would double their time.
        if first < 0x80:  # an unsigned integer of 7 bits
            if blob[at + 1] != 1:
                raise Corrupt(_WRONG_TRAILER)
            items.append(first)
            at += 2
            continue
        if first < 0xC0:  # a string with a length of 6 bits
            end = at + first - 0x7F
            items.append(blob[at + 1 : end])
        else:
            item, end = _longer_element(blob, at)
            items.append(item)
        size = end - at
        if size < 128 and end < last and blob[end] == size:  # the usual trailer of one byte
            at = end + 1
            continue
        backwards = _backwards(size)
        at = end + len(backwards)
        if blob[end:at] != backwards:
            raise Corrupt(_WRONG_TRAILER)
    if at != last or count not in (len(items), _MANY):
        raise Corrupt("the number of elements of a listpack does not match its header")
    return items


def skip_and_count(source: ByteSource) -> int:
    """Skip an RDB string that contains a listpack, and return an upper bound of its number of elements.

    If the string is compressed, only the listpack's header is decompressed. Raises Corrupt.
    """
    head, size = source.skip_string(_HEAD.size)
    count = int.from_bytes(head[4:6], "little")
    return size // 2 if count == _MANY else count


def _longer_element(blob: bytes, at: int) -> tuple[bytes | int, int]:
    """Decode the element at offset `at`, whose first byte is 0xC0 or more. Also return where its trailer is.

    `at` must be before the last byte of `blob`. If the element is truncated, the returned offset lies beyond
    the end of `blob`, which the caller must detect.
    """
    first = blob[at]
    if first < 0xE0:  # a signed integer of 13 bits
        number = (first & 0x1F) << 8 | blob[at + 1]
        return (number if number < 1 << 12 else number - (1 << 13)), at + 2
    if first < 0xF0:  # a string with a length of 12 bits
        end = at + 2 + ((first & 0x0F) << 8 | blob[at + 1])
        return blob[at + 2 : end], end
    if first == 0xF0:  # a string with a length of 32 bits
        end = at + 5 + int.from_bytes(blob[at + 1 : at + 5], "little")
        return blob[at + 5 : end], end
    size = _INTEGER_BYTES.get(first)
    if size is None:
        raise Corrupt(f"{first:#04x} is not the first byte of a listpack element")
    end = at + 1 + size
    return int.from_bytes(blob[at + 1 : end], "little", signed=True), end


def _backwards(size: int) -> bytes:
    """Encode an element's length as the trailer that follows the element.

    Each byte holds seven bits of the length. Redis reads the trailer backwards, so the high bit, which means
    that more bytes follow, is set in every byte except the first.
    """
    count = 1 + bisect_right(_TRAILER_LIMITS, size)
    parts = [size >> 7 * place & 0x7F | 0x80 for place in reversed(range(count))]
    parts[0] &= 0x7F
    return bytes(parts)


def write(items: Iterable[bytes]) -> bytes:
    """Encode strings as a listpack. Those that are integers are stored as integers."""
    return framed([element(item) for item in items])


def framed(elements: list[bytes]) -> bytes:
    """Create a listpack from encoded elements."""
    body = b"".join(elements)
    return _HEAD.pack(len(body) + _HEAD.size + 1, min(len(elements), _MANY)) + body + b"\xff"


def element(item: bytes) -> bytes:
    """Encode a string as an element."""
    size = len(item)
    if 0 < size <= _INTEGER_MAX and item[0] <= _NINE and is_int64(item):
        return number(int(item))
    if size < 1 << 6:
        return b"%c%b%c" % (0x80 | size, item, size + 1)
    if size < 1 << 12:
        encoded = (0xE000 | size).to_bytes(2, "big") + item
    else:
        encoded = b"\xf0" + size.to_bytes(4, "little") + item
    return encoded + _backwards(len(encoded))


def number(value: int) -> bytes:
    """Encode a signed 64-bit integer as an element."""
    if 0 <= value < 128:
        return bytes((value, 1))
    if -(1 << 12) <= value < 1 << 12:
        return (0xC000 | value & 0x1FFF).to_bytes(2, "big") + b"\x02"
    kind, size = _INTEGER_FORMS[(~value if value < 0 else value).bit_length() // 8]
    return bytes((kind,)) + value.to_bytes(size, "little", signed=True) + bytes((size + 1,))
