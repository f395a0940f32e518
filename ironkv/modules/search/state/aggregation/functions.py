"""Built-in functions for the expressions of FT.AGGREGATE, such as `substr`, `log` and `timefmt`.

The first parameter of each function is the aggregation's memory and CPU budget (`Allowance`). A function
charges the size of its result to that budget before it allocates the result. As in Redis, lengths and offsets
are in bytes, and `upper` and `lower` change only ASCII letters.

https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/aggregations/
"""

import math
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.modules.search.state.aggregation import times
from ironkv.modules.search.state.aggregation.allowance import Allowance
from ironkv.modules.search.state.aggregation.values import (
    VALUE_BYTES,
    PropertyValue,
    as_number,
    as_string,
    size_of,
)
from ironkv.modules.search.state.literals import is_on_earth, shown
from ironkv.state.types.geohash import Place, distance

STEP_NS: Final = 200
"""Work of one turn of a loop over the parts of a string."""

_PLACEHOLDER: Final = re.compile(rb"%(.?)", re.DOTALL)
_PLACE_BYTES_MAX: Final = 128
_OFFSET_MAX: Final = 2.0**62


class BuiltInFunction(Struct, frozen=True):
    compute: Callable[..., PropertyValue]
    """(allowance, value of each argument) -> result. Raises CommandError."""
    fewest: int = 1
    most: int = 1
    """Limits of the number of arguments."""
    work_ns: int = 500
    """Work of a call with short arguments."""


def _string(function: str, position: int, value: PropertyValue) -> bytes:
    if not isinstance(value, bytes):
        raise CommandError(f"Invalid type for argument {position} in function '{function}'. Expected string")
    return value


# -- numbers


def _of_number(compute: Callable[[float], float], allowance: Allowance, value: PropertyValue) -> float:
    """Apply a function as C does: NaN outside of its domain, and infinity for an overflow."""
    number = as_number(value)
    if number is None:
        return math.nan
    try:
        return float(compute(number))
    except OverflowError:  # of `exp`, or of rounding an infinite number
        return math.copysign(math.inf, number)
    except ValueError:
        return -math.inf if number == 0 else math.nan  # only a logarithm fails for 0


def _to_number(allowance: Allowance, value: PropertyValue) -> float:
    number = as_number(value)
    if number is None:
        raise CommandError(f"to_number: cannot convert string '{shown(as_string(value))}'")
    return number


# -- strings


def _to_str(allowance: Allowance, value: PropertyValue) -> bytes:
    return bytes(as_string(value))


def _with_case(convert: Callable[[bytes], bytes], allowance: Allowance, text: PropertyValue) -> bytes | None:
    if not isinstance(text, bytes):
        return None
    allowance.make(size_of(text))
    return convert(text)


def _strlen(allowance: Allowance, text: PropertyValue) -> float:
    return float(len(_string("strlen", 0, text)))


def _startswith(allowance: Allowance, text: PropertyValue, prefix: PropertyValue) -> float:
    return float(_string("startswith", 0, text).startswith(_string("startswith", 1, prefix)))


def _contains(allowance: Allowance, text: PropertyValue, part: PropertyValue) -> float:
    """Return the number of places where `part` begins. They may overlap, so `bytes.count` does not do."""
    text = _string("contains", 0, text)
    part = _string("contains", 1, part)
    if len(part) <= 1:
        return float(text.count(part))
    count = 0
    at = text.find(part)
    while at >= 0:
        allowance.spend(STEP_NS + 4 * len(part))
        count += 1
        at = text.find(part, at + 1)
    return float(count)


def _substr(allowance: Allowance, text: PropertyValue, offset: PropertyValue, count: PropertyValue) -> bytes:
    """Return a part of a string. A negative offset or count is measured from the end."""
    if not isinstance(text, bytes):
        raise CommandError("Invalid type for substr. Expected string")
    start = _offset(1, offset)
    if start < 0:  # as in Redis, an offset before the beginning selects nothing
        start = len(text) + start if -start <= len(text) else len(text)
    length = _offset(2, count)
    allowance.make(VALUE_BYTES + (min(length, len(text)) if length >= 0 else len(text)))
    return text[start : start + length] if length >= 0 else text[start:length]


def _offset(position: int, value: PropertyValue) -> int:
    if not isinstance(value, float) or math.isnan(value):
        raise CommandError(f"Invalid type for argument {position} in function 'substr'. Expected number")
    return int(max(-_OFFSET_MAX, min(value, _OFFSET_MAX)))


def _format(allowance: Allowance, template: PropertyValue, *values: PropertyValue) -> bytes:
    """Replace each `%s` by the next value, and each `%%` by `%`."""
    template = _string("format", 0, template)
    # `sub` collects all pieces before it joins them, and each placeholder adds two.
    allowance.make(size_of(template) + 2 * VALUE_BYTES * template.count(b"%") + sum(map(size_of, values)))
    remaining = [*reversed(values)]

    def replacement(placeholder: re.Match[bytes]) -> bytes:
        if placeholder[1] == b"%":
            return b"%"
        if not placeholder[1]:
            raise CommandError("Bad format string!")
        if not remaining:
            raise CommandError("Not enough arguments for format")
        if placeholder[1] != b"s":
            raise CommandError("Unknown format specifier passed")
        value = remaining.pop()
        return b"(null)" if value is None else as_string(value)

    return bytes(_PLACEHOLDER.sub(replacement, template))


