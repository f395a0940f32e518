"""LZF decompression. Redis compresses strings of more than 20 bytes in RDB data with LZF.

Compressed data is a sequence of two kinds of instructions, shown here as bits:

    000LLLLL            a literal: copy the next L + 1 input bytes to the output
    LLLooooo oooooooo   a back reference: copy L + 2 bytes, starting o + 1 bytes before the end of the output

If L is 7 in a back reference, an extra byte stands between the two bytes, and is added to the length.
"""

from __future__ import annotations

from ironkv.state.rdb.formats.corrupt import Corrupt


def decompress(data: bytes, size: int) -> bytes:
    """Return the decompressed string of `size` bytes. Raises Corrupt."""
    out = bytearray()
    at = 0
    end = len(data)
    while at < end and len(out) < size:
        control = data[at]
        if control < 32:
            out += data[at + 1 : at + 2 + control]
            at += 2 + control
            if at > end:
                raise Corrupt("a compressed string is truncated")
        else:
            at = _repeat(data, at, out)
    if at != end or len(out) != size:
        raise Corrupt(f"a compressed string does not have its declared size of {size} bytes")
    return bytes(out)


def beginning(data: bytes, size: int) -> bytes:
    """Return the first `size` bytes of a compressed string. Raises Corrupt."""
    out = bytearray()
    at = 0
    while at < len(data) and len(out) < size:
        if data[at] < 32:
            out += data[at + 1 : at + 2 + data[at]]
            at += 2 + data[at]
        else:
            at = _repeat(data, at, out)
    return bytes(out[:size])


def _repeat(data: bytes, at: int, out: bytearray) -> int:
    """Execute the repeat instruction at `at`, and return the index of the next instruction."""
    length = (data[at] >> 5) + 2
    try:
        if length == 9:
            length += data[at + 1]
            back = ((data[at] & 31) << 8 | data[at + 2]) + 1
            at += 3
        else:
            back = ((data[at] & 31) << 8 | data[at + 1]) + 1
            at += 2
    except IndexError:
        raise Corrupt("a compressed string is truncated") from None
    if back > len(out):
        raise Corrupt("a compressed string refers to data before its start")
    start = len(out) - back
    if length <= back:
        out += out[start : start + length]
    else:  # it overlaps its own output
        out += (out[start:] * (length // back + 1))[:length]
    return at
