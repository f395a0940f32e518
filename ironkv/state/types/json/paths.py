"""JsonPath: a compiled path, which finds values in a document or in its decoded form."""

from __future__ import annotations

from functools import partial
from typing import Final, TypeAlias

from msgspec import Struct

from ironkv.state.types.json.document import JsonDocument, Location
from ironkv.state.types.json.effort import Effort
from ironkv.state.types.json.nodes import Member, Node, SplitContainer, absolute_index
from ironkv.state.types.json.selectors import STEP_NS, PathRun, Selector, load
from ironkv.state.types.json.text import Decoded, encode

ENCODE_BYTE_NS: Final = 5
MATCH_BYTES: Final = 130
"""Memory for a match beside its text and the steps of its location."""

PathMatch: TypeAlias = tuple[Location, Node]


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

    def find(self, document: JsonDocument, effort: Effort) -> list[PathMatch]:
        """Return the matches in a document, in the order of Redis. A value may match several times.

        Raises CommandError for a regular expression that is too large, and TooMuchEffort.
        """
        effort.begin_path()
        start = document.descend(self.steps, effort)
        if start is None:
            return []
        prefix, node = start
        if not self.selectors:
            effort.hold(len(node))
            return [start]
        matches: list[PathMatch] = []
        names: dict[str, str] = {}
        run = PathRun(partial(load, document.root, effort), effort)
        for place in run.select(self.selectors, load(node, effort)):
            value = place[0]
            node = value if type(value) is SplitContainer else encode(value)
            members = []
            while place[1] is not None:
                member = place[2]
                # Each visit of a block decodes its names again. The locations would keep all these copies,
                # and a write would compare them letter by letter, many times for each match.
                if type(member) is str and (first := names.setdefault(member, member)) is not member:
                    effort.spend(len(member))
                    member = first
                members.append(member)
                place = place[1]
            location = (*prefix, *reversed(members))
            effort.spend(STEP_NS * (2 + len(location) // 4) + ENCODE_BYTE_NS * len(node))
            effort.hold(MATCH_BYTES + 8 * len(location) + len(node))
            matches.append((location, node))
        return matches

    def values(self, root: Decoded, effort: Effort | None = None) -> list[Decoded]:
        """Return the matches in a decoded document. This is faster than `find` for many paths on a small one.

        Raises CommandError as `find` does. The default `effort` is `Effort.limited(0)`.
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
