"""Computes the `radix-tree-nodes` field of XINFO STREAM, although IronKV has no radix tree.

Redis indexes the blocks of a stream in a radix tree. Each key of the tree is a 128-bit stream id, whose 16
bytes are the path from the root. The tree has one node for each key, one for each point where paths branch,
and one for each compressed run of bytes without a branch. This module counts those nodes from the sorted keys
alone.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from ironkv.interruption import interruptible

KEY_BYTES: Final = 16
COUNTED_MAX: Final = 200
"""Number of keys up to which the count is exact. Monitoring asks often, also about the longest streams."""
_ROOT: Final = -1
"""Depth above the first branching, so that the next byte is byte 0."""


@interruptible
def node_count(keys: Sequence[int]) -> int:
    """Count the nodes of a tree with these keys, which must ascend. For many keys, this is an estimate."""
    if len(keys) > COUNTED_MAX:
        return node_count(keys[-COUNTED_MAX:]) * len(keys) // COUNTED_MAX
    shared = [(8 * KEY_BYTES - (one ^ other).bit_length()) // 8 for one, other in pairwise(keys)]
    runs = sum(
        max(before, behind) + 1 < KEY_BYTES
        for before, behind in zip([_ROOT, *shared], [*shared, _ROOT], strict=True)
    )
    branchings = [(depth, above) for depth, above in _branchings(shared)]
    nodes = len(keys) + len(branchings) + sum(above + 1 < depth for depth, above in branchings)
    return nodes + runs if keys else 1


@interruptible
def _branchings(shared: list[int]) -> Iterator[tuple[int, int]]:
    """Yield a pair for each point where paths of the tree branch: (its depth, the depth of the one above it).

    A depth is a number of bytes from the root. `shared[i]` is the length of the common prefix of the sorted
    keys i and i + 1. The topmost branching has none above it, and gets `_ROOT` as its second depth. For
    example, [5, 7] gives (7, 5) and (5, `_ROOT`).
    """
    open_: list[int] = []
    for depth in [*shared, _ROOT]:
        while open_ and open_[-1] > depth:
            closed = open_.pop()
            yield closed, max(depth, open_[-1] if open_ else _ROOT)
        if depth != _ROOT and (not open_ or open_[-1] < depth):
            open_.append(depth)
