"""Fenwick tree: finds an element by its index in a long list or sorted set that is stored in blocks.

Each block has a few hundred elements, and the tree holds the sizes of the blocks. Updating a size, counting
the elements before a block, and finding the block of the n-th element each take O(log blocks). The tree
cannot add or remove blocks, so its owner discards it then, and builds a new one for the next query. That is
rare, because it takes hundreds of insertions to add one block.

https://en.wikipedia.org/wiki/Fenwick_tree
"""

from collections.abc import Iterable

from ironkv.state.types.overlay import layered_list


class FenwickTree:
    """The sizes of a sequence of blocks, stored so that prefix sums and updates take O(log n).

    In the usual layout of a Fenwick tree, `_tree[i]` is the total size of the blocks from `i - (i & -i)` to
    `i - 1`. `_tree[0]` is unused.
    """

    __slots__ = ("_top", "_tree")

    def __init__(self, sizes: Iterable[int]) -> None:
        tree = [0, *sizes]
        for position in range(1, len(tree)):
            parent = position + (position & -position)
            if parent < len(tree):
                tree[parent] += tree[position]
        self._tree = tree
        self._top = 1 << len(tree).bit_length() - 1
        """The largest power of two that is a valid index."""

    def fork(self) -> FenwickTree:
        """Return an equal tree that may change while this one does not."""
        new = FenwickTree.__new__(FenwickTree)
        new._tree = layered_list(self._tree)
        new._top = self._top
        return new

    def add(self, block: int, amount: int) -> None:
        """Add `amount`, which may be negative, to the size of a block."""
        tree = self._tree
        position = block + 1
        while position < len(tree):
            tree[position] += amount
            position += position & -position

    def before(self, block: int) -> int:
        """Count the elements in the blocks before this one."""
        tree = self._tree
        total = 0
        while block:
            total += tree[block]
            block &= block - 1
        return total

    def find(self, index: int) -> tuple[int, int]:
        """Return the block that holds element `index`, which must exist, and the position in that block."""
        tree = self._tree
        block = 0
        step = self._top
        while step:
            further = block + step
            if further < len(tree) and tree[further] <= index:
                block = further
                index -= tree[further]
            step >>= 1
        return block, index
