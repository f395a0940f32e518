"""Sorts large collections without holding the GIL for long.

One call of `sorted` on a million elements would hold the GIL for seconds, so the node could send no
heartbeats to its peers. `in_order` therefore distributes the elements into buckets, and sorts each bucket
separately.
"""

import random
from bisect import bisect
from collections.abc import Callable, Collection
from operator import itemgetter
from typing import Any, Final

BUCKET: Final = 1 << 15
"""Approximate number of elements that one call sorts."""


def in_order[T](elements: Collection[T], key: Callable[[T], Any], descending: bool = False) -> list[T]:
    """Return the same list as `sorted`. Many elements are distributed to buckets first."""
    if len(elements) <= BUCKET:
        return sorted(elements, key=key, reverse=descending)
    pairs = [(key(element), element) for element in elements]
    # With samples at fixed places, a client could steer all elements into one bucket. The result does not
    # depend on the samples, so replicas may draw different ones.
    samples = random.Random().choices(pairs, k=16 * len(pairs) // BUCKET)
    bounds = sorted([pair[0] for pair in samples])[::16]
    buckets: list[list[tuple[Any, T]]] = [[] for _ in range(len(bounds) + 1)]
    for pair in pairs:
        buckets[bisect(bounds, pair[0])].append(pair)
    if descending:
        buckets.reverse()
    first = itemgetter(0)
    return [pair[1] for bucket in buckets for pair in sorted(bucket, key=first, reverse=descending)]
