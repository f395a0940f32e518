"""Encodes and decodes Bloom filters in RedisBloom's format, for RDB files and DUMP payloads.

    filter = items, number of layers, flags, expansion, layer ...
    layer  = capacity, error rate, hashes, bits per item, number of bits, 0, the bits, items

A layer is what Redis calls a sub-filter. The error rate and the bits per item are doubles, the bits are one
string, and all other fields are unsigned integers. `state.rdb.formats.modules` describes how RDB frames the
data of a Redis module.
"""

from collections.abc import Iterator
from typing import Final

from ironkv.modules.bloom.state.bloom_filter import BloomFilter
from ironkv.modules.bloom.state.layout import LAYERS_MAX, Layer, Layout, check_bits
from ironkv.modules.bloom.state.paged_bits import PAGE_BYTES, PagedBits
from ironkv.state.rdb.formats import modules
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.numbers import MODULE_2
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import DOUBLE, length, typed

MODULE_ID: Final = ModuleId(BloomFilter.type_name.decode(), 4)
_LAYER_BYTES_MIN: Final = 32
"""Bytes of the shortest layer in RDB."""
_LAYER_OBJECTS: Final = 8


def encode(bloom: BloomFilter) -> bytes:
    """Return the type number and the data of a filter."""
    layout = bloom.layout
    parts = [length(MODULE_ID.number())]
    parts += map(_unsigned, (layout.items, len(layout.layers), layout.flags, layout.expansion))
    for layer in layout.layers:
        parts += _unsigned(layer.capacity), _double(layer.error_rate)
        parts += _unsigned(layer.hashes), _double(layer.bits_per_item)
        parts += _unsigned(8 * layer.size), _unsigned(0)
        parts += length(modules.STRING), length(layer.size)
        parts += bloom.bits.slices(layer.start, layer.end)
        parts.append(_unsigned(layer.items))
    return typed(MODULE_2, *parts, length(modules.END))


def _unsigned(number: int) -> bytes:
    return length(modules.UNSIGNED) + length(number)


def _double(number: float) -> bytes:
    return length(modules.DOUBLE) + DOUBLE.pack(number)


def decode(source: ByteSource) -> BloomFilter:
    """Read a Bloom filter from an RDB file or a DUMP payload. Raises Corrupt.

    Memory is allocated only for bytes that are really present, so a forged size field cannot cause a large
    allocation.
    """
    items, count, flags, expansion = (_at(source, modules.UNSIGNED).length() for _ in range(4))
    bits = PagedBits()
    layout = Layout.loaded(_read_layers(source, count, bits), items, flags, expansion)
    _at(source, modules.END)
    return BloomFilter(layout, bits)


def _read_layers(source: ByteSource, count: int, bits: PagedBits) -> Iterator[Layer]:
    """Yield each layer. Its data is appended to `bits` once the caller has accepted the layer."""
    for _ in range(count):
        capacity = _at(source, modules.UNSIGNED).length()
        error_rate = _at(source, modules.DOUBLE).double()
        hashes = _at(source, modules.UNSIGNED).length()
        bits_per_item = _at(source, modules.DOUBLE).double()
        bit_count = _at(source, modules.UNSIGNED).length()
        log = _at(source, modules.UNSIGNED).length()
        data = _at(source, modules.STRING).string()
        items = _at(source, modules.UNSIGNED).length()
        check_bits(len(data), bit_count, log)
        yield Layer(bits.size, len(data), capacity, items, error_rate, bits_per_item, hashes)
        bits.append(data)


def _at(source: ByteSource, opcode: int) -> ByteSource:
    """Read this opcode, and return the source, which then stands at the datum. Raises Corrupt."""
    if source.length() != opcode:
        raise Corrupt("a Bloom filter has a field of the wrong type")
    return source


def count_objects(source: ByteSource, size: int) -> int:
    """Return an upper bound of the objects in a filter whose data has `size` bytes."""
    return size // PAGE_BYTES + _LAYER_OBJECTS * min(1 + size // _LAYER_BYTES_MIN, LAYERS_MAX)
