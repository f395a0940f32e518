"""Finds the items of an encoded reply to EXEC while the reply passes through a follower or a proxy.

Both need some of the items, such as the OK of a SELECT. But the whole reply may not fit into their memory,
and they cannot refuse it either, because the transaction has already taken effect.
"""

from typing import Final

from ironkv.resp.spans import ReplySplitter

NO_ITEM: Final = -1
"""Position of bytes that complete no item."""


class ExecItems:
    """Splitter of one reply to EXEC, which keeps at most one incomplete line in memory."""

    __slots__ = ("_position", "_splitter")

    def __init__(self) -> None:
        self._splitter: ReplySplitter | None = None
        """None until the array of replies has begun."""
        self._position = 0
        """Position of the next item that will be completed."""

    def split(self, data: bytes) -> list[tuple[int, bytes]]:
        """Take the next bytes, and return them in pieces, each with the position of the item that it ends.

        The first call must include the reply's whole first line. An item of one line, such as a status or an
        error, is always one piece. Of a longer item, the piece with its position may be only the end. A null
        or an error in place of the array has no items.
        """
        pieces = []
        if self._splitter is None:
            if not data.startswith(b"*") or data.startswith(b"*-"):
                return [(NO_ITEM, data)]
            self._splitter = ReplySplitter()
            end = data.index(b"\n") + 1
            pieces.append((NO_ITEM, data[:end]))
            data = data[end:]
        for wire in self._splitter.split(data):
            pieces.append((self._position, wire))
            self._position += 1
        pieces.append((NO_ITEM, self._splitter.take()))
        return pieces
