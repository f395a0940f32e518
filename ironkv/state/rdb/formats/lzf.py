"""LZF decompression. Redis compresses strings of more than 20 bytes in RDB data with LZF.

Compressed data is a sequence of two kinds of instructions, shown here as bits:

    000LLLLL            a literal: copy the next L + 1 input bytes to the output
    LLLooooo oooooooo   a back reference: copy L + 2 bytes, starting o + 1 bytes before the end of the output

If L is 7 in a back reference, an extra byte stands between the two bytes, and is added to the length.
"""

from ironkv.state.rdb.formats.corrupt import Corrupt


def decompress(data: bytes, size: int) -> bytes:
    """Return the decompressed string of `size` bytes. Raises Corrupt."""
    out, at = _expand(data, size)
    if at > len(data):
        raise Corrupt("a compressed string is truncated")
    if at != len(data) or len(out) != size:
        raise Corrupt(f"a compressed string does not have its declared size of {size} bytes")
    return bytes(out)


def beginning(data: bytes, size: int) -> bytes:
    """Return the first `size` bytes of a compressed string. Raises Corrupt."""
    out, _ = _expand(data, size)
    return bytes(out[:size])


def _expand(data: bytes, size: int) -> tuple[bytearray, int]:
    """Execute instructions until the output has `size` bytes. Return it, and the next instruction's index.

    The index lies beyond the end of `data` if the last literal is truncated.
    """
    out = bytearray()
    produced = 0
    at = 0
    end = len(data)
    while at < end and produced < size:
        control = data[at]
        if control < 32:
            following = at + 2 + control
            out += data[at + 1 : following]
            produced += control + 1
            at = following
            continue
        length = (control >> 5) + 2
        at += 3 if length == 9 else 2
        if at > end:
            raise Corrupt("a compressed string is truncated")
        if length == 9:
            length += data[at - 2]
        back = (control & 31) * 256 + data[at - 1] + 1
        if back > produced:
            raise Corrupt("a compressed string refers to data before its start")
        start = produced - back
        if length <= back:
            out += out[start : start + length]
        else:  # it overlaps its own output
            out += (out[start:] * (length // back + 1))[:length]
        produced += length
    return out, at
