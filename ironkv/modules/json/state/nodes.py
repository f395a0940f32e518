"""Reads and replaces the members of JSON arrays and objects, working directly on their text.

A *node* is the JSON text of one value in a document. A *container* is an array or an object. To *open* a
container means to scan its text once to find where each member begins and ends, without decoding the members.
A change replaces some of the members, and then *closes* the container, which joins the members into a new
text.
"""

from collections.abc import Callable, Collection
from typing import Any, Final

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

type Node = bytes
type Member = str | int
"""The name of an object's member, or the index of an array's element."""
type Location = tuple[Member, ...]
"""The names and absolute indexes that lead from the root of a document to one of its values."""
type MemberChange = Callable[[Any, Node | None], Node | None]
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
    """Convert an array index that may be negative to a position. As in Redis, -5 of 3 elements gives 0."""
    return index if index >= 0 else max(0, count + index)


def with_members(node: Node, members: Collection[Member], change: MemberChange, effort: Effort) -> Node:
    """Return a copy of an array or object in which each of `members` is replaced by the result of `change`.

    `members` has names for an object, or indexes for an array. `change` gets the name or index and the
    current value, and returns the new value, or None to remove the member.

    Indexes refer to the array before any removal, and indexes beyond its end are ignored. Names are processed
    in the given order. For a name that the object does not have, `change` gets None, and a value that it
    returns is appended. Names for an array, and indexes for an object, are ignored. Raises TooMuchEffort.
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
    """Return the order of an object's member names after some members were added or removed.

    Each name in `added_or_removed` is removed if it is in `names`, and is appended otherwise. As in Redis,
    the last member moves into the position of a removed one, so removing `a` from `a b c` gives `c b`.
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
