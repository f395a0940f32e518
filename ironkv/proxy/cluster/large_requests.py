"""Encodes large requests piece by piece, as fast as the node reads them.

The proxy keeps each request until its reply has arrived, because a failover may need it again. If a SET of
400 MB were encoded as a whole, the proxy would hold it twice, and three times with TLS. `--maxmemory-clients`
would then say little about the memory of the process.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from ironkv.state.commands.table import Args

LARGE_BYTES: Final = 1 << 20
"""Bytes of requests from which they are encoded in pieces."""
WRITTEN_BYTES: Final = 256 << 10
"""Bytes of the pieces that a link writes."""


def are_large(requests: Sequence[Args]) -> bool:
    return sum(map(len, chain.from_iterable(requests))) >= LARGE_BYTES


def encode_in_pieces(requests: Iterable[Collection[bytes]], size: int = WRITTEN_BYTES) -> Iterator[bytes]:
    """Yield the RESP of requests in pieces of `size` bytes. Only the last piece may be shorter."""
    piece = bytearray()
    for part in _parts(requests):
        view = memoryview(part)
        while len(piece) + len(view) >= size:
            missing = size - len(piece)
            yield b"".join((piece, view[:missing]))
            piece.clear()
            view = view[missing:]
        piece += view
    if piece:
        yield bytes(piece)


def _parts(requests: Iterable[Collection[bytes]]) -> Iterator[bytes]:
    for args in requests:
        yield b"*%d\r\n" % len(args)
        for word in args:
            if len(word) < WRITTEN_BYTES:
                yield b"$%d\r\n%b\r\n" % (len(word), word)
            else:
                yield from (b"$%d\r\n" % len(word), word, b"\r\n")
