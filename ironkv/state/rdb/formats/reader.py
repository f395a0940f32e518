"""Reader for the basic parts of RDB: bytes, numbers, lengths and strings, from memory or from a stream.

A length is big-endian and begins with its type:

    00xxxxxx                 6 bits
    01xxxxxx and 1 byte      14 bits
    0x80 and 4 bytes         32 bits
    0x81 and 8 bytes         64 bits

The first bits 11 mark a string in another format. The other six bits say which: 0, 1 and 2 are little-endian
integers of 1, 2 and 4 bytes, and 3 is a compressed string.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.rdb.formats.corrupt import Corrupt, Empty, Truncated
from ironkv.state.rdb.formats.lzf import beginning, decompress

CHUNK: Final = 1 << 18
"""Bytes that are read at once."""

STRING_MAX: Final = 1 << 30
"""Maximum bytes of a string, which is also the longest request that a node can accept.

It also limits what the compressed strings of one key produce together. So damaged or hostile data cannot use
much more memory than it has bytes.
"""

_INT64: Final = Struct("<q")
_DOUBLE: Final = Struct("<d")
_INTEGER_BYTES: Final = {0: 1, 1: 2, 2: 4}
"""Bytes of a string that is stored as an integer, by the low six bits of its first byte."""
_COMPRESSED: Final = 3
_SHORT_MAX: Final = 0x3F
"""Longest string whose length fits into its first byte."""
_INT8: Final = 0xC0
"""First byte of a string that is stored as an integer of one byte."""
LZF_RATIO: Final = 132
"""Maximum size of a string per compressed byte: three bytes can produce 264."""


class ByteSource:
    """Data that is read sequentially. All methods raise Corrupt if the data is truncated or invalid."""

    __slots__ = (
        "_at",
        "_data",
        "_more",
        "_passed",
        "_passed_crc",
        "document_bytes_max",
        "dropped",
        "unpacked",
    )

    def __init__(self, data: bytes = b"", more: Callable[[int], bytes] | None = None) -> None:
        self._data = data
        self._at = 0
        self._more = more
        """Called with a number of bytes; returns at most that many, and none at the end."""
        self._passed = 0
        """Number of bytes that were read and have left the buffer."""
        self._passed_crc = 0
        """Checksum of those bytes."""
        self.unpacked = 0
        """Bytes that compressed strings have produced. The reader of a file resets it for each key."""
        self.document_bytes_max: int | None = None
        """Encoded size above which the decoder of a document raises Oversized; None for no limit."""
        self.dropped: set[str] = set()
        """Descriptions of what was read, but has no counterpart in IronKV."""

    @property
    def offset(self) -> int:
        """Number of bytes read."""
        return self._passed + self._at

    @property
    def buffered(self) -> int:
        """Number of unread bytes in memory. Without `more`, these are all that are left."""
        return len(self._data) - self._at

    def checksum(self) -> int:
        """Return the checksum of all bytes read so far."""
        return crc64(self._data[: self._at], self._passed_crc)

    def is_at_end(self) -> bool:
        return self._at >= len(self._data) and not self._fill(1)

    def _fill(self, size: int) -> bool:
        """Buffer at least `size` bytes. Return False if there are not so many."""
        if self._more is None:
            return len(self._data) - self._at >= size
        self._passed_crc = crc64(self._data[: self._at], self._passed_crc)
        self._passed += self._at
        pieces = [self._data[self._at :]]
        buffered_bytes = len(pieces[0])
        while buffered_bytes < size and (piece := self._more(CHUNK)):
            pieces.append(piece)
            buffered_bytes += len(piece)
        self._data = b"".join(pieces)
        self._at = 0
        return buffered_bytes >= size

    def take(self, size: int) -> bytes:
        """Return the next `size` bytes."""
        end = self._at + size
        if end > len(self._data):
            if size > STRING_MAX:
                raise Corrupt(f"a string of {size} bytes is too long: the maximum is {STRING_MAX}")
            if not self._fill(size):
                raise Truncated(f"truncated: expected {size} bytes")
            end = self._at + size
        taken = self._data[self._at : end]
        self._at = end
        return taken

    def line(self, maximum: int) -> bytes:
        """Return the next line without its end, which is CR LF. It may have up to `maximum` bytes."""
        end = self._data.find(b"\r\n", self._at)
        if end < 0:
            is_long = self._fill(maximum + 2)
            end = self._data.find(b"\r\n", self._at)
            if end < 0 and not is_long:
                raise Truncated("truncated: expected the end of a line")
        if not 0 <= end - self._at <= maximum:
            raise Corrupt(f"a line has more than {maximum} bytes")
        line = self._data[self._at : end]
        self._at = end + 2
        return line

    def byte(self) -> int:
        at = self._at
        if at >= len(self._data):
            return self.take(1)[0]
        self._at = at + 1
        return self._data[at]

    def milliseconds(self) -> int:
        """Read a signed 64-bit integer."""
        number: int = _INT64.unpack(self.take(8))[0]
        return number

    def double(self) -> float:
        number: float = _DOUBLE.unpack(self.take(8))[0]
        return number

    def double_text(self) -> float:
        """Read a score that is stored as text, as in the old RDB type 3 for sorted sets.

        The first byte is the length of the text, except that 253, 254 and 255 stand for NaN, +inf and -inf.
        """
        size = self.byte()
        if size >= 253:
            return (float("nan"), float("inf"), float("-inf"))[size - 253]
        text = self.take(size)
        try:
            return float(text)
        except ValueError:
            raise Corrupt(f"{text!r} is not a score") from None

    def length(self) -> int:
        """Read a length of up to 64 bits."""
        first = self.byte()
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        if first == 0x80:
            return int.from_bytes(self.take(4), "big")
        if first == 0x81:
            return int.from_bytes(self.take(8), "big")
        raise Corrupt(f"{first:#04x} is not the first byte of a length")

    def string(self) -> bytes:
        data = self._data
        at = self._at + 1
        if at < len(data) and (size := data[at - 1]) < 0x80:  # the usual strings are read without a call
            if size > _SHORT_MAX:
                size = (size & 0x3F) << 8 | data[at]
                at += 1
            if (end := at + size) <= len(data):
                self._at = end
                return data[at:end]
        first = self.byte()
        if first < 0xC0:
            self._at -= 1
            return self.take(self.length())
        kind = first & 0x3F
        if kind in _INTEGER_BYTES:
            return b"%d" % int.from_bytes(self.take(_INTEGER_BYTES[kind]), "little", signed=True)
        if kind != _COMPRESSED:
            raise Corrupt(f"{first:#04x} is not the first byte of a string")
        compressed = self.length()
        size = self.length()
        if size > min(compressed * LZF_RATIO, STRING_MAX):
            raise Corrupt(f"a compressed string of {compressed} bytes cannot be {size} bytes long")
        self.unpacked += size
        if self.unpacked > STRING_MAX:
            raise Corrupt(f"the compressed strings of a key have more than {STRING_MAX} bytes")
        return decompress(self.take(compressed), size)

    def strings(self, count: int) -> list[bytes]:
        """Read `count` strings, such as the members of a set.

        Most elements are short strings or small integers. Reading those without a method call takes about
        half the time.
        """
        found = []
        for _ in range(count):
            data = self._data
            at = self._at
            size = len(data)
            if at + 1 >= size:
                found.append(self.string())
            elif (first := data[at]) <= _SHORT_MAX and (end := at + 1 + first) <= size:
                self._at = end
                found.append(data[at + 1 : end])
            elif first == _INT8:
                self._at = at + 2
                found.append(b"%d" % ((data[at + 1] ^ 0x80) - 0x80))
            else:
                found.append(self.string())
        return found

    def skip_string(self, wanted: int) -> tuple[bytes, int]:
        """Read a string without decompressing all of it. Return its first `wanted` bytes, and its size."""
        if self.byte() != 0xC0 | _COMPRESSED:
            self._at -= 1
            whole = self.string()
            return whole[:wanted], len(whole)
        compressed = self.length()
        size = self.length()
        return beginning(self.take(compressed), wanted), size

    def count(self) -> int:
        """Read the number of elements of a value. Raises Empty if there are none, so that nothing follows."""
        count = self.length()
        if not count:
            raise Empty("a value has no elements")
        return count
