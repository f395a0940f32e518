"""JsonDocument: the value of a key with the type `ReJSON-RL`."""

from collections.abc import Iterator
from itertools import islice
from typing import ClassVar, Final, Self

from msgspec import Struct

CHUNK_BYTES: Final = 32 << 10
"""Size of the chunks into which a document's text is split for snapshots and for comparing replicas.

Changing this number would change the stored snapshots and the digests.
"""
PIECE_CHUNKS: Final = 8
"""Maximum chunks in a piece, so that a pass over a large document copies little at a time."""
_DOCUMENT_BYTES: Final = 32
"""Memory of the object that holds the text."""


class JsonDocument(Struct, eq=False, gc=False):
    """An immutable JSON value. Implements `Structure`, whose elements are the chunks of its text."""

    type_name: ClassVar[bytes] = b"ReJSON-RL"

    _text: bytes | tuple[bytes, ...]
    """The canonical text, or the chunks in which it has arrived from a snapshot or from another shard.

    Joining the chunks as they arrive would copy the earlier ones again at each step. So `text` joins them
    once, which takes a small part of the time of any path.
    """

    @property
    def size(self) -> int:
        """Bytes of the text."""
        text = self._text
        if isinstance(text, tuple):
            return CHUNK_BYTES * (len(text) - 1) + len(text[-1])
        return len(text)

    def text(self) -> bytes:
        """Return the canonical text."""
        text = self._text
        if isinstance(text, tuple):
            text = self._text = b"".join(text)
        return text

    # -- Structure

    def __len__(self) -> int:
        return -(-self.size // CHUNK_BYTES)

    def encoding(self) -> bytes:
        return b"raw"

    def size_bytes(self) -> int:
        return _DOCUMENT_BYTES + self.size

    def copy(self) -> Self:
        return self

    def fork(self) -> Self:
        return self

    def pieces(self, maximum: int) -> Iterator[list[bytes]]:
        chunks = self._chunks()
        while piece := list(islice(chunks, min(maximum, PIECE_CHUNKS))):
            yield piece

    def _chunks(self) -> Iterator[bytes]:
        text = self._text
        if isinstance(text, tuple):
            return iter(text)
        return (text[start : start + CHUNK_BYTES] for start in range(0, len(text), CHUNK_BYTES))

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[bytes]) -> Self:
        return cls(items[0] if len(items) == 1 else tuple(items))

    def extended(self, items: list[bytes]) -> JsonDocument:
        """Return a document that is still arriving, with its next chunks."""
        return JsonDocument((*self._chunks(), *items))
