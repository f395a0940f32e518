"""Decoder for the RESP2 replies that the console receives, which the node cuts off after a megabyte."""

import contextlib
from typing import Any, NamedTuple

from ironkv.admin.client.connection import ErrorReply, Reply, ReplyReader


class TruncatedString(NamedTuple):
    """Beginning of a bulk string that was cut off."""

    data: bytes
    size: int
    """Bytes of the whole string."""


type Value = str | bytes | int | ErrorReply | TruncatedString | list[Value] | None
"""Reply. A simple string is a `str`, and a bulk string is `bytes`."""


class Decoded(NamedTuple):
    value: Value
    complete: bool
    """False if the reply was cut off.

    Its arrays then lack elements, and the last element may be a `TruncatedString`.
    """


def decode(wire: bytes) -> Decoded:
    """Decode as much of one reply as there is."""
    reader = _TruncatedReader(wire)
    try:
        value: Any = reader.read()
    except EOFError:
        value = None
    return Decoded(value, reader.is_complete)


class _TruncatedReader(ReplyReader):
    """The client's reader, for a reply that may end anywhere. It keeps what came before the end."""

    TEXT_ERRORS = "replace"  # JSON cannot hold the escapes of invalid bytes

    def __init__(self, wire: bytes) -> None:
        super().__init__(wire)
        self.is_complete = True

    def _fill(self, missing: int = 1) -> None:
        self.is_complete = False
        raise EOFError

    def _bulk(self, size: int) -> Any:
        try:
            return super()._bulk(size)
        except EOFError:
            data = self._buffer[self._at : self._at + size]
            return data if len(data) == size else TruncatedString(data, size)

    def _array(self, count: int) -> list[Reply]:
        items: list[Reply] = []
        with contextlib.suppress(EOFError):
            while len(items) < count and self.is_complete:
                items.append(self.read())
        return items
