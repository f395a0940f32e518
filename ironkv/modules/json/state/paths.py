"""JsonPath: a compiled path, which finds values in a document or in its decoded form."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from msgspec import Raw, Struct

from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.effort import DECODE_BYTE_NS, MEMBER_NS, SCAN_BYTE_NS, Effort
from ironkv.modules.json.state.nodes import (
    ARRAY,
    OBJECT,
    Location,
    Member,
    Node,
    absolute_index,
    open_array,
    open_object,
)
from ironkv.modules.json.state.selectors import STEP_NS, PathRun, Selector
from ironkv.modules.json.state.text import Decoded, decode, encode

ENCODE_BYTE_NS: Final = 5
MATCH_BYTES: Final = 130
"""Memory for a match beside its text and the steps of its location."""

type PathMatch = tuple[Location, Node]


class DocumentReader:
    """Navigates one document's text for one request, and caches the arrays and objects that it has scanned.

    Without the cache, a search index with fifty fields would scan each document fifty times. The methods
    raise TooMuchEffort if the request exceeds its budget for CPU time or memory.
    """

    __slots__ = ("_decoded", "_opened", "effort", "root")

    def __init__(self, document: JsonDocument, effort: Effort) -> None:
        self.root = document.text()
        self.effort = effort
        self._opened: dict[Location, Any] = {}
        """The members of each opened container: a list, or a dict by name."""
        self._decoded: tuple[Location, Decoded] | None = None
        """The value that was decoded last."""

    def descend(self, steps: Sequence[Member]) -> tuple[Location, Node] | None:
        """Follow names and indexes from the root, and return the location and text of that value, or None.

        For example, `steps` is `("users", -1)` for `$.users[-1]`. The location has the same steps, with
        negative indexes resolved.
        """
        found = self.locate(steps)
        return None if found is None else (found[0], bytes(found[1]))

    def locate(self, steps: Sequence[Member]) -> tuple[Location, Node | Raw] | None:
        """Like `descend`, but return a view of the value's text instead of a copy."""
        self.effort.begin_path()
        location: Location = ()
        text: Node | Raw = self.root
        for member in steps:
            is_name = isinstance(member, str)
            if memoryview(text)[0] != (OBJECT if is_name else ARRAY):
                return None
            members = self._members(location, text, is_name)
            if isinstance(member, int):
                member = absolute_index(member, len(members))
                if member >= len(members):
                    return None
            elif member not in members:
                return None
            text = members[member]
            location = (*location, member)
        return location, text

    def _members(self, location: Location, text: Node | Raw, is_object: bool) -> Any:
        self.effort.open(len(text))
        members = self._opened.get(location)
        if members is None:
            self.effort.spend(SCAN_BYTE_NS * len(text))
            members = self._opened[location] = open_object(text) if is_object else open_array(text)
            self.effort.spend(MEMBER_NS * (4 + len(members)))
        return members

    def decoded(self, location: Location, node: Node) -> Decoded:
        """Return the value at a location as Python objects, which take five times its text, or more."""
        if self._decoded is None or self._decoded[0] != location:
            self.effort.spend(DECODE_BYTE_NS * len(node))
            self._decoded = location, decode(node)
        return self._decoded[1]


class JsonPath(Struct, frozen=True):
    """A path as `path_parser.compile_path` returns it."""

    steps: tuple[Member, ...]
    """The single names and indexes with which the path begins."""
    selectors: tuple[Selector, ...]
    """The rest. A path without it is *definite*: it has at most one match."""
    is_legacy: bool
    """Whether it is written without `$`. A command then replies with one value instead of all matches."""

    @property
    def is_root(self) -> bool:
        return not (self.steps or self.selectors)

    def find(self, reader: DocumentReader) -> list[PathMatch]:
        """Return the location and the JSON text of each match in a document, in the same order as Redis.

        One value can match several times, as with `$[0,0]`. Raises CommandError if a regular expression in a
        filter is too large, and TooMuchEffort if the path needs too much CPU time or memory.
        """
        effort = reader.effort
        start = reader.descend(self.steps)
        if start is None:
            return []
        prefix, node = start
        if not self.selectors:
            effort.retain(len(node))
            return [start]
        effort.open(len(node))
        matches: list[PathMatch] = []
        run = PathRun(partial(reader.decoded, (), reader.root), effort)
        for place in run.select(self.selectors, reader.decoded(prefix, node)):
            node = encode(place[0])
            members = []
            while place[1] is not None:
                members.append(place[2])
                place = place[1]
            location = (*prefix, *reversed(members))
            effort.spend(STEP_NS * (2 + len(location) // 4) + ENCODE_BYTE_NS * len(node))
            effort.retain(MATCH_BYTES + 8 * len(location) + len(node))
            matches.append((location, node))
        return matches

    def values(self, root: Decoded, effort: Effort | None = None) -> list[Decoded]:
        """Return the matching values in a document that is already decoded to Python objects.

        This is faster than `find` if many paths are evaluated on one small document. `effort` is the budget
        for CPU time and memory. Budgets grow with the size of the document, and the default is the smallest
        one. Raises TooMuchEffort if the budget is exceeded, and CommandError if a regular expression in a
        filter is too large.
        """
        value = root
        for step in self.steps:
            if type(value) is dict and step in value:
                value = value[step]
            elif type(value) is list and isinstance(step, int) and value and step < len(value):
                value = value[absolute_index(step, len(value))]
            else:
                return []
        if not self.selectors:
            return [value]
        run = PathRun(lambda: root, effort or Effort.limited(0))
        return [place[0] for place in run.select(self.selectors, value)]
