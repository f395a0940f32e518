"""Builds the new text of a JSON document after changes at the places that a path has matched.

The old document is never modified. So a write that fails at its tenth match has changed nothing.

A *node* is the JSON text of one value, and the *root* is the node of the whole document. A *location* is the
sequence of names and indexes that leads to a value, such as `("users", 0)`. A *container* is an array or an
object.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.nodes import OBJECT, Location, Member, Node, kind_of, with_members
from ironkv.modules.json.state.text import Decoded, encode, trimmed

DOCUMENT_BYTES_MAX: Final = 512 << 20
"""Maximum bytes of a document, as of a string."""


type NodeChange = Callable[[int, Node | None], Node | None]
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
    """Return a new document in which the value at each location is replaced by the result of `change`.

    `change` gets the location's index in `locations`, and the current value. It returns the new value, or
    None to remove the value. If the root itself is removed, the result is None. For a missing member of an
    existing object, `change` gets None as the current value, and may add the member. Any other location that
    does not exist is skipped.

    Inner values are changed before their containers, because changing an array may shift its elements.
    `outer_first` reverses that order. Each container is parsed only once, however many locations are inside
    it. Raises TooMuchEffort if `effort` reaches its limit.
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
    """Return `node` after applying all changes at and below it. This is the recursive part of `edited`.

    `node` is the value of `member`, a name or index in its container, and `siblings[member]` has the changes
    for it. This is not a function nested in `edited`, because a recursive closure forms a reference cycle,
    which would keep the written value in memory until the next garbage collection.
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
