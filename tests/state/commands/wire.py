"""Parser for replies in RESP2 and RESP3, which returns both their bytes and their values.

Comparisons with Redis need what hiredis and `admin.client.connection` discard: the bytes of each reply and of
each of its items, and the digits of a double. All other tests use one of those two readers.
"""

import io
from typing import IO, Any


class ErrorReply(str):
    """Text of an error reply."""

    __slots__ = ()


def read_reply(stream: IO[bytes]) -> tuple[bytes, Any]:
    """Return the bytes and the value of the next reply. Sets and pushes become lists, doubles stay bytes."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise EOFError("the connection ended within a reply")
    kind = line[:1]
    rest = line[1:-2]
    if kind in b"$=" and rest != b"-1":
        body = stream.read(int(rest) + 2)
        return line + body, body[:-2]
    if kind in b"*~>%" and rest != b"-1":
        items = [read_reply(stream) for _ in range(int(rest) * (2 if kind == b"%" else 1))]
        values = [value for _, value in items]
        pairs = dict(zip(map(_hashable, values[::2]), values[1::2], strict=True)) if kind == b"%" else None
        return line + b"".join(raw for raw, _ in items), values if pairs is None else pairs
    return line, _scalar(kind, rest)


def _scalar(kind: bytes, rest: bytes) -> Any:
    if kind == b":":
        return int(rest)
    if kind == b"-":
        return ErrorReply(rest.decode("utf-8", "surrogateescape"))
    if kind == b"#":
        return rest == b"t"
    if kind in b"$*_":
        return None
    return rest


def _hashable(value: Any) -> Any:
    return tuple(value) if isinstance(value, list) else value


def meaning(raw: bytes) -> Any:
    """Return the value of one reply."""
    return read_reply(io.BytesIO(raw))[1]


def items_of(raw: bytes) -> list[bytes]:
    """Return the bytes of each item of an array, a set or a map."""
    stream = io.BytesIO(raw)
    stream.readline()
    items = []
    while stream.tell() < len(raw):
        items.append(read_reply(stream)[0])
    return items
