"""Checks how close together a query's words are in one document, for phrases, SLOP, INORDER and TFIDF.

The input is one list of word positions for each clause of the query. For the query `red car` and the text
`red car red`, that is `[0, 2]` and `[1]`. Each list is ascending and not empty.
"""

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
    """Return how far apart the query's words are in a document, as a number of at least 1.

    TFIDF divides the score by this number, so that documents with nearby words rank higher. As in Redis, it
    is the square root of the sum of d², where d is the smallest distance between the words of two consecutive
    clauses. Each d is capped at `VALUE_GAP`. The positions of different fields are very far apart, so without
    the cap, words in different fields would reduce the score to nearly zero.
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
