"""Packs the encoded data of a snapshot into *chunks* of limited size, each of which becomes one LMDB record.

The data is organized in *slot groups* of eight hash slots. This module also computes the digest of each slot
group.
"""

from typing import Any, Final

from ironkv.state.keyspace import slot_codec
from ironkv.storage.snapshots.store import EXTRAS, Chunk, SlotGroup

CHUNK_BYTES: Final = 256 << 10
"""Image bytes after which a chunk is complete."""


class Chunker:
    """Collector that turns the output of `Capture.walk` into chunks. A chunk never spans two slot groups."""

    def __init__(self) -> None:
        self._content: list[Any] = []
        self._number = 0
        self._bytes = 0

    def take(self, group: SlotGroup, piece: list[Any] | None) -> Chunk | None:
        """Add a piece of the slot group `group` to the current chunk. Return the chunk if it is complete.

        `piece` is `[slot number, encoded bytes]`, with some or all of that slot's keys and values. A `piece`
        of None marks the end of the slot group. A chunk is complete at that end, or once it has
        `CHUNK_BYTES`. Until then, the result is None.
        """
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
    """Return the chunk for the state outside the slots, such as users and functions."""
    return Chunk(EXTRAS, 0, [0, content], last=True)


class Digests:
    """The digests of all slot groups whose chunks were added."""

    def __init__(self) -> None:
        self.by_group: dict[SlotGroup, bytes] = {}
        """Digest of each slot group; `b""` if the slot group no longer has any keys."""
        self._digest = slot_codec.GroupDigest()

    def add(self, chunk: Chunk) -> None:
        if chunk.group == EXTRAS:
            return
        self._digest.add(chunk.content)
        if chunk.last:
            self.by_group[chunk.group] = self._digest.value()
            self._digest = slot_codec.GroupDigest()
