"""Nodes: the values within a document, and the operations on the members of arrays and objects.

A node is canonical text. Decoding and encoding 5 MB of it for each small change would take a tenth of a
second. So a large *container*, which is an array or an object, is *split* when a path passes through it. Its
members are then kept in *blocks*, each of which is a small container of the same kind:

    text     [1,2,3,{"a":…5 MB…},4,5]
    split    [1,2,3]   [{"a":…5 MB…}]   [4,5]

A change rewrites one block and copies the list of blocks. A large member has a block of its own, where it can
be split in turn. An object for each member would be simpler, but would make `[1,1,1,…]` fifty times as large,
and copying their list would take longer than the change itself.

Nodes never change. Whether a node is split, and where its blocks end, is not part of the state: no result of
a function here depends on it, except for the `Effort`.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import accumulate, islice
from operator import add, attrgetter
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import Raw, Struct

from ironkv.state.types.json.effort import Effort
from ironkv.state.types.json.text import count_values, encode, trimmed

SPLIT_BYTES: Final = 16 << 10
"""Bytes above which a container is split. A new block has up to a quarter of that, and may grow to half."""
FEW_NAMES: Final = 8
"""Number of names up to which a change searches for their blocks, instead of opening all blocks."""
OPENED_MEMBER_NS: Final = 1_500
OPENED_MEMBER_BYTES: Final = 250
"""Work and memory for each member in the blocks that a change of an object opens and rewrites."""

ARRAY: Final = ord("[")
OBJECT: Final = ord("{")
STRING: Final = ord('"')
CONTAINERS: Final = b"[{"
BOOLEANS: Final = b"tf"
NUMBERS: Final = b"-0123456789"
"""Results of `kind_of`."""

SCAN_BYTE_NS: Final = 4
MEMBER_NS: Final = 150
"""Work to split a container: for each byte, and for each member."""
MEMBER_BYTES: Final = 80
"""Memory for each member while a container is being split."""
BLOCK_NS: Final = 200
"""Work for each block of a container, to find a member or to copy the list of blocks."""
BLOCK_BYTES: Final = 200
"""Memory of a block beside its text."""

Member: TypeAlias = str | int
"""The name of an object's member, or the index of an array's element."""
_Opened: TypeAlias = Any
"""Members of a container or a block: a list, or a dict by name. Each is a `Raw` or a `SplitContainer`."""
_Contents: TypeAlias = Any
"""What a block holds: the text of a container with its members, or the opened form of one large member."""

_OPENERS: Final[dict[int, Callable[[bytes], _Opened]]] = {
    ARRAY: msgspec.json.Decoder(list[Raw]).decode,
    OBJECT: msgspec.json.Decoder(dict[str, Raw]).decode,
}


class Block(Struct, frozen=True, gc=False):
    """Consecutive members of a split container, at least one."""

    contents: _Contents
    count: int
    size: int
    """Bytes of the members in the text of the whole container, with the commas between them."""
    names: str
    """For an object: the names between line breaks, so that a search need not open every block."""


class SplitContainer:
    """A large array or object as a list of blocks. Its `len` is that of its text, as for any node."""

    __slots__ = ("blocks", "kind", "size", "starts")

    def __init__(self, kind: int, blocks: list[Block]) -> None:
        self.kind = kind
        self.blocks = blocks
        self.size: int = 1 + len(blocks) + sum(map(attrgetter("size"), blocks))
        self.starts = array("q", accumulate(map(attrgetter("count"), blocks), initial=0))
        """Position of each block's first member, and then the number of all members."""

    def __len__(self) -> int:
        return self.size


Node: TypeAlias = bytes | SplitContainer

# -- any node


def kind_of(node: Node) -> int:
    """Return the first byte of a node's text, which tells its type."""
    return node[0] if isinstance(node, bytes) else node.kind


def text_of(node: Node) -> bytes:
    """Return the canonical text of a node."""
    return node if isinstance(node, bytes) else b"".join(text_parts(node))


def text_parts(node: Node) -> Iterator[bytes | memoryview]:
    """Yield consecutive parts of a node's text, without copying them."""
    if isinstance(node, bytes):
        yield node
        return
    separator = b"[" if node.kind == ARRAY else b"{"
    for block in node.blocks:
        yield separator
        separator = b","
        if type(block.contents) is bytes:
            yield memoryview(block.contents)[1:-1]
            continue
        if node.kind == OBJECT:
            yield encode(next(iter(block.contents))) + b":"
        (member,) = _values(block.contents)
        if type(member) is Raw:
            yield memoryview(member)
        else:
            yield from text_parts(member)
    yield b"]" if node.kind == ARRAY else b"}"


