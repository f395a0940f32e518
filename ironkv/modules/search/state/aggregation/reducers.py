"""Reducers: what REDUCE computes from the rows of a group. All but RANDOM_SAMPLE are exact."""

import math
import random
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.modules.search.state.aggregation.allowance import Allowance
from ironkv.modules.search.state.aggregation.values import (
    VALUE_BYTES,
    PropertyValue,
    Scalar,
    as_key,
    as_number,
    elements_of,
    size_of,
    sort_key,
)
from ironkv.modules.search.state.literals import parse_number, shown
from ironkv.modules.search.state.matching import first_in_order
from ironkv.modules.search.state.options import Words, unsupported

SAMPLE_MAX: Final = 1_000
"""Maximum size of RANDOM_SAMPLE, as in Redis."""
ELEMENT_NS: Final = 300
"""Work for one element of a list."""

type Properties = Mapping[bytes, PropertyValue]

_ENTRY_BYTES: Final = 100
"""Memory of an entry in a dict, also while the dict grows."""


class Reducer:
    """Running state of one REDUCE for one group. Memory that grows is charged to the `Allowance`."""

    __slots__ = ("_source",)

    def __init__(self, source: bytes) -> None:
        self._source = source
        """Name of the property that it reduces."""

    def add(self, row: Properties, allowance: Allowance) -> None:
        raise NotImplementedError

    def result(self) -> PropertyValue:
        raise NotImplementedError

    def _elements(self, row: Properties, allowance: Allowance) -> tuple[Scalar, ...]:
        """Return the elements of the row's property, or none if it is missing."""
        value = row.get(self._source, ())
        elements = elements_of(value)
        allowance.spend(size_of(value) + ELEMENT_NS * len(elements))
        return elements


class _RowCount(Reducer):
    __slots__ = ("_count",)

    def __init__(self) -> None:
        super().__init__(b"")
        self._count = 0.0

    def add(self, row: Properties, allowance: Allowance) -> None:
        self._count += 1

    def result(self) -> PropertyValue:
        return self._count


class _Summation(Reducer):
    """SUM. Like the other numeric reducers, it skips values that are not numbers."""

    __slots__ = ("_count", "_sum")

    def __init__(self, source: bytes) -> None:
        super().__init__(source)
        self._count = 0
        self._sum = 0.0

    def add(self, row: Properties, allowance: Allowance) -> None:
        number = as_number(row.get(self._source))
        if number is not None:
            self._count += 1
            self._sum += number

    def result(self) -> PropertyValue:
        return self._sum if self._count else math.nan


class _Average(_Summation):
    __slots__ = ()

    def result(self) -> PropertyValue:
        return self._sum / self._count if self._count else math.nan


class _Extreme(Reducer):
    """MIN or MAX."""

    __slots__ = ("_best", "_choose")

    def __init__(self, choose: Callable[[float, float], float], initial: float, source: bytes) -> None:
        super().__init__(source)
        self._choose = choose
        self._best = initial

    def add(self, row: Properties, allowance: Allowance) -> None:
        number = as_number(row.get(self._source))
        if number is not None:
            self._best = self._choose(self._best, float(number))

    def result(self) -> PropertyValue:
        return self._best


class _Deviation(Reducer):
    """STDDEV of a sample, by Welford's method. A sum of squares would cancel the digits of large numbers."""

    __slots__ = ("_count", "_mean", "_squares")

    def __init__(self, source: bytes) -> None:
        super().__init__(source)
        self._count = 0
        self._mean = 0.0
        self._squares = 0.0

    def add(self, row: Properties, allowance: Allowance) -> None:
        for number in map(as_number, self._elements(row, allowance)):
            if number is not None:
                self._count += 1
                difference = number - self._mean
                self._mean += difference / self._count
                self._squares += difference * (number - self._mean)

    def result(self) -> PropertyValue:
        if self._count < 2:
            return 0.0
        return math.sqrt(self._squares / (self._count - 1)) if self._squares >= 0 else math.nan


class _Quantile(Reducer):
    """QUANTILE: the smallest value such that at least `share` of all values are less than or equal to it."""

    __slots__ = ("_numbers", "_share")

    def __init__(self, source: bytes, share: float) -> None:
        super().__init__(source)
        self._share = share
        self._numbers: list[float] = []

    def add(self, row: Properties, allowance: Allowance) -> None:
        for number in map(as_number, self._elements(row, allowance)):
            if number is not None and not math.isnan(number):
                allowance.retain(VALUE_BYTES)
                self._numbers.append(float(number))

    def result(self) -> PropertyValue:
        if not self._numbers:
            return math.nan
        rank = max(math.ceil(self._share * len(self._numbers)), 1)
        return first_in_order(self._numbers, rank)[-1]


class _DistinctValues(Reducer):
    """TOLIST: the different values, in the order of the rows."""

    __slots__ = ("_values",)

    def __init__(self, source: bytes) -> None:
        super().__init__(source)
        self._values: dict[Scalar, None] = {}

    def add(self, row: Properties, allowance: Allowance) -> None:
        for value in map(as_key, self._elements(row, allowance)):
            if value not in self._values:
                allowance.retain(_ENTRY_BYTES + size_of(value))
                self._values[value] = None

    def result(self) -> PropertyValue:
        return tuple(self._values)


