"""Converts sets of document numbers between roaring bitmaps and numpy arrays.

A document number is the small integer by which a search index refers to a key. An array of document numbers
is always in ascending order, and related arrays, such as the scores, use the same order.
"""

from array import array
from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

type Numbers = NDArray[np.uint32]
type Floats = NDArray[np.float64]


def as_array(numbers: BitMap) -> Numbers:
    return np.frombuffer(numbers.to_array(), np.uint32)


def as_set(numbers: Numbers) -> BitMap:
    # pyroaring copies an `array` at once, but would take a numpy array element by element.
    return BitMap(array("I", numbers.tobytes()), optimize=False)


def set_of(numbers: Iterable[int]) -> BitMap:
    """Return the set of some numbers, which may be repeated and in any order."""
    return BitMap(array("I", numbers), optimize=False)


def grown(column: NDArray[Any], capacity: int, filler: float) -> NDArray[Any]:
    """Return a copy of an array with `capacity` elements, of which the new ones are `filler`."""
    larger = np.full(capacity, filler, column.dtype)
    larger[: len(column)] = column
    return larger
