"""Index that quickly finds the PSUBSCRIBE patterns that match a channel.

Applications often subscribe to one pattern for each worker or user, such as `worker:17:*`. Comparing a
message with thousands of patterns would take a millisecond. So the patterns are grouped by their *literal
prefix*, which is the text before the first wildcard, here `worker:17:`. A channel is compared only with the
patterns whose prefix it begins with. Patterns such as `*:17` have an empty prefix, and are still compared
with every channel.

The prefix is left out when a pattern is compiled, so `worker:17:*` and `worker:18:*` share one regular
expression. Compiling 5,000 such patterns separately would stall every node for half a second.
"""

from collections.abc import Callable, Iterable
from itertools import count
from typing import Final, NamedTuple

from ironkv.features.prefix_map import PrefixMap
from ironkv.state.commands.patterns import literal_prefix, matcher

PATTERN_NS: Final = 500
"""Estimated nanoseconds for comparing the channel of a message with one pattern."""


class _IndexedPattern[V](NamedTuple):
    number: int
    """Position in the order of addition."""
    text: bytes
    matches_rest: Callable[[bytes], object]
    value: V


class PatternIndex[V]:
    """Glob patterns, each with a value. Another thread may call `matching` during a change."""

    def __init__(self) -> None:
        self._groups: PrefixMap[dict[bytes, _IndexedPattern[V]]] = PrefixMap()
        """Patterns by their literal prefix, and then by their text."""
        self._numbers = count()
        self._prefixes: dict[bytes, bytes] = {}
        """Literal prefix of each pattern."""

    def __contains__(self, pattern: bytes) -> bool:
        return pattern in self._prefixes

    @property
    def sharing(self) -> int:
        """Number of patterns that have the same literal prefix as an earlier one."""
        return len(self._prefixes) - len(self._groups)

    def add(self, pattern: bytes, value: V) -> None:
        """Compile a pattern, and add it."""
        prefix = literal_prefix(pattern)
        compiled = _IndexedPattern(next(self._numbers), pattern, matcher(_rest(pattern, prefix)), value)
        self._groups.setdefault(prefix, {})[pattern] = compiled
        self._prefixes[pattern] = prefix

    def discard(self, pattern: bytes) -> None:
        """Remove a pattern if it is there."""
        prefix = self._prefixes.pop(pattern, None)
        if prefix is not None:
            del self._groups[prefix][pattern]
            if not self._groups[prefix]:
                del self._groups[prefix]

    def subset(self, patterns: Iterable[bytes]) -> PatternIndex[V]:
        """Return an index with only these of the patterns, without compiling them again."""
        subset: PatternIndex[V] = PatternIndex()
        for pattern in patterns:
            prefix = self._prefixes[pattern]
            subset._groups.setdefault(prefix, {})[pattern] = self._groups[prefix][pattern]
            subset._prefixes[pattern] = prefix
        return subset

    def matching(self, channel: bytes) -> list[tuple[bytes, V]]:
        """Return (pattern, value) for each pattern that matches a channel, in the order of their addition."""
        found: list[_IndexedPattern[V]] = []
        for prefix, group in self._groups.find(channel):
            rest = _rest(channel, prefix)
            # Use a copy: the event loop may change the patterns while a script's thread is here.
            found += [pattern for pattern in [*group.values()] if pattern.matches_rest(rest)]
        if not found:
            return []
        return [(pattern.text, pattern.value) for pattern in sorted(found)]

    def work_ns(self, channel: bytes) -> int:
        """Estimate the nanoseconds that `matching` takes for a channel."""
        return PATTERN_NS * sum(len(group) for _, group in self._groups.find(channel))


def _rest(text: bytes, prefix: bytes) -> bytes:
    """Return a pattern or a channel without its literal prefix, but keep the last byte of the prefix.

    For example, `worker:17:*` becomes `:*`. Without that byte, the pattern `a*` and the channel `a`, which
    match, would become `*` and the empty string. As in Redis, these two do not match.
    """
    return text[max(0, len(prefix) - 1) :]
