"""The Bloom filter that a key holds: hashing items, and testing and setting their bits.

A filter consists of a bit array and a `Layout`. The layout divides the array into *layers*, which Redis calls
sub-filters. When the last layer is full, a scaling filter adds another one.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import ClassVar, Final, Self

from ironkv.modules.bloom.state.layout import Layer, Layout
from ironkv.modules.bloom.state.paged_bits import PAGE_BYTES, PagedBits
from ironkv.state.types.hyperloglog import murmur64

_SEED: Final = 0xC6A4A7935BD1E995
_MASK64: Final = (1 << 64) - 1
_FILTER_BYTES: Final = 300
_LAYER_BYTES: Final = 220
_PAGE_OVERHEAD_BYTES: Final = 56
"""Memory in addition to the bits: for a filter, for each layer, and for each page."""


def memory_of(layout: Layout) -> int:
    """Return the bytes of memory that a filter with this layout takes."""
    pages = 1 + layout.size // PAGE_BYTES
    return _FILTER_BYTES + _LAYER_BYTES * len(layout.layers) + _PAGE_OVERHEAD_BYTES * pages + layout.size


def _hash_pair(item: bytes) -> tuple[int, int]:
    """Return RedisBloom's two hashes of an item. The first one is the seed of the second."""
    first = murmur64(item, _SEED)
    return first, murmur64(item, first)


def _positions(layer: Layer, first: int, step: int) -> Iterator[int]:
    """Yield the bit positions of an item in one layer, given the item's two hashes `first` and `step`.

    The i-th position is `first + i * step`, modulo the layer's size. See Kirsch and Mitzenmacher, "Less
    Hashing, Same Performance", https://doi.org/10.1002/rsa.20208
    """
    start = 8 * layer.start
    bits = 8 * layer.size
    for number in range(layer.hashes):
        yield start + (first + number * step & _MASK64) % bits


class BloomFilter:
    """A scalable Bloom filter: a set of items whose membership test can give false positives.

    It implements `Structure`, the interface through which snapshots and shard moves copy a value in pieces.
    The header is copied first, followed by the pages of the bit array. So a large filter is incomplete while
    it is being loaded, but commands cannot see it until the last page has arrived.
    """

    __slots__ = ("bits", "layout")

    type_name: ClassVar[bytes] = b"MBbloom--"

    def __init__(self, layout: Layout, bits: PagedBits) -> None:
        self.layout = layout
        self.bits = bits

    @classmethod
    def allocated(cls, layout: Layout) -> Self:
        """Return a filter in which no bit is set."""
        bits = PagedBits()
        bits.grow_to(layout.size)
        return cls(layout, bits)

    # -- items

    def __contains__(self, item: bytes) -> bool:
        return self._has(*_hash_pair(item))

    def _has(self, first: int, step: int) -> bool:
        # The newest layer is the largest, so it has most of the items.
        return any(self.bits.has_all(_positions(each, first, step)) for each in reversed(self.layout.layers))

    def add(self, item: bytes) -> bool | None:
        """Add an item, and return True if it is new, or False if the filter already seems to contain it.

        Returns None, and adds nothing, if the item is new but the filter is full and non-scaling. Raises
        CommandError if a new layer would exceed the size limits. Call `layout_after` first to detect that
        before any item is added.
        """
        first, step = _hash_pair(item)
        if self._has(first, step):
            return False
        if not self.layout.layers[-1].room:
            if not self.layout.scales:
                return None
            self.layout = self.layout.with_room_for(1)
            self.bits.grow_to(self.layout.size)
        self.bits.set_all(_positions(self.layout.layers[-1], first, step))
        self.layout = self.layout.with_item()
        return True

    # -- Structure

    def __len__(self) -> int:
        return 1 + self.bits.page_count

    def encoding(self) -> bytes:
        return b"raw"

    def size_bytes(self) -> int:
        return memory_of(self.layout)

    def copy(self) -> Self:
        return self.from_pieces(self.encoding(), [self.layout.header(), *self.bits.pages()])

    def fork(self) -> Self:
        return type(self)(self.layout, self.bits.fork())

    def pieces(self, maximum: int) -> Iterator[list[bytes]]:
        items = chain([self.layout.header()], self.bits.pages())
        while piece := list(islice(items, maximum)):
            yield piece

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[bytes]) -> Self:
        return cls(Layout.from_header(items[0]), PagedBits()).extended(items[1:])

    def extended(self, pages: list[bytes]) -> Self:
        """Append the next pages, and return this filter."""
        for page in pages:
            self.bits.append(page)
        return self


def layout_after(layout: Layout, items: Sequence[bytes], present: BloomFilter | None) -> Layout:
    """Return the layout that a filter may need after adding `items`, including any new layers.

    `present` is the existing filter with this layout, or None if the filter is yet to be created. Items that
    `present` already contains are not counted. If they were, adding a known item to a full filter would seem
    to need memory for a new layer. Raises CommandError if the filter would exceed the size limits.
    """
    if not layout.scales or len(items) <= layout.layers[-1].room:
        return layout
    return layout.with_room_for(sum(present is None or item not in present for item in set(items)))
