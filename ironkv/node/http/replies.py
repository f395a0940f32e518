"""Decoder for the RESP2 replies that the console receives, which the node cuts off after a megabyte."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias


class CommandFailed(Exception):
    """Error reply. Its text is the line without the leading `-`."""


class TruncatedString(NamedTuple):
    """Beginning of a bulk string that was cut off."""

    data: bytes
    size: int
    """Bytes of the whole string."""


Value: TypeAlias = "str | bytes | int | CommandFailed | TruncatedString | list[Value] | None"
"""Reply. A simple string is a `str`, and a bulk string is `bytes`."""


class Decoded(NamedTuple):
    value: Value
    complete: bool
    """False if the reply was cut off.

    Its arrays then lack elements, and the last element may be a `TruncatedString`.
    """


def decode(wire: bytes) -> Decoded:
    """Decode as much of one reply as there is."""
    value, end = _decode(wire, 0)
    return Decoded(value, end <= len(wire))


def _decode(wire: bytes, at: int) -> tuple[Value, int]:
    """Return the reply at an offset and the offset after it, which lies beyond the end if it was cut off."""
    end = wire.find(b"\r\n", at)
    if end < 0:
        return None, len(wire) + 1
    kind = wire[at : at + 1]
    head = wire[at + 1 : end]
    at = end + 2
    if kind == b"+":
        return head.decode("utf-8", "replace"), at
    if kind == b"-":
        return CommandFailed(head.decode("utf-8", "replace")), at
    number = int(head)
    if kind == b":":
        return number, at
    if number < 0:
        return None, at
    if kind == b"$":
        data = wire[at : at + number]
        return data if len(data) == number else TruncatedString(data, number), at + number + 2
    items: list[Value] = []
    while len(items) < number and at <= len(wire):
        item, at = _decode(wire, at)
        if item is not None or at <= len(wire):
            items.append(item)
    return items, at
