"""Splitter: finds the ends of replies in a stream of bytes, without decoding the replies."""

from __future__ import annotations

import secrets
from typing import Final

import hiredis

_STRINGS: Final = frozenset(b"$=!")
_ITEMS: Final = {ord("*"): 1, ord("~"): 1, ord(">"): 1, ord("%"): 2, ord("|"): 2}
"""Items for each one that the header of an aggregate counts, by its first byte."""
_ATTRIBUTE: Final = ord("|")
_MORE: Final = object()
_NONCE: Final = secrets.randbits(62)
_NONCE_WIRE: Final = b":%d\r\n" % _NONCE
"""Follows each chunk that hiredis gets. It comes out on its own only if the chunk ends with a reply."""
_UNUSUAL: Final = frozenset((hiredis.ReplyError, hiredis.PushNotification))


class Splitter:
    """Splitter of one connection's replies."""

    __slots__ = ("_left", "_line", "_pieces", "_reader", "_skip", "held", "is_inside")

    def __init__(self) -> None:
        self.is_inside = False
        """Whether a reply has begun and not ended."""
        self.held = 0
        """Bytes of that reply that `take` would return."""
        self._pieces: list[bytes] = []
        self._line = b""
        """Beginning of a line whose end has not arrived."""
        self._left = 0
        """Items of that reply whose first line is still to come."""
        self._skip = 0
        """Bytes that the current string lacks."""
        self._reader = hiredis.Reader(notEnoughData=_MORE)

    def feed(self, data: bytes) -> list[bytes]:
        """Return the replies that `data` completes. Raises ValueError if it is not RESP."""
        if self._line:
            data = self._line + data
            self._line = b""
        replies = []
        start = 0
        at = self._skip
        size = len(data)
        left = self._left
        is_inside = self.is_inside
        while at <= size:
            if not left:
                if is_inside:
                    replies.append(self.take() + data[start:at] if self._pieces else data[start:at])
                    start = at
                    is_inside = False
                if at == size:
                    break
                left = 1
                is_inside = True
            end = data.find(b"\n", at)
            if end < 0:
                self._line = data[at:]
                size = at
                break
            kind = data[at]
            left -= 1
            if kind in _STRINGS:
                length = int(data[at + 1 : end])
                end += length + 2 if length >= 0 else 0
            elif kind in _ITEMS:
                left += _ITEMS[kind] * max(int(data[at + 1 : end]), 0) + (kind == _ATTRIBUTE)
            at = end + 1
        self._skip = at - size
        self._left = left
        self.is_inside = is_inside
        if start < size:
            self._pieces.append(data[start:size])
            self.held += size - start
        return replies

    @property
    def first_byte(self) -> bytes:
        """First byte of what `take` would return, which must not be empty."""
        return self._pieces[0][:1]

    def take(self) -> bytes:
        """Remove and return what has arrived of the incomplete reply. `feed` will return only the rest."""
        pieces = self._pieces
        self._pieces = []
        self.held = 0
        return b"".join(pieces)

    def count(self, data: bytes) -> int:
        """Return the number of replies if `data` has only whole ones, without errors or pushes; else 0.

        This is several times as fast as `feed`, and changes nothing. No reply may have begun.
        """
        if data[0] == 0x24:  # $
            end = data.find(b"\r", 1, 12)
            if 0 < end <= len(data) - 4 and data[1:end] == b"%d" % (len(data) - end - 4):
                return 1
        reader = self._reader
        reader.feed(data)
        reader.feed(_NONCE_WIRE)
        try:
            replies = [*iter(reader.gets, _MORE)]
            if replies and replies[-1] == _NONCE:
                return len(replies) - 1 if _UNUSUAL.isdisjoint(map(type, replies)) else 0
        except (hiredis.HiredisError, TypeError, MemoryError):  # TypeError: a map whose keys are lists
            pass
        self._reader = hiredis.Reader(notEnoughData=_MORE)
        return 0
