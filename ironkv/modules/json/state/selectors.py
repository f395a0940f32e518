"""Evaluates the segments of a JSONPath, such as `.name`, `[1:3]`, `..` and `[?(@.price < 5)]`.

Each segment is a *selector*, and works on JSON that is decoded to Python objects. The rules are those of
RedisJSON 8.4, which differ from RFC 9535 in some details. A negative index that points before the start of an
array selects the first element. And if the two sides of a comparison match several values, the comparison is
true if it is true for any pair of them.
"""

import operator
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol

from msgspec import Struct

from ironkv.errors import LimitExceeded
from ironkv.modules.json.state.effort import Effort, TooMuchEffort
from ironkv.modules.json.state.nodes import Member, absolute_index
from ironkv.modules.json.state.text import Decoded

STEP_NS: Final = 500
"""Work to pass one value to a selector, or to compare two values."""
OPERAND_BYTES: Final = 8
"""Memory for each value of an operand that begins with `$`."""

PATTERN_SIZE_MAX: Final = 2_000
"""Maximum `_pattern_size` of a regular expression."""
PROGRAM_BYTES_MAX: Final = 4 << 20
"""Memory that RE2 may use for an expression of a read or on a draft. Applying a write gets twice as much.

A class of hundreds of letters that is repeated hundreds of times reaches this limit. The exact point may
differ between versions and CPUs. Without the margin, a write that the leader has accepted could fail on
another replica.
"""
UNICODE_CLASS_SIZE: Final = 40
"""Factor for the size of an expression with a class such as `\\pL`, which compiles to a large program."""
INSTRUCTIONS_PER_UNIT: Final = 8
"""Instructions of a compiled program that take about as long to compile as one unit of size."""
COMPILE_NS: Final = 10_000
MATCH_BYTE_NS: Final = 5
"""Work for each unit of an expression's size: to compile it, and for each byte that it searches."""

type Place = tuple[Decoded, Any, Any]
"""A value that a selector has found: (value, place of its container, its name or index there).

The last two are None for the value at which the search began.
"""

_TOO_LARGE: Final = "ERR the regular expression in this path is too large"
_CONTAINER_TYPES: Final = (dict, list)
_NUMBER_TYPES: Final = (int, float)
_MISSING: Final = sentinel("_MISSING")
_repetitions: Final = re.compile(r"(\)|\\E|)\{([0-9]{1,4}),?([0-9]{0,4})\}").findall
"""Finds counted repetitions. Group 1 is set behind a group, or behind a quote, whose end may hide a group."""
_match_refused_counts: Final = re.compile(rb"invalid repetition size: \{([0-9]+),?([0-9]*)\}").match
"""Matches RE2's error for `{2,1}`, and for more than 1,000 repetitions, also in groups within each other."""
_match_length_check: Final = re.compile(r"\^[^|(*+?{]+\{[0-9]+,?[0-9]*\}\$?").fullmatch
"""Matches an expression such as `^.{0,255}$`: it begins at the start, and has no choice but where to end."""


