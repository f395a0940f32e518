"""Spans of encoded replies: finds where each reply ends, without decoding it.

The proxy and a forwarding node pass replies on unchanged. Decoding and encoding them again would cost time,
and would lose details such as the format of a double or the difference between a set and an array.
"""

from __future__ import annotations

import re
from typing import Final

_STRINGS: Final = frozenset(b"$=!")
"""First bytes of the types whose header gives a length: bulk strings, verbatim strings and bulk errors."""
_ITEMS_PER_ELEMENT: Final = {ord("*"): 1, ord("~"): 1, ord(">"): 1, ord("%"): 2, ord("|"): 2}
"""First byte of an aggregate -> items for each element that its header counts. A map counts pairs."""
_ATTRIBUTE: Final = ord("|")
_split_before_types = re.compile(rb"\r\n(?=[-+:$*_,#!=(%~>|])").split


def _skip(data: bytes, at: int, left: int) -> tuple[int, int]:
    """Advance over `left` RESP values in `data`, starting at the index `at`.

    Return the new index, and the number of values that are still to be skipped. One counter is enough for any
    nesting, because the header of an array or map simply adds its elements to the count.

    If `data` ends too early, the returned count is above 0, or the returned index is above `len(data)`. The
    latter happens if `data` ends inside a bulk string, and the index is then where that string will end.
    Raises ValueError if a length is not a number.
    """
    while left:
        line_end = data.find(b"\n", at)
        if line_end < 0:
            break
        kind = data[at]
        left -= 1
        if kind in _STRINGS:
            length = int(data[at + 1 : line_end])
            if length >= 0:  # -1 is the null of RESP2
                line_end += length + 2
        elif kind in _ITEMS_PER_ELEMENT:
            left += _ITEMS_PER_ELEMENT[kind] * max(int(data[at + 1 : line_end]), 0)
            if kind == _ATTRIBUTE:  # the reply that it describes is still to come
                left += 1
        at = line_end + 1
    return at, left


def items_of(array: bytes) -> list[bytes]:
    """Split an encoded RESP array into its elements, which stay encoded. A null array gives an empty list.

    Raises ValueError if the array is truncated. A truncation inside the very last string is not detected.
    """
    header_end = array.index(b"\r\n")
    start = header_end + 2
    items = []
    for _ in range(int(array[1:header_end])):
        end, missing = _skip(array, start, 1)
        if missing:
            raise ValueError("the array is incomplete")
        items.append(array[start:end])
        start = end
    return items


def split_counted(data: bytes, count: int) -> list[bytes]:
    """Split `data`, which must hold exactly `count` complete RESP replies, into these encoded replies.

    Knowing the count usually saves parsing. The function first tries to split at each line break, which works
    for replies such as `+OK` and `:1`. It then tries to split at each line break before a RESP type byte,
    which also works for most bulk strings. Both methods cut at every boundary between replies, so a wrong cut
    inside a reply can only give too many pieces. If a method gives exactly `count` pieces, those are the
    replies. If neither does, the data is parsed.
    """
    if count == 1:
        return [data]
    if data[0] not in _STRINGS:
        lines = data.splitlines(keepends=True)
        if len(lines) == count:
            return lines
    parts = _split_before_types(data[:-2], count)
    if len(parts) == count:
        return [part + b"\r\n" for part in parts]
    return ReplySplitter().split(data)


class ReplySplitter:
    """Splitter of one connection's stream of bytes into encoded replies, however the stream is divided."""

    __slots__ = ("_items_left", "_line", "_pieces", "_string_left", "buffered_bytes", "is_inside")

    def __init__(self) -> None:
        self.is_inside = False
        """Whether a reply has begun and is still incomplete."""
        self.buffered_bytes = 0
        """Bytes of the incomplete reply that `take` would return."""
        self._pieces: list[bytes] = []
        """These bytes. They are joined only once, so that a large reply does not take quadratic time."""
        self._line = b""
        """Beginning of a line whose end has not arrived. It is read again with the next chunk."""
        self._items_left = 0
        """Number of items of the incomplete reply whose first line is still to come."""
        self._string_left = 0
        """Bytes that are still missing from the current string."""

    def split(self, data: bytes) -> list[bytes]:
        """Add a chunk, and return the replies that are now complete. Raises ValueError for bad RESP."""
        if self._line:
            data = self._line + data
            self._line = b""
        replies = []
        size = len(data)
        start = 0
        at = self._string_left
        left = self._items_left
        while start < size:
            if not self.is_inside:
                self.is_inside = True
                left = 1
            at, left = _skip(data, at, left)
            if left or at > size:
                break
            reply = data[start:at]
            if self._pieces:
                reply = self.take() + reply
            replies.append(reply)
            self.is_inside = False
            start = at
        if at < size:  # the chunk ends within a line
            self._line = data[at:]
            size = at
        self._items_left = left
        self._string_left = at - size
        if start < size:
            self._pieces.append(data[start:size])
            self.buffered_bytes += size - start
        return replies

    @property
    def first_byte(self) -> bytes:
        """First byte of what `take` would return. `buffered_bytes` must not be 0."""
        return self._pieces[0][:1]

    def take(self) -> bytes:
        """Remove and return what has arrived of the incomplete reply. `split` will return only the rest."""
        pieces = self._pieces
        self._pieces = []
        self.buffered_bytes = 0
        return b"".join(pieces)
