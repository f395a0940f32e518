"""Stores the vectors of a VECTOR field, and finds nearest neighbours by exact, brute-force search.

The vectors are the rows of a matrix, which is divided into blocks. A search has two phases. The first phase
multiplies the query vector with all candidates using BLAS, which runs at the speed of memory. But the
rounding of those products depends on a row's position in its block, which differs between nodes. So the
products are used only to compute a lower and an upper bound of each distance. These bounds rule out most
candidates. The second phase recomputes the distances of the remaining few, row by row and in double
precision. These values do not depend on where a row is stored.

Distances are defined as in Redis: L2 is the squared Euclidean distance, IP is 1 minus the dot product, and
COSINE is 1 minus the cosine. The cosine of a zero vector with any vector is taken as 0. Redis returns `-nan`
in that case, which cannot be sorted.
"""

from collections.abc import Callable
from itertools import accumulate, chain
from math import isfinite, sqrt
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from ironkv.modules.search.state.indexes import VectorOptions
from ironkv.modules.search.state.number_sets import Floats, Numbers, as_array, as_set, grown
from ironkv.state.types.sparse_tables import table_bytes

BLOCK_BYTES: Final = 1 << 20
"""Size of a full block of rows. One call into numpy handles one block, and an empty block is freed."""

_ELEMENTS: Final[dict[str, np.dtype[Any]]] = {
    "FLOAT32": np.dtype("<f4"),
    "FLOAT64": np.dtype("<f8"),
    "FLOAT16": np.dtype("<f2"),
    "BFLOAT16": np.dtype("<u2"),  # the upper half of a FLOAT32; numpy has no such type
    "INT8": np.dtype("i1"),
    "UINT8": np.dtype("u1"),
}
"""Type of an element in the string that a hash or a parameter holds."""

_NO_ROW: Final = -1
_SEVERAL_ROWS: Final = -2
_SET_BYTES: Final = 220
_SET_ENTRY_BYTES: Final = 80

type Matrix = NDArray[np.floating[Any]]
type Rows = NDArray[np.integer[Any]]


class Vector(NamedTuple):
    """A vector in the type in which it is stored, and its Euclidean length."""

    elements: Matrix
    norm: float


def stored_type(options: VectorOptions) -> np.dtype[Any]:
    """Return the type of the stored rows. Small types are widened, because BLAS has no routines for them."""
    return np.dtype(np.float64 if options.data_type == "FLOAT64" else np.float32)


def blob_size(options: VectorOptions) -> int:
    """Return the bytes of a vector in a hash or a parameter."""
    return options.dimensions * _ELEMENTS[options.data_type].itemsize


def vector_from_blob(blob: bytes, options: VectorOptions) -> Vector | None:
    """Decode a string of `blob_size` bytes. Return None unless all elements and the length are finite."""
    elements = np.frombuffer(blob, _ELEMENTS[options.data_type])
    if options.data_type == "BFLOAT16":
        elements = (elements.astype(np.uint32) << 16).view(np.float32)
    with np.errstate(all="ignore"):
        return _checked(elements.astype(stored_type(options), copy=False))


def vector_from_numbers(numbers: list[float], options: VectorOptions) -> Vector | None:
    """Round the numbers of a JSON array to the field's type. Return None if one does not fit."""
    element = _ELEMENTS[options.data_type]
    with np.errstate(all="ignore"):
        elements: NDArray[Any] = np.array(numbers, np.float64)
        if options.data_type == "BFLOAT16":
            bits = elements.astype(np.float32).view(np.uint32)
            nearest_even = bits + 0x7FFF + (bits >> 16 & 1)
            elements = (nearest_even & 0xFFFF0000).view(np.float32)
        elif element.kind == "f":
            elements = elements.astype(element)
        elif (elements.astype(element) != elements).any():
            return None
        return _checked(elements.astype(stored_type(options), copy=False))


def _checked(elements: Matrix) -> Vector | None:
    norm = sqrt(np.add.reduce(np.square(elements, dtype=np.float64)))
    return Vector(elements, norm) if isfinite(norm) else None


class _Selection(NamedTuple):
    """Documents that have a vector, and their rows."""

    numbers: Numbers
    """The documents. Unlike in other arrays of numbers, those with several vectors come last."""
    rows: Rows
    """The rows of the first document, then those of the second, and so on."""
    starts: Rows | None
    """Where each document's rows begin in `rows`; None if each has one row."""

    def least(self, by_row: Floats) -> Floats:
        """Return the least of each document's values. A document is as near as its nearest vector."""
        if self.starts is None:
            return by_row
        return np.minimum.reduceat(by_row, self.starts)


