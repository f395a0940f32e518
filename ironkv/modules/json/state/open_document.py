"""A copy of a JSON document in which many values are set one after the other, as by JSON.MSET.

`editing.edited` scans and rebuilds the text for each change. For 8,000 paths in one document, that would be
8,000 scans of a growing text. Here an array or object stays open once a location has led through it, and the
text is built once, at the end.
"""

from typing import Any

from msgspec import Raw

from ironkv.modules.json.state.nodes import (
    ARRAY,
    OBJECT,
    Location,
    Member,
    Node,
    closed,
    open_array,
    open_object,
)
from ironkv.modules.json.state.text import encode


class OpenDocument:
    """A tree whose values are either text (`Raw`), or lists and dicts of such values."""

    def __init__(self, root: Node) -> None:
        self._top: list[Any] = [Raw(root)]
        """Container of the root, so that the root is opened like any other value."""
        self.size = len(root)
        """Bytes that the document's text would have now."""

    def set(self, location: Location, value: Node, *, may_add: bool) -> None:
        """Replace the value at a location, if it exists. With `may_add`, also add a member to an object."""
        container: Any = self._top
        member: Member = 0
        for inner in location:
            if not _has(container, member):
                return
            container[member] = _opened(container[member])
            container = container[member]
            member = inner
        if _has(container, member):
            old = container[member]
            self.size += len(value) - len(old if isinstance(old, Raw) else encode(old))
        elif may_add and isinstance(container, dict) and isinstance(member, str):
            self.size += bool(container) + len(encode(member)) + 1 + len(value)  # with `,` and `:`
        else:
            return
        container[member] = Raw(value)

    def text(self) -> Node:
        """Return the text of the document."""
        root = self._top[0]
        return bytes(root) if isinstance(root, Raw) else closed(root)


def _has(container: object, member: Member) -> bool:
    if isinstance(container, list):
        return isinstance(member, int) and member < len(container)
    return isinstance(container, dict) and member in container


def _opened(value: object) -> object:
    """Return the members of an array or object that is still text. Return any other value as it is."""
    if not isinstance(value, Raw):
        return value
    kind = memoryview(value)[0]
    if kind == ARRAY:
        return open_array(value)
    return open_object(value) if kind == OBJECT else value
