"""Values of properties, and how they are converted and compared."""

from math import nan
from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.search.state.literals import format_number, parse_number, shown

type Scalar = float | bytes | None
"""A number, a string or null."""
type PropertyValue = Scalar | tuple[Scalar, ...]
"""A scalar, or a list such as `split` and TOLIST make. Lists are never nested."""

VALUE_BYTES: Final = 48
"""Memory of a value and of a reference to it, without the bytes of a string."""


class FirstString(bytes):
    """The first match of a JSON path, as a string that also remembers the other matches.

    It is used in queries with DIALECT 3. The steps of FT.AGGREGATE, such as APPLY, compute with the first
    match. But the reply shows `all_matches`, a JSON array of all matches.
    """

    all_matches: bytes


class FirstNumber(float):
    """The first match of a NUMERIC field in dialect 3, like `FirstString`."""

    all_matches: bytes


def size_of(value: PropertyValue) -> int:
    """Return the bytes that a value takes if it shares nothing with other values."""
    if type(value) is bytes:
        return VALUE_BYTES + len(value)
    if type(value) is float or value is None:
        return VALUE_BYTES
    if isinstance(value, FirstString | FirstNumber):
        return 10 * VALUE_BYTES + 2 * len(value.all_matches)
    assert isinstance(value, tuple)
    return VALUE_BYTES + sum(map(size_of, value))


def elements_of(value: PropertyValue) -> tuple[Scalar, ...]:
    """Return the elements of a list. Any other value is its own only element."""
    return value if isinstance(value, tuple) else (value,)


def as_number(value: PropertyValue) -> float | None:
    """Return a number, or the number that a string spells. Return None for all else."""
    if isinstance(value, float):
        return value
    return parse_number(value) if isinstance(value, bytes) else None


def as_string(value: PropertyValue) -> bytes:
    """Convert a value to a string. Numbers are formatted as in a reply, and null and lists give `b""`."""
    if isinstance(value, bytes):
        return value
    return format_number(value) if isinstance(value, float) else b""


def as_key(value: Scalar) -> Scalar:
    """Return a value for use as a dict key. All NaNs become one object, because NaN does not equal itself."""
    return value if value == value else nan


def in_reply(value: PropertyValue) -> object:
    """Return a value as a reply shows it. Numbers are strings in both protocols."""
    if type(value) is bytes or value is None:
        return value
    if type(value) is float:
        return format_number(value)
    if isinstance(value, FirstString | FirstNumber):
        return value.all_matches
    assert isinstance(value, tuple)
    return tuple(map(in_reply, value))


def compare(left: PropertyValue, right: PropertyValue) -> int:
    """Compare two values as Redis does, and return -1, 0 or 1 for less, equal or greater.

    Null is less than every other value, and a list compares as its first element. Comparing a number with a
    string converts the string to a number, and raises CommandError if that fails.
    """
    left = _first(left)
    right = _first(right)
    if left is None or right is None:
        return (left is not None) - (right is not None)
    if isinstance(left, bytes) and isinstance(right, bytes):
        return (left > right) - (left < right)
    one = _compared_number(left)
    other = _compared_number(right)
    return (one > other) - (one < other)


def are_equal(left: PropertyValue, right: PropertyValue) -> bool:
    """Return whether `compare` gives 0. A string that is no number simply differs from every number."""
    try:
        return not compare(left, right)
    except CommandError:
        return False


def sort_key(value: PropertyValue, *, descending: bool) -> tuple[int, float | bytes]:
    """Return a key by which numbers sort below strings. Null and NaN come last in the given direction."""
    first = _first(value)
    if first is None or first != first:
        return (-1 if descending else 2), 0.0
    return isinstance(first, bytes), first


def _first(value: PropertyValue) -> Scalar:
    if isinstance(value, tuple):
        return value[0] if value else None
    return value


def _compared_number(value: float | bytes) -> float:
    number = as_number(value)
    if number is None:
        raise CommandError(f"Error converting string '{shown(as_string(value))}' to number")
    return number