def count_values_in(node: Node) -> int:
    """Return an upper bound of the values and names in a node."""
    return sum(count_values(bytes(part)) for part in text_parts(node))


def footprint_of(node: Node) -> int:
    """Estimate the bytes of memory that a node takes, in constant time."""
    if isinstance(node, bytes):
        return len(node)
    return node.size + BLOCK_BYTES * max(len(node.blocks), node.size // (SPLIT_BYTES // 4))


def split_if_large(node: Node, effort: Effort) -> Node:
    """Return a large container in its split form, and any other node as it is. Raises TooMuchEffort."""
    if isinstance(node, bytes):
        if len(node) <= SPLIT_BYTES or node[0] not in CONTAINERS:
            return node
        effort.spend(SCAN_BYTE_NS * len(node))
        effort.copy(len(node))
        node = _split(node)
        effort.spend(MEMBER_NS * count_members(node))
    if isinstance(node, SplitContainer):
        needed = MEMBER_BYTES * node.starts[-1] + 2 * node.size
        effort.splitting_bytes = max(effort.splitting_bytes, needed)
        effort.passed_bytes += node.size
    return node


def count_split(container: SplitContainer, effort: Effort) -> None:
    """Count what `split_if_large` would count for the text of a container. Raises TooMuchEffort."""
    effort.spend(SCAN_BYTE_NS * container.size)
    effort.copy(container.size)
    effort.spend(MEMBER_NS * count_members(container))


def _split(text: bytes) -> Node:
    """Return the split form of a container, or its text if it is small."""
    if len(text) <= SPLIT_BYTES:
        return text
    return _joined(text[0], _blocks_of(_OPENERS[text[0]](text), text))


def _joined(kind: int, blocks: list[Block]) -> Node:
    """Return the container that consists of these blocks. A small one becomes text again."""
    if not blocks:
        return b"[]" if kind == ARRAY else b"{}"
    container = SplitContainer(kind, blocks)
    return container if container.size > SPLIT_BYTES else text_of(container)


# -- opening and closing blocks

_encode_members: Final = msgspec.json.Encoder(enc_hook=lambda container: Raw(text_of(container))).encode


def _close(opened: _Opened) -> bytes:
    """Return the text of a container with these members."""
    return trimmed(_encode_members(opened))


def _open(contents: _Contents) -> _Opened:
    """Return the members in a container's text or in a block's contents. The caller may change the result."""
    if type(contents) is bytes:
        return _OPENERS[contents[0]](contents)
    return contents.copy()


def _values(opened: _Opened) -> Iterable[Any]:
    values: Iterable[Any] = opened.values() if type(opened) is dict else opened
    return values


def _as_node(member: Raw | SplitContainer) -> Node:
    return member if isinstance(member, SplitContainer) else bytes(member)


def _as_member(node: Node) -> Raw | SplitContainer:
    return node if isinstance(node, SplitContainer) else Raw(node)


def _blocks_of(opened: _Opened, text: bytes | None = None) -> list[Block]:
    """Return blocks that hold these members. `text` is that of their container, if the caller has it."""
    if not opened:
        return []
    is_object = type(opened) is dict
    sizes: Iterable[int] = map(len, _values(opened))
    if is_object:
        sizes = map(add, sizes, map(len, opened))
    offsets = array("q", accumulate(sizes, initial=0))
    # If a full block were cut as soon as it grows, each insertion into it would leave a tiny block behind.
    maximum = SPLIT_BYTES // 2 if offsets[-1] <= SPLIT_BYTES // 2 else SPLIT_BYTES // 4
    items = iter(opened.items()) if is_object else iter(())
    blocks = []
    start = 0
    while start < len(opened):
        fitting = bisect_right(offsets, offsets[start] + maximum, start) - 1 - start
        count = max(fitting, 1)
        stop = start + count
        if fitting and text is not None and not is_object:
            # Cutting is faster than encoding. Each element has one byte in front of it: a comma, or `[`.
            elements = text[offsets[start] + start + 1 : offsets[stop] + stop]
            blocks.append(Block(b"".join((b"[", elements, b"]")), count, len(elements), ""))
        else:
            members = dict(islice(items, count)) if is_object else opened[start:stop]
            blocks.append(_block_of_small(members) if fitting else _block_of_large(members))
        start = stop
    return blocks


def _block_of_small(members: _Opened) -> Block:
    text = _close(members)
    return Block(text, len(members), len(text) - 2, _listed_names(members) if type(members) is dict else "")


def _block_of_large(members: _Opened) -> Block:
    (member,) = _values(members)
    if type(member) is Raw:
        member = member.copy()  # a view would keep the text of the whole container alive
    if type(members) is list:
        return Block([member], 1, len(member), "")
    (name,) = members
    return Block({name: member}, 1, len(encode(name)) + 1 + len(member), _listed_names(members))


def _listed_names(names: Iterable[str]) -> str:
    return "\n" + "\n".join(names) + "\n"


def _blocks_naming(container: SplitContainer, name: str) -> list[int]:
    """Return the positions of the blocks that may have a member. Line breaks in names can add wrong ones."""
    listed = _listed_names([name])
    return [position for position, block in enumerate(container.blocks) if listed in block.names]


# -- reading containers


def count_members(container: Node) -> int:
    """Return the number of elements of an array, or of members of an object."""
    return len(_open(container)) if isinstance(container, bytes) else container.starts[-1]


def members_of(container: Node) -> Iterator[tuple[Member, Node]]:
    """Yield the members of an array or an object in their order."""
    index = 0
    for opened in opened_blocks(container):
        if type(opened) is dict:
            yield from zip(opened, map(_as_node, opened.values()), strict=True)
        else:
            yield from enumerate(map(_as_node, opened), index)
            index += len(opened)


def names_of(container: Node) -> list[str]:
    """Return the names of an object's members in their order."""
    return [name for opened in opened_blocks(container) for name in opened]


def opened_blocks(container: Node) -> Iterator[_Opened]:
    """Yield the members of each block. A container that is not split counts as one block."""
    if isinstance(container, bytes):
        yield _open(container)
    else:
        for block in container.blocks:
            yield _open(block.contents)


def absolute_index(index: int, count: int) -> int:
    """Return the position that an index in a path means. As in Redis, one before the start means 0."""
    return index if index >= 0 else max(0, count + index)


def find_member(node: Node, member: Member, effort: Effort) -> tuple[Member, Node] | None:
    """Return a member's name or absolute index with its value, or None if the node has no such member."""
    if kind_of(node) != (OBJECT if isinstance(member, str) else ARRAY):
        return None
    first = 0
    if isinstance(node, bytes):
        candidates = [node]
    elif isinstance(member, str):
        effort.spend(BLOCK_NS * len(node.blocks) + len(member) + 4 * node.starts[-1])
        candidates = [node.blocks[position].contents for position in _blocks_naming(node, member)]
    else:
        member = absolute_index(member, node.starts[-1])
        position = bisect_right(node.starts, member) - 1
        first = node.starts[position]
        candidates = [block.contents for block in node.blocks[position : position + 1]]
    for contents in candidates:
        opened = _open(contents)
        if isinstance(member, str):
            found = opened.get(member)
        else:
            member = absolute_index(member, len(opened))
            found = opened[member - first] if member - first < len(opened) else None
        copied = len(found) if type(found) is Raw else 0
        effort.spend(SCAN_BYTE_NS * len(contents) + MEMBER_NS * (4 + len(opened)) + copied)
        if found is not None:
            return member, _as_node(found)
    return None


# -- changing containers

MemberChange: TypeAlias = Callable[[Any, Node | None], Node | None]
"""(name or index, present value) -> new value. None stands for a member that is missing, or is removed."""


def with_members(node: Node, members: Collection[Member], change: MemberChange) -> Node:
    """Return a container in which `change` has replaced these members.

    All indexes refer to the array as it was before. The members of an object are changed in the given order,
    and a missing one is added at the end if `change` returns a value for it. Other members that the node
    cannot have are ignored.
    """
    kind = kind_of(node)
    if kind not in CONTAINERS:
        return node
    if isinstance(node, bytes):
        node = _split(node)
    if kind == OBJECT:
        return _with_names(node, [name for name in members if isinstance(name, str)], change)
    indexes = sorted((index for index in members if isinstance(index, int)), reverse=True)
    return _with_indexes(node, indexes, change)


def _with_names(node: Node, names: list[str], change: MemberChange) -> Node:
    edit = _ObjectEdit(node)
    edit.open_blocks_naming(names)
    for name in names:
        old = edit.get(name)
        new = change(name, old)
        if new is not None:
            edit.put(name, new)
        elif old is not None:
            edit.remove(name)
    return edit.finish()


class _ObjectEdit:
    """An object during a change. Only the blocks that the change needs are opened, and later rewritten."""

    __slots__ = ("_count", "_members", "_names", "_node", "_opened", "_positions", "_starts")

    def __init__(self, node: Node) -> None:
        self._node = node
        self._opened: set[int] = set()
        """Positions of the opened blocks. A container that is not split counts as one block."""
        self._members: _Opened = {}
        self._names: dict[int, str] = {}
        self._positions: dict[str, int] = {}
        """For the members of opened blocks: the values by name, and each name's position in the object."""
        if isinstance(node, bytes):
            self._add_block(0, 0, node)
            self._starts: Sequence[int] = (0, len(self._members))
        else:
            self._starts = node.starts
        self._count = self._starts[-1]

    def open_blocks_naming(self, names: list[str]) -> None:
        """Open all blocks that may have these members. This must precede the other methods."""
        node = self._node
        if isinstance(node, bytes):
            return
        blocks: Iterable[int] = range(len(node.blocks))
        if len(names) <= FEW_NAMES:
            blocks = [block for name in names for block in _blocks_naming(node, name)]
        for block in blocks:
            self._open_block_at(node.starts[block])

    def _open_block_at(self, position: int) -> None:
        """Open the block of the member at a position. Added members belong to the last block."""
        block = min(bisect_right(self._starts, position), len(self._starts) - 1) - 1
        if block not in self._opened and isinstance(self._node, SplitContainer):
            self._add_block(block, self._starts[block], self._node.blocks[block].contents)

    def _add_block(self, block: int, first: int, contents: _Contents) -> None:
        members = _open(contents)
        self._opened.add(block)
        self._members.update(members)
        self._names.update(enumerate(members, first))
        self._positions.update(zip(members, range(first, first + len(members)), strict=True))

    def get(self, name: str) -> Node | None:
        return _as_node(self._members[name]) if name in self._members else None

    def put(self, name: str, value: Node) -> None:
        if name not in self._members:
            self._open_block_at(self._count)
            self._place(name, self._count)
            self._count += 1
        self._members[name] = _as_member(value)

    def remove(self, name: str) -> None:
        """Remove a member. As in Redis, the last member takes its position."""
        self._count -= 1
        self._open_block_at(self._count)
        self._place(self._names[self._count], self._positions[name])
        del self._members[name]

    def _place(self, name: str, position: int) -> None:
        self._names[position] = name
        self._positions[name] = position

    def finish(self) -> Node:
        """Return the changed object."""
        if isinstance(self._node, bytes):
            return _close(self._between(0, self._count))
        rewritten = {}
        for block in self._opened:
            is_last = block == len(self._node.blocks) - 1
            stop = self._count if is_last else min(self._starts[block + 1], self._count)
            rewritten[block] = _blocks_of(self._between(self._starts[block], stop))
        return _joined(OBJECT, _with_blocks(self._node, rewritten))

    def _between(self, start: int, stop: int) -> _Opened:
        return {name: self._members[name] for name in map(self._names.__getitem__, range(start, stop))}


def _with_indexes(node: Node, indexes: list[int], change: MemberChange) -> Node:
    """Change an array. The indexes descend, so that a removal does not move the elements that follow."""
    if isinstance(node, bytes):
        opened = _open(node)
        _change_indexes(opened, 0, indexes, change)
        return _close(opened)
    by_block: dict[int, list[int]] = {}
    for index in indexes:
        if index < node.starts[-1]:
            by_block.setdefault(bisect_right(node.starts, index) - 1, []).append(index)
    rewritten: dict[int, list[Block]] = {}
    for position, in_block in by_block.items():
        opened = _open(node.blocks[position].contents)
        _change_indexes(opened, node.starts[position], in_block, change)
        rewritten[position] = _blocks_of(opened)
    return _joined(ARRAY, _with_blocks(node, rewritten))


def _change_indexes(opened: _Opened, first: int, indexes: list[int], change: MemberChange) -> None:
    for index in indexes:
        if index - first >= len(opened):
            continue
        new = change(index, _as_node(opened[index - first]))
        if new is None:
            del opened[index - first]
        else:
            opened[index - first] = _as_member(new)


def _with_blocks(container: SplitContainer, rewritten: dict[int, list[Block]]) -> list[Block]:
    """Return the blocks of a container, with those at some positions replaced by any number of others."""
    blocks: list[Block] = []
    start = 0
    for position in sorted(rewritten):
        blocks += container.blocks[start:position]
        blocks += rewritten[position]
        start = position + 1
    return blocks + container.blocks[start:]


def spliced(node: Node, start: int, stop: int, inserted: Sequence[bytes] = ()) -> Node:
    """Return an array with `inserted` in place of the existing elements from `start` up to `stop`."""
    if isinstance(node, bytes):
        node = _split(node)
    if isinstance(node, bytes):
        opened = _open(node)
        opened[start:stop] = map(Raw, inserted)
        return _close(opened)
    count = len(node.blocks)
    first = min(bisect_right(node.starts, start), count) - 1
    last = min(bisect_right(node.starts, stop), count) - 1
    before = _open(node.blocks[first].contents)[: start - node.starts[first]]
    after = _open(node.blocks[last].contents)[stop - node.starts[last] :]
    middle = _blocks_of([*before, *map(Raw, inserted), *after])
    return _joined(ARRAY, node.blocks[:first] + middle + node.blocks[last + 1 :])