class _DistinctCount(Reducer):
    """COUNT_DISTINCT. A list counts as one value, and null as none."""

    __slots__ = ("_values",)

    def __init__(self, source: bytes) -> None:
        super().__init__(source)
        self._values: dict[PropertyValue, None] = {}

    def add(self, row: Properties, allowance: Allowance) -> None:
        value = row.get(self._source)
        size = size_of(value)
        allowance.spend(size)
        if not isinstance(value, tuple):
            value = as_key(value)
        if value is not None and value not in self._values:
            allowance.retain(_ENTRY_BYTES + size)
            self._values[value] = None

    def result(self) -> PropertyValue:
        return float(len(self._values))


class _FirstValue(Reducer):
    """FIRST_VALUE: the value of the first row, or of the first one in the order of another property."""

    __slots__ = ("_by", "_descending", "_key", "_retained_bytes", "_value")

    def __init__(self, source: bytes, by: bytes | None, descending: bool) -> None:
        super().__init__(source)
        self._by = by
        self._descending = descending
        self._key: tuple[int, float | bytes] | None = None
        self._value: PropertyValue = None
        self._retained_bytes = 0

    def add(self, row: Properties, allowance: Allowance) -> None:
        ordered_by = None if self._by is None else row.get(self._by)
        allowance.spend(size_of(ordered_by))
        key = sort_key(ordered_by, descending=self._descending)
        if self._key is None or (key > self._key if self._descending else key < self._key):
            self._key = key
            self._value = row.get(self._source)
            allowance.release(self._retained_bytes)
            self._retained_bytes = size_of(self._value) + size_of(ordered_by)
            allowance.retain(self._retained_bytes)
            allowance.spend(self._retained_bytes)

    def result(self) -> PropertyValue:
        return self._value


class _RandomSample(Reducer):
    """RANDOM_SAMPLE, by reservoir sampling."""

    __slots__ = ("_sample", "_seen", "_size")

    def __init__(self, source: bytes, size: int) -> None:
        super().__init__(source)
        self._size = size
        self._seen = 0
        self._sample: list[Scalar] = []

    def add(self, row: Properties, allowance: Allowance) -> None:
        for value in self._elements(row, allowance):
            self._seen += 1
            if len(self._sample) < self._size:
                allowance.retain(size_of(value))
                self._sample.append(value)
            # The keyspace's generator would not do. Within an entry, writes draw from that one, too.
            elif (position := int(random.random() * self._seen)) < self._size:
                allowance.release(size_of(self._sample[position]))
                allowance.retain(size_of(value))
                self._sample[position] = value

    def result(self) -> PropertyValue:
        return tuple(self._sample)


_OF_ONE_PROPERTY: Final[dict[str, Callable[[bytes], Reducer]]] = {
    "SUM": _Summation,
    "AVG": _Average,
    "MIN": partial(_Extreme, min, math.inf),
    "MAX": partial(_Extreme, max, -math.inf),
    "STDDEV": _Deviation,
    "TOLIST": _DistinctValues,
    "COUNT_DISTINCT": _DistinctCount,
    "COUNT_DISTINCTISH": _DistinctCount,
}


class Reduction(Struct, frozen=True):
    """One REDUCE of a GROUPBY."""

    name: bytes
    """Name of the resulting property."""
    sources: list[bytes]
    """Names of the properties that it reads."""
    begin: Callable[[], Reducer]
    """Returns the state for a new group."""


def parse_reduction(words: Words) -> Reduction:
    """Read `function count argument ... [AS name]` behind REDUCE. Raises CommandError."""
    written = words.value("REDUCE")
    function = shown(written.upper())
    arguments = words.counted(function)
    if words.take_if(b"AS"):
        name = words.value("AS")
    else:
        name = b"__generated_alias" + (written + b",".join(each.lstrip(b"@") for each in arguments)).lower()
    remaining = Words(arguments, 0)
    sources, begin = _parse_arguments(function, remaining)
    if remaining:
        raise CommandError(
            f"Unknown argument `{shown(arguments[remaining.position])}` at position {remaining.position} "
            f"for {function}"
        )
    return Reduction(name, sources, begin)


def _parse_arguments(function: str, words: Words) -> tuple[list[bytes], Callable[[], Reducer]]:
    def source() -> bytes:
        return words.take(f"Missing arguments for {function}").removeprefix(b"@")

    if function in _OF_ONE_PROPERTY:
        name = source()
        return [name], partial(_OF_ONE_PROPERTY[function], name)
    match function:
        case "COUNT":
            if words:
                raise CommandError("Count accepts 0 values only")
            return [], _RowCount
        case "QUANTILE":
            name = source()
            share = parse_number(words.value(function))
            if share is None or not 0 <= share <= 1:
                raise CommandError("Percentage must be between 0.0 and 1.0")
            if words:
                words.count("<resolution>")  # of Redis's approximation
            return [name], partial(_Quantile, name, share)
        case "FIRST_VALUE":
            name = source()
            by = source() if words.take_if(b"BY") else None
            descending = by is not None and not words.take_if(b"ASC") and words.take_if(b"DESC")
            return [name] if by is None else [name, by], partial(_FirstValue, name, by, descending)
        case "RANDOM_SAMPLE":
            name = source()
            size = words.count("<sample size>")
            if size > SAMPLE_MAX:
                raise CommandError("Sample size too large")
            return [name], partial(_RandomSample, name, size)
        case "COLLECT" | "HLL" | "HLL_SUM":
            raise unsupported(f"the reducer {function}")
    raise CommandError(f"No such reducer: {function}")
