"""Editing: builds the root that a document has after changes at the matches of a path.

The old document stays as it is. So a write that fails at its tenth match has changed nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias

from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.nodes import OBJECT, Location, Member, Node, kind_of, with_members
from ironkv.modules.json.state.text import Decoded, encode, trimmed

DOCUMENT_BYTES_MAX: Final = 512 << 20
"""Maximum bytes of a document, as of a string."""


NodeChange: TypeAlias = Callable[[int, Node | None], Node | None]
"""(position among the locations, present value) -> new value. None is a missing or a removed value."""


class _Branch:
    """The locations at and below one value."""

    __slots__ = ("below", "positions")

    def __init__(self) -> None:
        self.positions: list[int] = []
        """Positions of the locations that end here."""
        self.below: dict[Member, _Branch] = {}


def edited(
    root: Node,
    locations: Sequence[Location],
    change: NodeChange,
    effort: Effort,
    *,
    outer_first: bool = False,
) -> Node | None:
    """Return the root after calling `change` for each location, or None if the root itself is removed.

    Each container is opened once, however many locations lie within it. Inner values are changed before the
    containers around them, because a change of an array may move its elements. With `outer_first` the order
    is the reverse. `change` gets None for a missing member of an existing object. Any other location that
    does not exist is skipped. Raises TooMuchEffort.
    """
    trunk = _Branch()
    for position, location in enumerate(locations):
        branch = trunk
        for member in location:
            if member not in branch.below:
                branch.below[member] = _Branch()
            branch = branch.below[member]
        branch.positions.append(position)
    effort.begin_path()
    return _visit(change, effort, outer_first, {0: trunk}, 0, root)


def _visit(
    change: NodeChange,
    effort: Effort,
    outer_first: bool,
    siblings: dict[Member, _Branch],
    member: Member,
    node: Node | None,
) -> Node | None:
    """Return a node after the changes of its branch.

    An inner function of `edited` would refer to itself, and that cycle would hold the written value.
    """
    branch = siblings[member]
    visit_below = partial(_visit, change, effort, outer_first, branch.below)
    if branch.below and node is not None and not outer_first:
        node = with_members(node, branch.below, visit_below, effort)
    for position in branch.positions:
        node = change(position, node)
    if branch.below and node is not None and outer_first:
        node = with_members(node, branch.below, visit_below, effort)
    return node


def outermost(locations: Iterable[Location]) -> list[Location]:
    """Return each location once, without those that lie within another one."""
    found: list[Location] = []
    # Two locations first differ within one container, so a name is never compared with an index.
    for location in sorted(locations):
        if not found or location[: len(found[-1])] != found[-1]:
            found.append(location)
    return found


def merged(node: Node | None, patch: Decoded, effort: Effort) -> Node:
    """Return a value with a merge patch applied (RFC 7396). Raises TooMuchEffort."""
    if type(patch) is not dict:
        return trimmed(encode(patch))
    if node is None or kind_of(node) != OBJECT:
        node = b"{}"

    def change(name: str, old: Node | None) -> Node | None:
        return None if patch[name] is None else merged(old, patch[name], effort)

    return with_members(node, patch, change, effort)
