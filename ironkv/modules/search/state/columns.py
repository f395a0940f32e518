"""Storage for the NUMERIC, GEO and SORTABLE fields of a search index: one array per field.

The arrays are indexed by document number, a small integer that the index assigns to each key. A range query
simply scans the array, at a few nanoseconds per document. A tree would be faster for a narrow range among
millions of documents, but would need several times the memory and update time.
"""

import sys
from array import array
from bisect import bisect_left
from math import cos, nan, radians
from typing import Final

import numpy as np
from pyroaring import BitMap

from ironkv.modules.search.state.number_sets import Floats, Numbers, as_array, as_set, grown, set_of
from ironkv.state.types.geohash import EARTH_RADIUS_M, Place, distances
from ironkv.state.types.sparse_tables import table_bytes

_PLACES_AT_ONCE: Final = 1 << 16
"""Places whose distances are computed in one step of a few milliseconds."""
_STRING_BYTES: Final = 40
_PLACE_BYTES: Final = 130


class NumberColumn:
    """Values of a NUMERIC field."""

    def __init__(self) -> None:
        self._first: Floats = np.empty(0)
        """First value of each document, by which it is sorted; NaN if it has none."""
        self._others: dict[int, array[float]] = {}
        """Further values in ascending order, for the documents that have several."""
        self._counted_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self._first.nbytes + table_bytes(self._others) + self._counted_bytes

    def first_values(self, numbers: Numbers) -> Floats:
        return self._first.take(numbers)

    def between(self, minimum: float, maximum: float, among: BitMap) -> BitMap:
        """Return the documents of `among` that have a value in a range, which includes its ends."""
        numbers = as_array(among)
        values = self._first.take(numbers)
        found = as_set(numbers[(values >= minimum) & (values <= maximum)])
        if self._others:
            for number in set_of(self._others) & among:
                others = self._others[number]
                at = bisect_left(others, minimum)
                if at < len(others) and others[at] <= maximum:
                    found.add(number)
        return found

    def described(self, number: int) -> object:
        return repr(float(self._first[number])), list(self._others.get(number, ()))

    def grow(self, capacity: int) -> None:
        self._first = grown(self._first, capacity, nan)

    def add(self, number: int, values: list[float]) -> None:
        if values:
            self._first[number] = values[0]
        if len(values) > 1:
            others = self._others[number] = array("d", sorted(values[1:]))
            self._counted_bytes += sys.getsizeof(others)

    def remove(self, number: int) -> None:
        self._first[number] = nan
        if number in self._others:
            self._counted_bytes -= sys.getsizeof(self._others.pop(number))


class PlaceColumn:
    """Values of a GEO field, in degrees."""

    def __init__(self) -> None:
        self._longitudes: Floats = np.empty(0)
        self._latitudes: Floats = np.empty(0)
        """First place of each document; NaN if it has none."""
        self._others: dict[int, list[Place]] = {}
        """Further places, for the documents that have several."""
        self._counted_bytes = 0

    @property
    def size_bytes(self) -> int:
        return 2 * self._latitudes.nbytes + table_bytes(self._others) + self._counted_bytes

    def near(self, center: Place, radius_m: float, among: BitMap) -> BitMap:
        """Return the documents of `among` that have a place within a circle, which includes its border."""
        found = BitMap()
        numbers = as_array(among)
        for at in range(0, len(numbers), _PLACES_AT_ONCE):
            some = numbers[at : at + _PLACES_AT_ONCE]
            found |= as_set(some[self._distances_m(center, some) <= radius_m])
        for number in set_of(self._others) & among:
            if min(distances(center, self._others[number])) <= radius_m:
                found.add(number)
        return found

    def _distances_m(self, center: Place, numbers: Numbers) -> Floats:
        """Return the distance of each document's first place, by the haversine formula."""
        longitude, latitude = center
        latitudes = np.radians(self._latitudes.take(numbers))
        north = np.sin((latitudes - radians(latitude)) * 0.5)
        east = np.sin((np.radians(self._longitudes.take(numbers)) - radians(longitude)) * 0.5)
        chords = np.sqrt(north * north + cos(radians(latitude)) * np.cos(latitudes) * east * east)
        distances_m: Floats = 2 * EARTH_RADIUS_M * np.arcsin(np.minimum(chords, 1.0))
        return distances_m

    def described(self, number: int) -> object:
        first = float(self._longitudes[number]), float(self._latitudes[number])
        return repr(first), self._others.get(number)

    def grow(self, capacity: int) -> None:
        self._longitudes = grown(self._longitudes, capacity, nan)
        self._latitudes = grown(self._latitudes, capacity, nan)

    def add(self, number: int, places: list[Place]) -> None:
        if places:
            self._longitudes[number], self._latitudes[number] = places[0]
        if len(places) > 1:
            self._others[number] = places[1:]
            self._counted_bytes += _PLACE_BYTES * (len(places) - 1)

    def remove(self, number: int) -> None:
        self._longitudes[number] = nan
        self._latitudes[number] = nan
        self._counted_bytes -= _PLACE_BYTES * len(self._others.pop(number, ()))


class TextColumn:
    """Texts by which a SORTABLE field is sorted, unless the field is NUMERIC."""

    def __init__(self) -> None:
        self._texts: list[bytes | None] = []
        self._counted_bytes = 0

    @property
    def size_bytes(self) -> int:
        return sys.getsizeof(self._texts) + self._counted_bytes

    def text(self, number: int) -> bytes | None:
        return self._texts[number]

    def described(self, number: int) -> object:
        return self._texts[number]

    def grow(self, capacity: int) -> None:
        self._texts = self._texts + [None] * (capacity - len(self._texts))

    def add(self, number: int, text: bytes) -> None:
        self._texts[number] = text
        self._counted_bytes += _STRING_BYTES + len(text)

    def remove(self, number: int) -> None:
        text = self._texts[number]
        if text is not None:
            self._texts[number] = None
            self._counted_bytes -= _STRING_BYTES + len(text)