class VectorRows:
    """The vectors of one field, stored as the rows of a matrix that is divided into blocks.

    When a row is removed, the last row moves into its place, so the matrix never has holes. Deleting
    documents therefore really frees blocks of memory, which eviction relies on.
    """

    def __init__(self, options: VectorOptions) -> None:
        self._options = options
        self._type = stored_type(options)
        self._rows_per_block = max(1, BLOCK_BYTES // (options.dimensions * self._type.itemsize))
        self._blocks: list[Matrix] = []
        """The first block begins with one row and doubles, so that a small index stays small."""
        self._row_count = 0
        self._owners: Numbers = np.empty(0, np.uint32)
        """Document of each row."""
        self._norms: Floats = np.empty(0)
        """Euclidean length of each row."""
        self._row_of: Rows = np.empty(0, np.int32)
        """Row of each document, or _NO_ROW, or _SEVERAL_ROWS."""
        self._several: dict[int, set[int]] = {}
        """Rows of the documents that have several."""
        self._counted_bytes = 0

    @property
    def size_bytes(self) -> int:
        blocks = len(self._blocks) * self._blocks[0].nbytes if self._blocks else 0
        columns = self._owners.nbytes + self._norms.nbytes + self._row_of.nbytes
        return blocks + columns + table_bytes(self._several) + self._counted_bytes

    # -- reading

    def distances(self, query: Vector, among: BitMap) -> tuple[Numbers, Floats]:
        """Return the documents of `among` that have a vector, and the exact distance of each."""
        selection = self._select(among)
        with np.errstate(all="ignore"):
            distances = selection.least(self._exact_distances(query, selection.rows))
        if selection.starts is None:
            return selection.numbers, distances
        order = selection.numbers.argsort(kind="stable")
        return selection.numbers[order], distances[order]

    def candidates(self, query: Vector, count: int, among: BitMap) -> BitMap:
        """Return documents of `among` that include the `count` nearest, and all that tie with those."""
        selection = self._select(among)
        if len(selection.numbers) <= count:
            return as_set(selection.numbers)
        lower, upper = self._bounds(query, selection)
        threshold = np.partition(upper, count - 1)[count - 1]
        return as_set(selection.numbers[lower <= threshold])

    def within(self, query: Vector, radius: float, among: BitMap) -> BitMap:
        """Return the documents of `among` whose distance is at most `radius`."""
        radius = self.rounded(radius)
        selection = self._select(among)
        lower, upper = self._bounds(query, selection)
        doubtful = as_set(selection.numbers[(lower <= radius) & (upper > radius)])
        numbers, distances = self.distances(query, doubtful)
        return as_set(selection.numbers[upper <= radius]) | as_set(numbers[distances <= radius])

    def rounded(self, radius: float) -> float:
        """Round a search radius to the precision in which distances are reported.

        A client that uses a reported distance as the radius then finds that document again.
        """
        with np.errstate(all="ignore"):
            return float(self._type.type(radius))

    def described(self, number: int) -> object:
        return sorted((self._row(row).tobytes(), float(self._norms[row])) for row in self._rows_of(number))

    def _row(self, row: int) -> Matrix:
        block, position = divmod(row, self._rows_per_block)
        elements: Matrix = self._blocks[block][position]
        return elements

    def _rows_of(self, number: int) -> list[int]:
        row = int(self._row_of[number])
        if row == _SEVERAL_ROWS:
            return list(self._several[number])
        return [] if row == _NO_ROW else [row]

    def _select(self, among: BitMap) -> _Selection:
        numbers = as_array(among)
        rows = self._row_of.take(numbers)
        has_one_row = rows >= 0
        if has_one_row.all():
            return _Selection(numbers, rows, None)
        owners = numbers[rows == _SEVERAL_ROWS]
        numbers = numbers[has_one_row]
        rows = rows[has_one_row]
        if not len(owners):
            return _Selection(numbers, rows, None)
        groups = [self._several[number] for number in owners.tolist()]
        starts = accumulate(map(len, groups[:-1]), initial=len(rows))
        return _Selection(
            np.concatenate((numbers, owners)),
            np.concatenate((rows, np.fromiter(chain.from_iterable(groups), np.int32))),
            np.concatenate((np.arange(len(rows)), np.fromiter(starts, np.int64))),
        )

    def _for_rows(self, rows: Rows, compute: Callable[[Matrix], Matrix]) -> Floats:
        """Apply a function that maps a matrix to one value for each row, and return the values of `rows`."""
        is_wanted = np.zeros(self._row_count, np.bool_)
        is_wanted[rows] = True
        values = np.empty(self._row_count)
        size = self._rows_per_block
        counts = np.bincount(rows // size)
        for block in counts.nonzero()[0].tolist():
            start = block * size
            end = min(start + size, self._row_count)
            matrix = self._blocks[block][: end - start]
            # Picking rows copies them. From a third of the block on, it is faster to compute all.
            if 3 * counts[block] >= len(matrix):
                values[start:end] = compute(matrix)
            else:
                positions = is_wanted[start:end].nonzero()[0]
                values[start + positions] = compute(matrix.take(positions, axis=0))
        return values.take(rows)

    def _bounds(self, query: Vector, selection: _Selection) -> tuple[Floats, Floats]:
        """Return a lower and an upper bound for the distance of each document."""
        limits = np.finfo(self._type)
        # In any order of summation, the error of a dot product is at most dimensions * eps / 2 times the
        # product of the lengths (Higham, Accuracy and Stability of Numerical Algorithms, section 3.1). Twice
        # that also covers the rounding of the exact distance. Products that underflow add an absolute error.
        relative_error = (self._options.dimensions + 8) * float(limits.eps)
        absolute_error = 4 * self._options.dimensions * float(limits.tiny)
        with np.errstate(all="ignore"):
            products = self._for_rows(selection.rows, lambda matrix: matrix @ query.elements)
            norms = self._norms.take(selection.rows)
            if self._options.metric == "L2":
                squares = norms * norms + query.norm * query.norm
                estimates = squares - 2 * products
                errors = 2 * relative_error * squares + absolute_error
            elif self._options.metric == "IP":
                estimates = 1 - products
                errors = relative_error * (norms * query.norm + 1)
            else:
                lengths = norms * query.norm
                estimates = 1 - products / lengths
                errors = relative_error + absolute_error / lengths
            lower = estimates - errors
            upper = estimates + errors
            # An overflow, or a vector of zeros, says nothing about the distance.
            is_unknown = ~((lower > -limits.max) & (upper < limits.max))
        lower[is_unknown] = -np.inf
        upper[is_unknown] = np.inf
        return selection.least(lower), selection.least(upper)

    def _exact_distances(self, query: Vector, rows: Rows) -> Floats:
        """Return the distance of each row, rounded to the stored type as in Redis."""
        wide = query.elements.astype(np.float64)
        if self._options.metric == "L2":
            squares = self._for_rows(rows, lambda matrix: np.square(matrix - wide).sum(axis=1))
            return squares.astype(self._type).astype(np.float64)
        similarities = self._for_rows(rows, lambda matrix: (matrix * wide).sum(axis=1))
        if self._options.metric == "COSINE":
            lengths = self._norms.take(rows) * query.norm
            similarities = np.where(lengths > 0, similarities / lengths, 0.0).clip(-1.0, 1.0)
        return (1 - similarities.astype(self._type)).astype(np.float64)

    # -- writing

    def grow(self, capacity: int) -> None:
        self._row_of = grown(self._row_of, capacity, _NO_ROW)

    def add(self, number: int, vectors: list[Vector]) -> None:
        if len(vectors) == 1:
            self._row_of[number] = self._append(number, vectors[0])
        elif vectors:
            self._row_of[number] = _SEVERAL_ROWS
            self._several[number] = {self._append(number, vector) for vector in vectors}
            self._counted_bytes += _SET_BYTES + _SET_ENTRY_BYTES * len(vectors)

    def remove(self, number: int) -> None:
        rows = self._rows_of(number)
        # In descending order, the row that fills a hole never belongs to this document.
        for row in sorted(rows, reverse=True):
            self._remove_row(row)
        self._row_of[number] = _NO_ROW
        if self._several.pop(number, None) is not None:
            self._counted_bytes -= _SET_BYTES + _SET_ENTRY_BYTES * len(rows)

    def _append(self, number: int, vector: Vector) -> int:
        row = self._row_count
        block, position = divmod(row, self._rows_per_block)
        if block == len(self._blocks):
            self._blocks.append(self._new_block(self._rows_per_block if block else 1))
        elif position == len(self._blocks[block]):
            larger = self._new_block(min(2 * position, self._rows_per_block))
            larger[:position] = self._blocks[block]
            self._blocks[block] = larger
        if row == len(self._owners):
            self._owners = grown(self._owners, row + row // 4 + 8, 0)
            self._norms = grown(self._norms, len(self._owners), 0)
        self._blocks[block][position] = vector.elements
        self._owners[row] = number
        self._norms[row] = vector.norm
        self._row_count += 1
        return row

    def _new_block(self, rows: int) -> Matrix:
        return np.empty((rows, self._options.dimensions), self._type)

    def _remove_row(self, row: int) -> None:
        last = self._row_count - 1
        if row != last:
            owner = int(self._owners[last])
            self._row(row)[:] = self._row(last)
            self._owners[row] = owner
            self._norms[row] = self._norms[last]
            if owner in self._several:
                self._several[owner].remove(last)
                self._several[owner].add(row)
            else:
                self._row_of[owner] = row
        self._row_count = last
        if last % self._rows_per_block == 0:
            self._blocks.pop()
