"""JsonDocument: the value of a key with the type `ReJSON-RL`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import ClassVar, Final, Self, TypeAlias

from msgspec import Struct

from ironkv.state.types.json.effort import Effort
from ironkv.state.types.json.nodes import (
    Member,
    Node,
    SplitContainer,
    count_split,
    find_member,
    footprint_of,
    split_if_large,
    text_of,
    text_parts,
    with_members,
)
from ironkv.state.types.json.text import Decoded, decode

CHUNK_BYTES: Final = 32 << 10
"""Bytes of text in each item of a document's pieces. Snapshots and digests depend on this number."""
PIECE_CHUNKS: Final = 8
"""Maximum chunks in a piece, so that a pass over a large document copies little at a time."""

Location: TypeAlias = tuple[Member, ...]
"""The names and absolute indexes that lead from the root of a document to one of its values."""


class JsonDocument(Struct, eq=False, gc=False):
    """An immutable JSON value. Implements `Structure`, whose elements are the chunks of its text."""

    type_name: ClassVar[bytes] = b"ReJSON-RL"

    _form: Node | tuple[bytes, ...]
    """The root, or the chunks in which a large document has arrived and which no command has needed yet.

    It is only ever replaced by another form of the same text, so each reader may use whichever it finds.
    """

    @property
    def root(self) -> Node:
        form = self._form
        if isinstance(form, tuple):
            form = self._form = b"".join(form)
        return form

    @property
    def size(self) -> int:
        """Bytes of the text."""
        form = self._form
        if isinstance(form, tuple):
            return CHUNK_BYTES * (len(form) - 1) + len(form[-1])
        return len(form)

    def text(self) -> bytes:
        """Return the canonical text."""
        form = self._form
        return form if isinstance(form, bytes) else text_of(self.root)

    def decoded(self) -> Decoded:
        """Return the document as new Python objects, which take five times its size, or more."""
        return decode(self.text())

    def footprint(self) -> int:
        """Estimate the bytes of memory for the text."""
        form = self._form
        return self.size if isinstance(form, tuple) else footprint_of(form)

    def descend(self, steps: Sequence[Member], effort: Effort) -> tuple[Location, Node] | None:
        """Return the value behind these names and indexes with its location, or None if there is none.

        The large containers on the way, and the value itself, stay split for later commands.
        Raises TooMuchEffort.
        """
        stored = self.root
        location: list[Member] = []
        nodes = [_split_at(location, stored, effort)]
        has_split = nodes[0] is not stored
        for step in steps:
            found = find_member(nodes[-1], step, effort)
            if found is None:
                break
            member, stored = found
            location.append(member)
            nodes.append(_split_at(location, stored, effort))
            has_split = has_split or nodes[-1] is not stored
        if has_split:
            self._form = _reassembled(nodes, location)
        return (tuple(location), nodes[-1]) if len(location) == len(steps) else None

    # -- Structure

    def __len__(self) -> int:
        return -(-self.size // CHUNK_BYTES)

    def encoding(self) -> bytes:
        return b"raw"

    def copy(self) -> Self:
        return self

    def fork(self) -> Self:
        return self

    def pieces(self, maximum: int) -> Iterator[list[bytes]]:
        chunks = self._chunks()
        while piece := list(islice(chunks, min(maximum, PIECE_CHUNKS))):
            yield piece

    def _chunks(self) -> Iterator[bytes]:
        """Yield the text, cut at fixed offsets so that the form does not show."""
        form = self._form
        if isinstance(form, tuple):
            yield from form
            return
        if isinstance(form, bytes) and len(form) <= CHUNK_BYTES:
            yield form
            return
        pending = bytearray()
        for part in text_parts(form):
            rest = memoryview(part)
            while len(pending) + len(rest) >= CHUNK_BYTES:
                missing = CHUNK_BYTES - len(pending)
                yield b"".join((pending, rest[:missing]))
                pending.clear()
                rest = rest[missing:]
            pending += rest
        if pending:
            yield bytes(pending)

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[bytes]) -> Self:
        return cls(items[0] if len(items) == 1 else tuple(items))

    def extended(self, items: list[bytes]) -> JsonDocument:
        """Return a document that is still arriving, with its next chunks."""
        return JsonDocument((*self._chunks(), *items))


def _split_at(location: list[Member], stored: Node, effort: Effort) -> Node:
    """Do what `split_if_large` does. `Effort.as_if_text` counts each container once, in either form."""
    node = split_if_large(stored, effort)
    counted = effort.counted_splits
    if counted is not None and isinstance(node, SplitContainer) and tuple(location) not in counted:
        counted.add(tuple(location))
        if node is stored:
            count_split(node, effort)
    return node


def _reassembled(nodes: list[Node], location: list[Member]) -> Node:
    """Return the first node, with each of the others put into the one before it as the next member."""
    inner = nodes[-1]
    for container, member in zip(reversed(nodes[:-1]), reversed(location), strict=True):
        inner = _with_member(container, member, inner)
    return inner


def _with_member(container: Node, member: Member, value: Node) -> Node:
    return with_members(container, [member], lambda _member, _old: value)
