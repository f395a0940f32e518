"""Proximity: phrases, SLOP and INORDER, decided from the positions of words in one document.

Each function takes one list of positions for each clause. The lists are ascending and not empty.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import pairwise
from math import isqrt

from ironkv.modules.search.state.postings import VALUE_GAP


def are_close(positions: Iterable[list[int]], slop: int | None, in_order: bool) -> bool:
    """Return whether one position of each list can be chosen with at most `slop` other words between them."""
    # For each position at which a window may begin, `ends` has the earliest end of a window that holds a
    # position of each list so far. Only one list is in memory at a time, however long the phrase is.
    ends: dict[int, int] | None = None
    count = 0
    for each in positions:
        count += 1
        if ends is None:
            ends = {position: position for position in each}
        elif in_order:
            ends = _followed_by(ends, each)
        else:
            ends = _joined_with(ends, each)
        if not ends:
            return False
    if ends is None or slop is None:
        return True
    return min(end - start for start, end in ends.items()) + 1 - count <= slop


def _followed_by(ends: dict[int, int], positions: list[int]) -> dict[int, int]:
    """Extend each window to the first of the positions behind its end."""
    last = positions[-1]
    return {start: positions[bisect_right(positions, end)] for start, end in ends.items() if end < last}


def _joined_with(ends: dict[int, int], positions: list[int]) -> dict[int, int]:
    """Extend the windows so that each holds one of the positions. A window may now begin at those, too."""
    starts = list(ends)
    joined = {}
    for start in sorted({*starts, *positions}):
        if start > starts[-1] or start > positions[-1]:
            break
        earlier_end = ends[starts[bisect_left(starts, start)]]
        joined[start] = max(earlier_end, positions[bisect_left(positions, start)])
    return joined


def spread(positions: Iterable[list[int]]) -> int:
    """Return the divisor by which TFIDF prefers documents whose words are near each other. It is at least 1.

    As in Redis, it is the root of the sum of the squared least distances between neighboring clauses. No
    distance counts for more than that between two values, or words in different fields would score nothing.
    """
    squares = sum(_least_distance(one, other) ** 2 for one, other in pairwise(positions))
    return max(1, isqrt(squares))


def _least_distance(one: list[int], other: list[int]) -> int:
    least = VALUE_GAP
    for position in one:
        at = bisect_left(other, position)
        for neighbor in other[max(0, at - 1) : at + 1]:
            least = min(least, abs(neighbor - position))
    return least
