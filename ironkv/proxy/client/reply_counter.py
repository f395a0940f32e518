"""Counts the replies in the bytes from one socket read (a *chunk*), so that they can be passed on unchanged.

Most chunks from the leader consist of whole replies that the proxy need not inspect. It only has to know how
many requests they answer, and hiredis finds that out several times as fast as the splitter in `resp.spans`.
"""

import secrets
from typing import Final

import hiredis

_BULK_STRING: Final = ord("$")
_NULL: Final = b"$-1\r\n"
_ONE_LINE: Final = frozenset(b"+:_")
"""First bytes of a status, an integer and a null."""
_INCOMPLETE: Final = sentinel("_INCOMPLETE")
_MARK: Final = secrets.randbits(62)
"""Number that is appended to each chunk as a further reply. It is random, so that no client can forge it.

hiredis does not tell whether it is in the middle of a reply. But the mark comes out as a reply of its own
only if the chunk has ended with a whole reply.
"""
_MARK_WIRE: Final = b":%d\r\n" % _MARK
_NEED_A_LOOK: Final = frozenset((hiredis.ReplyError, hiredis.PushNotification))
"""An error may ask for another leader, and a push answers no request."""


class ReplyCounter:
    """Counter of the replies in a chunk. It keeps nothing from one chunk to the next."""

    __slots__ = ("_reader",)

    def __init__(self) -> None:
        self._reader = hiredis.Reader(notEnoughData=_INCOMPLETE)

    def count(self, data: bytes) -> int:
        """Return the number of replies in `data`, which must begin at the start of a reply.

        Return 0 if the fast path does not apply: if `data` ends in the middle of a reply, or contains an
        error or a push message.
        """
        if data[0] == _BULK_STRING:
            # The reply to a single GET is the most common chunk. Its header alone shows that it is whole.
            header_end = data.find(b"\r", 1, 12)
            length = len(data) - header_end - 4
            if data == _NULL or (header_end > 0 and length >= 0 and data[1:header_end] == b"%d" % length):
                return 1
        elif data[0] in _ONE_LINE and data.find(b"\n") == len(data) - 1:  # the reply to most single writes
            return 1
        reader = self._reader
        reader.feed(data)
        reader.feed(_MARK_WIRE)
        try:
            replies = [*iter(reader.gets, _INCOMPLETE)]
        except hiredis.HiredisError, TypeError, MemoryError:  # TypeError: a map whose keys are lists
            replies = []
        if not replies or replies[-1] != _MARK:
            self._reader = hiredis.Reader(notEnoughData=_INCOMPLETE)  # the old one is stuck within a reply
            return 0
        if _NEED_A_LOOK.isdisjoint(map(type, replies)):
            return len(replies) - 1
        return 0
