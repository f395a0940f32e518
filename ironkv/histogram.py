"""Histogram: counts values by size, with four buckets per doubling."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

PARTS: Final = 4
"""Buckets per doubling. A value is known to within a quarter."""


def bucket_of(value: int) -> int:
    doubling = value.bit_length()
    return doubling * PARTS + ((value >> (doubling - 3)) & 3 if doubling > 2 else value & 3)


SMALL: Final = [bucket_of(value) for value in range(1024)]
"""Buckets of small values. Most values are small, and a lookup is faster than the calculation."""


class Histogram:
    """Counts of whole numbers, such as microseconds, by size. It is exact below 4."""

    __slots__ = ("counts", "total")

    def __init__(self) -> None:
        self.counts: defaultdict[int, int] = defaultdict(int)
        self.total = 0
        """Sum of all values."""

    def add(self, value: int, times: int = 1) -> None:
        """Count `value`, which must be at least 0, `times` times."""
        self.counts[SMALL[value] if value < 1024 else bucket_of(value)] += times
        self.total += value * times

    def copy(self) -> Histogram:
        copy = Histogram()
        copy.counts.update(self.counts)  # in one step, because another thread may be counting
        copy.total = self.total
        return copy

    def since(self, earlier: Histogram) -> Histogram:
        """Return the values that were added after `earlier` was copied from this histogram."""
        added = Histogram()
        if self.counts == earlier.counts:  # as on an idle node
            return added
        for bucket, count in list(self.counts.items()):  # another thread may be counting
            if (more := count - earlier.counts.get(bucket, 0)) > 0:
                added.counts[bucket] = more
        added.total = self.total - earlier.total
        return added

    def clear(self) -> None:
        self.counts.clear()
        self.total = 0

    @property
    def count(self) -> int:
        return sum(self.counts.values())

    def buckets(self) -> Iterator[tuple[int, int]]:
        """Yield (largest value of the bucket, count) in ascending order, without empty buckets."""
        for bucket in sorted(self.counts):
            yield _max(bucket), self.counts[bucket]

    def cumulative(self) -> Iterator[tuple[int, int]]:
        """Yield (largest value of the bucket, number of values up to that) in ascending order."""
        so_far = 0
        for maximum, count in self.buckets():
            so_far += count
            yield maximum, so_far

    def doublings(self) -> Iterator[tuple[int, int]]:
        """Yield (2ⁿ - 1, number of values up to that) in ascending order."""
        by_doubling: dict[int, int] = {}
        for bucket, count in list(self.counts.items()):  # another thread may be counting
            by_doubling[bucket // PARTS] = by_doubling.get(bucket // PARTS, 0) + count
        so_far = 0
        for doubling in sorted(by_doubling):
            so_far += by_doubling[doubling]
            yield (1 << doubling) - 1, so_far

    def percentile(self, percent: float) -> int:
        """Return the given percentile, such as 99.9, or 0 if the histogram is empty.

        The result is the upper bound of a bucket, so it can be up to 25 % above the true value.
        """
        wanted = self.count * percent / 100
        for maximum, so_far in self.cumulative():
            if so_far >= wanted:
                return maximum
        return 0


def _max(bucket: int) -> int:
    doubling, part = divmod(bucket, PARTS)
    if doubling <= 2:
        return part
    step = 1 << (doubling - 3)
    return (4 + part + 1) * step - 1
