"""The layout of a Bloom filter: its sizes and parameters, which is everything except the bits.

A scalable filter is a chain of *layers*, which Redis calls sub-filters. Each layer is a classic Bloom filter.
When the last layer has reached its capacity, a new layer with half its error rate is added. The first layer
gets half the requested error rate, so the total, 1/2 + 1/4 + ..., stays below the requested rate.

A layout is small and immutable. So a command can compute the layout that it would produce, and be rejected
before it allocates any memory for bits.

Almeida et al., "Scalable Bloom Filters", https://doi.org/10.1016/j.ipl.2006.10.007
"""

import math
import struct
from collections.abc import Iterable
from decimal import Context, Decimal
from functools import lru_cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ironkv.errors import CommandError, LimitExceeded
from ironkv.state.rdb.formats.corrupt import Corrupt

BYTES_MAX: Final = 512 << 20
"""Maximum bytes of all layers together. As for a string, a larger DUMP payload would not fit in a request."""
LAYERS_MAX: Final = 1_074
"""Maximum number of layers. An error rate that is halved more often is 0 as a double."""
ITEMS_MAX: Final = 1 << 52
"""Bound of the capacity and the items of a loaded layer, so that their sums fit into a 64-bit reply."""

_LN2: Final = 0.693147180559945
_LN2_SQUARED: Final = 0.480453013918201
"""Constants with the 15 digits that RedisBloom uses. With more digits, some sizes would differ."""
_BITS_PER_ITEM_MAX: Final = 1_550
"""Bits for each item at the smallest error rate that a double can hold."""

_CURRENT_FORMAT: Final = 0b0101
"""Flags of a filter with 64-bit hashes, whose sizes are not rounded up to powers of two."""
_NONSCALING: Final = 0b1000

_HEAD: Final = struct.Struct("<QIII")
"""Beginning of a header: items, layers, flags, expansion."""
_LAYER: Final = struct.Struct("<QQQddIQB")
"""Layer in a header: bytes, bits, items, error rate, bits per item, hashes, capacity, and a zero.

In an old filter, the last field is the logarithm of the number of bits.
"""


@lru_cache(256)
def _bits_per_item(error_rate: float) -> float:
    """Return the optimal number of bits per item for a given false positive rate.

    The result is stored in the filter, so it must be identical on all replicas. `math.log` can differ in the
    last bit between C libraries and CPUs, so this uses the correctly rounded logarithm of `decimal`.
    """
    return -float(Context(prec=40).ln(Decimal.from_float(error_rate))) / _LN2_SQUARED


class Layer(Struct, frozen=True, gc=False):
    """One classic Bloom filter within the bits of all layers."""

    start: int
    """Bytes of the earlier layers."""
    size: int
    """Bytes of this layer."""
    capacity: int
    items: int
    """Number of items that were added to this layer."""
    error_rate: float
    bits_per_item: float
    hashes: int
    """Number of bits that an item sets."""

    @classmethod
    def empty(cls, start: int, capacity: int, error_rate: float) -> Layer:
        """Return the smallest layer with this capacity and error rate. Its size is a multiple of 64 bits."""
        bits_per_item = _bits_per_item(error_rate)
        bits = max(1, int(capacity * bits_per_item))
        size = (bits + 63) // 64 * 8
        return cls(start, size, capacity, 0, error_rate, bits_per_item, math.ceil(_LN2 * bits_per_item))

    @property
    def end(self) -> int:
        """Bytes of this layer and the earlier ones."""
        return self.start + self.size

    @property
    def room(self) -> int:
        """Number of items that still fit."""
        return max(0, self.capacity - self.items)

    def is_valid(self) -> bool:
        """Return whether a loaded layer is safe to use. NaN fails each comparison."""
        return (
            self.size > 0
            and 0 < self.capacity < ITEMS_MAX
            and self.items < ITEMS_MAX
            and 0 < self.error_rate < 1
            and 0 < self.bits_per_item <= _BITS_PER_ITEM_MAX
            and self.hashes == math.ceil(_LN2 * self.bits_per_item)
        )


