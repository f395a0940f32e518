"""Nodes: the values within a document, and the operations on the members of arrays and objects.

A node is canonical text. A *container*, which is an array or an object, is *opened* to reach its members: one
pass over its text finds where each member begins and ends, and decodes none of them. A change replaces some
members, and *closes* the container into a new text.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import Raw

from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.text import encode, trimmed

ARRAY: Final = ord("[")
OBJECT: Final = ord("{")
STRING: Final = ord('"')
CONTAINERS: Final = b"[{"
BOOLEANS: Final = b"tf"
NUMBERS: Final = b"-0123456789"
"""Results of `kind_of`."""

Node: TypeAlias = bytes
Member: TypeAlias = str | int
"""The name of an object's member, or the index of an array's element."""
Location: TypeAlias = tuple[Member, ...]
"""The names and absolute indexes that lead from the root of a document to one of its values."""
MemberChange: TypeAlias = Callable[[Any, Node | None], Node | None]
"""(name or index, present value) -> new value. None stands for a member that is missing, or is removed."""

open_array: Final = msgspec.json.Decoder(list[Raw]).decode
open_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode
"""Return the members of a container. Each `Raw` is a view of the container's text, and no copy."""


def kind_of(node: Node) -> int:
    """Return the first byte of a node's text, which tells its type."""
    return node[0]


def closed(members: list[Raw] | dict[str, Raw]) -> Node:
    """Return the array or the object with these members."""
    return trimmed(encode(members))


def count_members(container: Node) -> int:
    """Return the number of elements of an array, or of members of an object."""
    return len(open_array(container) if kind_of(container) == ARRAY else open_object(container))


def absolute_index(index: int, count: int) -> int:
    """Return the position that an index in a path means. As in Redis, one before the start means 0."""
    return index if index >= 0 else max(0, count + index)


def with_members(node: Node, members: Collection[Member], change: MemberChange, effort: Effort) -> Node:
    """Return a container in which `change` has replaced these members. Raises TooMuchEffort.

    All indexes refer to the array as it was before. The members of an object are changed in the given order,
    and a missing one is added at the end if `change` returns a value for it. Other members that the node
    cannot have are ignored.
    """
    kind = kind_of(node)
    if kind not in CONTAINERS:
        return node
    effort.open(len(node))
    if kind == OBJECT:
        names = [name for name in members if isinstance(name, str)]
        return closed(_with_names(open_object(node), names, change))
    indexes = sorted((index for index in members if isinstance(index, int)), reverse=True)
    return closed(_with_indexes(open_array(node), indexes, change))


def _with_indexes(elements: list[Raw], indexes: list[int], change: MemberChange) -> list[Raw]:
    removed = set()
    for index in indexes:
        if index >= len(elements):
            continue
        new = change(index, bytes(elements[index]))
        if new is None:
            removed.add(index)  # `del` would move all later elements, again for each index
        else:
            elements[index] = Raw(new)
    if not removed:
        return elements
    return [element for index, element in enumerate(elements) if index not in removed]


def _with_names(members: dict[str, Raw], names: list[str], change: MemberChange) -> dict[str, Raw]:
    count_before = len(members)
    added_or_removed = []
    for name in names:
        old = members.get(name)
        new = change(name, None if old is None else bytes(old))
        if new is not None:
            members[name] = Raw(new)
        if (old is None) != (new is None):
            added_or_removed.append(name)
    if len(added_or_removed) == len(members) - count_before:  # nothing was removed
        return members
    return {name: members[name] for name in _reordered(list(members)[:count_before], added_or_removed)}


def _reordered(names: list[str], added_or_removed: list[str]) -> list[str]:
    """Return an object's names after each of some others was removed if present, and added otherwise.

    As in Redis, the last member takes the position of a removed one. So removing `a` from `a b c` gives
    `c b`.
    """
    positions = {name: position for position, name in enumerate(names)}
    for name in added_or_removed:
        position = positions.get(name)
        if position is None:
            positions[name] = len(names)
            names.append(name)
        else:
            last = names[-1]
            names[position] = last
            positions[last] = position
            names.pop()
    return names
