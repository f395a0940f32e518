"""Spans of encoded replies: splits replies without decoding them."""

from __future__ import annotations


def items_of(array: bytes) -> list[bytes]:
    """Return the encoded items of an encoded array."""
    head = array.index(b"\r\n")
    at = head + 2
    items = []
    for _ in range(int(array[1:head])):
        end = _end(array, at)
        items.append(array[at:end])
        at = end
    return items


def _end(data: bytes, at: int) -> int:
    """Return the index after the reply that begins at `at`."""
    left = 1
    while left:
        stop = data.index(b"\r\n", at)
        kind = data[at : at + 1]
        text = data[at + 1 : stop]
        at = stop + 2
        left = left - 1
        if kind in (b"*", b"~", b">"):
            left += max(int(text), 0)
        elif kind == b"%":
            left += 2 * int(text)
        elif kind in (b"$", b"=") and int(text) >= 0:
            at += int(text) + 2
    return at
