"""Snapshot chunks: joins slot images to chunks of bounded size, and computes the digests of groups."""

from __future__ import annotations

from typing import Any, Final

from ironkv.state.keyspace import slot_codec
from ironkv.storage.snapshots.store import EXTRAS, Chunk, SlotGroup

CHUNK_BYTES: Final = 256 << 10
"""Image bytes after which a chunk is complete."""


class Chunker:
    """Splits the output of `Capture.walk` into chunks, group by group. At most one chunk is incomplete."""

    def __init__(self) -> None:
        self._content: list[Any] = []
        self._number = 0
        self._bytes = 0

    def take(self, group: SlotGroup, piece: list[Any] | None) -> Chunk | None:
        """Add [slot, part] of a group, or None at its end. Return the chunk that this completes, if any."""
        if piece is not None:
            self._content += piece
            self._bytes += len(piece[1])
            if self._bytes < CHUNK_BYTES:
                return None
        chunk = Chunk(group, self._number, self._content, last=piece is None)
        self._number = 0 if chunk.last else self._number + 1
        self._content = []
        self._bytes = 0
        return chunk


def extras(content: bytes) -> Chunk:
    """Return the chunk with the state outside the slots."""
    return Chunk(EXTRAS, 0, [0, content], last=True)


class Digests:
    """Digests of all groups whose chunks were added."""

    def __init__(self) -> None:
        self.by_group: dict[SlotGroup, bytes] = {}
        """Digest of each group; empty if the group has no keys any more."""
        self._digest = slot_codec.GroupDigest()

    def add(self, chunk: Chunk) -> None:
        if chunk.group == EXTRAS:
            return
        self._digest.add(chunk.content)
        if chunk.last:
            self.by_group[chunk.group] = self._digest.value()
            self._digest = slot_codec.GroupDigest()