def _split(
    allowance: Allowance, text: PropertyValue, separators: PropertyValue = b",", trimmed: PropertyValue = b" "
) -> PropertyValue:
    """Split at each of the separators, and trim the parts. Empty parts are left out."""
    text = _string("split", 0, text)
    separators = _different_bytes(_string("split", 1, separators))
    trimmed = _different_bytes(_string("split", 2, trimmed))
    allowance.make(3 * size_of(text))
    parts = [text]
    if separators:
        separator = separators[:1]
        text = text.translate(bytes.maketrans(separators, separator * len(separators)))
        allowance.make(2 * VALUE_BYTES * text.count(separator))
        parts = text.split(separator)
    return tuple(bytes(bare) for part in parts if (bare := part.strip(trimmed)))


def _different_bytes(text: bytes) -> bytes:
    """Remove repeated bytes from a long set of characters, because `strip` scans the set for each byte."""
    if len(text) <= 256:
        return text
    every = bytes(range(256))
    return every.translate(None, every.translate(None, text))


# -- times


def _of_time(
    compute: Callable[[float, time.struct_time], float], allowance: Allowance, value: PropertyValue
) -> float | None:
    """Call `compute` with a Unix time and its UTC date. Return None for a negative or invalid time."""
    seconds = as_number(value)
    if seconds is None or seconds < 0 or (parts := times.parts_of(seconds)) is None:
        return None
    return float(compute(seconds, parts))


def _start_of_month(seconds: float, parts: time.struct_time) -> float:
    return (seconds // times.DAY_S + 1 - parts.tm_mday) * times.DAY_S


def _timefmt(allowance: Allowance, value: PropertyValue, template: PropertyValue = b"%FT%TZ") -> bytes | None:
    template = _string("timefmt", 1, template)
    seconds = as_number(value)
    allowance.make(times.TEXT_BYTES_MAX)
    return None if seconds is None else times.format_time(seconds, template)


def _parsetime(allowance: Allowance, text: PropertyValue, template: PropertyValue) -> float | None:
    template = _string("parsetime", 1, template)
    allowance.spend(5 * STEP_NS * min(len(template), times.TEXT_BYTES_MAX))
    return times.parse_time(_string("parsetime", 0, text), template)


def _time_function(compute: Callable[[float, time.struct_time], float]) -> BuiltInFunction:
    return BuiltInFunction(partial(_of_time, compute), work_ns=1_500)


# -- places


def _geodistance(allowance: Allowance, *values: PropertyValue) -> float:
    """Return the meters between two places, each of which is two numbers or a string `longitude,latitude`."""
    coordinates: list[float | None] = []
    for value in values:
        if isinstance(value, bytes) and len(value) <= _PLACE_BYTES_MAX:
            coordinates += map(as_number, value.replace(b",", b" ", 1).split())
        else:
            coordinates.append(as_number(value))
    numbers = [each for each in coordinates if each is not None]
    if len(numbers) != 4 or len(coordinates) != 4:
        return math.nan
    one: Place = numbers[0], numbers[1]
    other: Place = numbers[2], numbers[3]
    if not (is_on_earth(one) and is_on_earth(other)):
        return math.nan
    return round(distance(one, other), 2)


FUNCTIONS: Final = {
    b"abs": BuiltInFunction(partial(_of_number, abs)),
    b"ceil": BuiltInFunction(partial(_of_number, math.ceil)),
    b"floor": BuiltInFunction(partial(_of_number, math.floor)),
    b"exp": BuiltInFunction(partial(_of_number, math.exp)),
    b"log": BuiltInFunction(partial(_of_number, math.log)),
    b"log2": BuiltInFunction(partial(_of_number, math.log2)),
    b"sqrt": BuiltInFunction(partial(_of_number, math.sqrt)),
    b"to_number": BuiltInFunction(_to_number),
    b"to_str": BuiltInFunction(_to_str),
    b"lower": BuiltInFunction(partial(_with_case, bytes.lower)),
    b"upper": BuiltInFunction(partial(_with_case, bytes.upper)),
    b"strlen": BuiltInFunction(_strlen),
    b"startswith": BuiltInFunction(_startswith, 2, 2),
    b"contains": BuiltInFunction(_contains, 2, 2),
    b"substr": BuiltInFunction(_substr, 3, 3, 2_000),
    b"format": BuiltInFunction(_format, 1, 65_535, 2_000),
    b"split": BuiltInFunction(_split, 1, 3, 3_000),
    b"timefmt": BuiltInFunction(_timefmt, 1, 2, 2_000),
    b"parsetime": BuiltInFunction(_parsetime, 2, 2, 3_000),
    b"minute": _time_function(lambda seconds, parts: seconds - seconds % 60),
    b"hour": _time_function(lambda seconds, parts: seconds - seconds % 3_600),
    b"day": _time_function(lambda seconds, parts: seconds - seconds % times.DAY_S),
    b"month": _time_function(_start_of_month),
    b"dayofweek": _time_function(lambda seconds, parts: (parts.tm_wday + 1) % 7),
    b"dayofmonth": _time_function(lambda seconds, parts: parts.tm_mday),
    b"dayofyear": _time_function(lambda seconds, parts: parts.tm_yday - 1),
    b"monthofyear": _time_function(lambda seconds, parts: parts.tm_mon - 1),
    b"year": _time_function(lambda seconds, parts: parts.tm_year),
    b"geodistance": BuiltInFunction(_geodistance, 2, 4, 6_000),
}
"""By name in lower case. As in C, the week begins with Sunday, and only the days of a month count from 1."""