class PathRun:
    """One evaluation of a path on one document."""

    __slots__ = ("_compiled", "_from_root", "_load_root", "effort")

    def __init__(self, load_root: Callable[[], Decoded], effort: Effort) -> None:
        self._load_root = load_root
        self.effort = effort
        self._from_root: dict[int, list[Decoded]] = {}
        """Values of the operands that begin with `$`, by their identity. They are the same for each test."""
        self._compiled: tuple[str, int, Any] | None = None
        """The last regular expression: its text, its size, and its compiled form or None if it is invalid."""

    def select(self, selectors: Sequence[Selector], start: Decoded) -> Iterator[Place]:
        """Yield what these selectors find, one after the other, from a value. Raises CommandError."""
        # An iterator for each selector takes the place of recursion, whose limit a long path would exceed.
        pending: list[Iterator[Place]] = [iter([(start, None, None)])]
        spend = self.effort.spend
        while pending:
            for place in pending[-1]:
                spend(STEP_NS)
                if len(pending) > len(selectors):
                    yield place
                elif type(place[0]) in _CONTAINER_TYPES:  # no selector finds anything in other values
                    pending.append(selectors[len(pending) - 1].select(place, self))
                    break
            else:
                pending.pop()

    def values_from_root(self, selectors: Sequence[Selector]) -> list[Decoded]:
        """Return the values of an operand that begins with `$`."""
        if id(selectors) not in self._from_root:
            values = []
            for value, _, _ in self.select(selectors, self._load_root()):
                self.effort.retain(OPERAND_BYTES)
                values.append(value)
            self._from_root[id(selectors)] = values
        return self._from_root[id(selectors)]

    # -- comparisons

    def are_equal(self, one: Decoded, other: Decoded) -> bool:
        """Return whether two values are equal. 1 equals 1.0, but not `true`, and names have no order."""
        self.effort.spend(STEP_NS)
        if type(one) not in _CONTAINER_TYPES:
            return self.are_comparable(one, other) and bool(one == other)
        if type(one) is not type(other) or len(one) != len(other):
            return False
        for member, first in _members(one):
            found = _member(other, member)
            if found is None or not self.are_equal(first, found[1]):
                return False
        return True

    def are_comparable(self, one: Decoded, other: Decoded) -> bool:
        """Return whether both values are numbers, or have the same type and are no containers."""
        kind = type(one)
        if kind in _NUMBER_TYPES:
            return type(other) in _NUMBER_TYPES
        if kind is str:
            self.effort.spend(len(one))
        return kind is type(other) and kind not in _CONTAINER_TYPES

    def matches_pattern(self, text: Decoded, pattern: Decoded) -> bool:
        """Implement the filter operator `=~`: return whether the regex `pattern` occurs in `text`.

        As in Redis, an invalid expression matches nothing. This uses RE2, which runs in linear time. With
        Python's `re`, a pattern such as `(a+)+$` could block every replica indefinitely.
        """
        if type(text) is not str or type(pattern) is not str:
            return False
        if self._compiled is None or self._compiled[0] != pattern:
            self._compiled = pattern, *self._program_of(pattern)
        _, size, compiled = self._compiled
        data = text.encode()
        self.effort.spend_in_one_call(10 * STEP_NS + MATCH_BYTE_NS * size * len(data))
        return compiled is not None and compiled.search(data) is not None

    def _program_of(self, pattern: str) -> tuple[int, Any]:
        """Return the size by which a search is charged, and the result of `_compile`. Raises CommandError."""
        size = _pattern_size(pattern)
        if size > PATTERN_SIZE_MAX:
            raise LimitExceeded(_TOO_LARGE)
        self.effort.spend(COMPILE_NS * (size + 10))
        compiled = _compile(pattern, PROGRAM_BYTES_MAX if self.effort.is_limited else 2 * PROGRAM_BYTES_MAX)
        if compiled is None:
            return size, None
        # The text does not show the size of a program: a repeated class has instructions for all its letters,
        # in each repetition.
        compiled_size = max(size, compiled.programsize // INSTRUCTIONS_PER_UNIT)
        self.effort.spend(COMPILE_NS * (compiled_size - size))
        if _has_unicode_class(pattern) or _match_length_check(pattern):  # each byte meets few instructions
            return compiled_size, compiled
        # A search may try every instruction at every byte, as for `a[acegi]{0,900}b` in a text of `a`.
        return max(size, compiled.programsize), compiled


def _members(container: Decoded) -> Iterator[tuple[Member, Decoded]]:
    """Return the members of an array or an object."""
    return iter(container.items()) if type(container) is dict else enumerate(container)


def _member(container: Decoded, member: Member) -> tuple[Member, Decoded] | None:
    """Return a member's name or absolute index with its value, or None if there is no such member."""
    if type(container) is dict:
        return (member, container[member]) if member in container else None
    if isinstance(member, str):
        return None
    index = absolute_index(member, len(container))
    return (index, container[index]) if index < len(container) else None


def _pattern_size(pattern: str) -> int:
    """Return about the length that an expression has with its counted repetitions written out."""
    size = len(pattern)
    for after_group, minimum, maximum in _repetitions(pattern[:PATTERN_SIZE_MAX]):
        count = max(1, int(minimum), int(maximum or 0))
        size = size * count if after_group else size + count
    if _has_unicode_class(pattern):
        size *= UNICODE_CLASS_SIZE
    return size


def _has_unicode_class(pattern: str) -> bool:
    return "\\p" in pattern or "\\P" in pattern


def _compile(pattern: str, memory_bytes: int) -> Any:
    """Compile a regular expression with RE2, and return None if its syntax is invalid.

    A valid expression that exceeds a limit of RE2 raises CommandError instead. Returning None would silently
    match nothing, although Redis finds matches. Raises ImportError if RE2 cannot be loaded.
    """
    try:
        import re2
    except OSError as error:  # such as a lack of file descriptors. Apply must know that only this node fails
        raise ImportError(f"re2 cannot be loaded: {error}") from error

    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    options.max_mem = memory_bytes
    try:
        return re2.compile(pattern.encode(), options)
    except re2.error as error:
        reason = error.args[0]
        if reason.startswith(b"pattern too large"):
            # Unlike other errors, this one keeps a write out of the log.
            raise TooMuchEffort("memory", f"a regular expression may take {memory_bytes >> 20} MB") from None
        counts = _match_refused_counts(reason)
        if counts is not None and int(counts[1]) <= int(counts[2] or counts[1]):
            raise LimitExceeded(_TOO_LARGE) from None
        return None
    finally:
        re2.purge()  # its cache would keep 128 expressions with up to 8 MB each


# -- selectors


class Selector(Protocol):
    """One part of a path."""

    def select(self, place: Place, run: PathRun) -> Iterator[Place]:
        """Yield the values that this part selects from an array or an object, in the order of the matches."""


class Named(Struct, frozen=True):
    """`.a`, `['a','b']`, `[0]` or `[0,-1]`."""

    members: tuple[Member, ...]

    def select(self, place: Place, run: PathRun) -> Iterator[Place]:
        run.effort.spend(STEP_NS * len(self.members))
        for member in self.members:
            if (found := _member(place[0], member)) is not None:
                yield found[1], place, found[0]


class Wildcard(Struct, frozen=True):
    """`.*` or `[*]`."""

    def select(self, place: Place, run: PathRun) -> Iterator[Place]:
        for member, value in _members(place[0]):
            yield value, place, member


class ArraySlice(Struct, frozen=True):
    """`[start:stop:step]`, with a positive step."""

    bounds: slice

    def select(self, place: Place, run: PathRun) -> Iterator[Place]:
        array = place[0]
        if type(array) is list:
            for index in range(len(array))[self.bounds]:
                yield array[index], place, index


class Descent(Struct, frozen=True):
    """`..`: the container itself, and all containers within it. Another selector always follows."""

    def select(self, place: Place, run: PathRun) -> Iterator[Place]:
        yield place
        pending = [(place, _members(place[0]))]
        while pending:
            container, members = pending[-1]
            for member, value in members:
                run.effort.spend(STEP_NS // 2)
                if type(value) in _CONTAINER_TYPES:
                    inner = value, container, member
                    yield inner
                    pending.append((inner, _members(value)))
                    break
            else:
                pending.pop()


class PathFilter(Struct, frozen=True):
    """`[?(condition)]`: the members for which the condition holds."""

    condition: FilterCondition

    def select(self, place: Place, run: PathRun) -> Iterator[Place]:
        for member, value in _members(place[0]):
            if self.condition.is_true_for(value, run):
                yield value, place, member


# -- conditions of filters


class FilterOperand(Struct, frozen=True):
    """A constant, or a path that begins at the tested value (`@`) or at the root (`$`)."""

    origin: str
    """`@`, `$`, or empty for a constant."""
    selectors: tuple[Selector, ...] = ()
    constant: Decoded = None

    def values(self, tested: Decoded, run: PathRun) -> Iterable[Decoded]:
        if not self.origin:
            return (self.constant,)
        if self.origin == "$":
            return run.values_from_root(self.selectors)
        if not self.selectors:
            return (tested,)
        return map(operator.itemgetter(0), run.select(self.selectors, tested))


class FilterCondition(Protocol):
    def is_true_for(self, tested: Decoded, run: PathRun) -> bool: ...


class Existence(Struct, frozen=True):
    """An operand alone, such as `@.a`. It holds if the operand has any value, even `false` or `null`."""

    operand: FilterOperand

    def is_true_for(self, tested: Decoded, run: PathRun) -> bool:
        run.effort.spend(2 * STEP_NS)
        return next(iter(self.operand.values(tested, run)), _MISSING) is not _MISSING


_ORDERINGS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class FilterComparison(Struct, frozen=True):
    """Two operands with `==`, `!=`, `<`, `<=`, `>`, `>=` or `=~` between them."""

    left: FilterOperand
    relation: str
    right: FilterOperand

    def is_true_for(self, tested: Decoded, run: PathRun) -> bool:
        run.effort.spend(3 * STEP_NS)
        # `!=` is the negation of `==`, so it also holds if an operand has no value.
        is_negated = self.relation == "!="
        for left in self.left.values(tested, run):
            for right in self.right.values(tested, run):
                if self._relates(left, right, run):
                    return not is_negated
        return is_negated

    def _relates(self, left: Decoded, right: Decoded, run: PathRun) -> bool:
        if self.relation in ("==", "!="):
            return run.are_equal(left, right)
        run.effort.spend(STEP_NS)
        if self.relation == "=~":
            return run.matches_pattern(left, right)
        if not run.are_comparable(left, right):
            return False
        if left is None:
            return "=" in self.relation
        return _ORDERINGS[self.relation](left, right)


class Alternatives(Struct, frozen=True):
    """Conditions joined by `&&` within each group, and by `||` between the groups."""

    groups: tuple[tuple[FilterCondition, ...], ...]

    def is_true_for(self, tested: Decoded, run: PathRun) -> bool:
        for group in self.groups:
            run.effort.spend(STEP_NS)
            for condition in group:
                if not condition.is_true_for(tested, run):
                    break
            else:
                return True
        return False