class Layout(Struct, frozen=True, gc=False):
    """The layers of a filter, oldest first, and the rule for adding another one."""

    layers: tuple[Layer, ...]
    expansion: int
    """Capacity of a new layer, as a multiple of the capacity of the last one."""
    scales: bool
    """Whether a full filter gets another layer. Otherwise it refuses new items."""

    @classmethod
    def new(cls, capacity: int, error_rate: float, expansion: int, *, scales: bool) -> Layout:
        """Return the layout of an empty filter. Raises CommandError if it would exceed a limit."""
        if scales:
            error_rate /= 2
        if not error_rate:
            raise CommandError("ERR could not create filter")
        layer = Layer.empty(0, capacity, error_rate)
        if layer.end > BYTES_MAX:
            raise LimitExceeded(
                f"ERR Insufficient memory to create filter: {_too_large(layer.end)}. "
                "Choose a lower capacity or a higher error rate"
            )
        return cls((layer,), expansion, scales)

    @classmethod
    def loaded(cls, layers: Iterable[Layer], items: int, flags: int, expansion: int) -> Layout:
        """Return a layout from data that may be hostile. Raises Corrupt at the first invalid layer."""
        if flags & ~_NONSCALING != _CURRENT_FORMAT:
            raise Corrupt("a Bloom filter has the format of an old version of RedisBloom, or unknown flags")
        valid: list[Layer] = []
        for layer in layers:
            if len(valid) == LAYERS_MAX or not layer.is_valid():
                raise Corrupt("a Bloom filter has an invalid layer")
            if layer.end > BYTES_MAX:
                raise Corrupt(_too_large(layer.end))
            valid.append(layer)
        layout = cls(tuple(valid), expansion, not flags & _NONSCALING)
        if not valid or items != layout.items:
            raise Corrupt("a Bloom filter does not agree with its layers")
        if expansion >= 1 << 32 or (layout.scales and not expansion):
            raise Corrupt("a Bloom filter has an invalid expansion")
        return layout

    @property
    def size(self) -> int:
        """Bytes of all layers."""
        return self.layers[-1].end

    @property
    def items(self) -> int:
        return sum(layer.items for layer in self.layers)

    @property
    def capacity(self) -> int:
        return sum(layer.capacity for layer in self.layers)

    @property
    def flags(self) -> int:
        """RedisBloom's flags for this filter."""
        return _CURRENT_FORMAT if self.scales else _CURRENT_FORMAT | _NONSCALING

    def layer_at(self, offset: int) -> Layer | None:
        """Return the layer that has the byte at this offset, or None."""
        return next((layer for layer in self.layers if layer.start <= offset < layer.end), None)

    # -- growth

    def with_item(self) -> Layout:
        """Return the layout after one more item in the last layer."""
        last = self.layers[-1]
        return replace(self, layers=(*self.layers[:-1], replace(last, items=last.items + 1)))

    def with_room_for(self, items: int) -> Layout:
        """Return the layout with the layers that so many new items need. Raises CommandError at a limit."""
        layers = list(self.layers)
        while items > (last := layers[-1]).room:
            items -= last.room
            error_rate = last.error_rate / 2
            if not error_rate or len(layers) == LAYERS_MAX:
                raise _cannot_grow(f"the filter cannot have more than {len(layers)} sub-filters")
            layer = Layer.empty(last.end, last.capacity * self.expansion, error_rate)
            if layer.end > BYTES_MAX:
                raise _cannot_grow(_too_large(layer.end))
            layers.append(layer)
        return replace(self, layers=tuple(layers))

    # -- the header, which is the first chunk of BF.SCANDUMP

    def header(self) -> bytes:
        """Return the whole layout as bytes."""
        parts = [_HEAD.pack(self.items, len(self.layers), self.flags, self.expansion)]
        for each in self.layers:
            sizes = each.size, 8 * each.size, each.items
            parts.append(
                _LAYER.pack(*sizes, each.error_rate, each.bits_per_item, each.hashes, each.capacity, 0)
            )
        return b"".join(parts)

    @property
    def header_size(self) -> int:
        return _HEAD.size + _LAYER.size * len(self.layers)

    @classmethod
    def from_header(cls, header: bytes) -> Layout:
        """Return the layout of a header. Raises Corrupt."""
        if len(header) < _HEAD.size:
            raise Corrupt("the header of a Bloom filter is truncated")
        items, count, flags, expansion = _HEAD.unpack_from(header)
        if len(header) != _HEAD.size + _LAYER.size * count:
            raise Corrupt("the header of a Bloom filter has the wrong length")
        return cls.loaded(_layers_in(header), items, flags, expansion)


def _layers_in(header: bytes) -> Iterable[Layer]:
    start = 0
    for at in range(_HEAD.size, len(header), _LAYER.size):
        size, bits, items, error_rate, bits_per_item, hashes, capacity, log = _LAYER.unpack_from(header, at)
        check_bits(size, bits, log)
        yield Layer(start, size, capacity, items, error_rate, bits_per_item, hashes)
        start += size


def check_bits(size: int, bits: int, log: int) -> None:
    """Raise Corrupt unless a stored layer of `size` bytes uses all its bits, as in the current format."""
    if bits != 8 * size or log:
        raise Corrupt("a layer of a Bloom filter has the wrong number of bits")


def _too_large(size: int) -> str:
    return f"a Bloom filter may have {BYTES_MAX >> 20} MB, and this one would have {size} bytes"


def _cannot_grow(why: str) -> CommandError:
    return LimitExceeded(f"ERR problem inserting into filter: {why}. No item was added")
