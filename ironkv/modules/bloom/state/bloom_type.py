"""Definition of Bloom filters, which Redis has in the module RedisBloom."""

from collections.abc import Iterator
from typing import Any, Final

from ironkv.modules.bloom.state import rdb
from ironkv.modules.bloom.state.bloom_filter import BloomFilter
from ironkv.state.tables.feature_level import BLOOM_FILTERS
from ironkv.state.types.definitions.value_type import (
    MOVED_ITEM_BYTES,
    Commands,
    ConsoleForm,
    Paging,
    RdbDecoder,
    ValueType,
)

_EXPORTED_CHUNK_BYTES: Final = 1 << 20


def _load_chunks(key: bytes, bloom: BloomFilter, chunk_bytes: int) -> Commands:
    """Yield the BF.LOADCHUNK commands that create a filter. No chunk may span two layers."""
    yield [b"BF.LOADCHUNK", key, b"1", bloom.layout.header()]
    for layer in bloom.layout.layers:
        for start in range(layer.start, layer.end, chunk_bytes):
            end = min(start + chunk_bytes, layer.end)
            yield [b"BF.LOADCHUNK", key, b"%d" % (end + 1), b"".join(bloom.bits.slices(start, end))]


class BloomType(ValueType):
    """Bloom filters."""

    name = BloomFilter.type_name
    title = "Bloom filter"
    structures = frozendict({name: BloomFilter})
    level = BLOOM_FILTERS
    category = "bloom"
    event_class = "d"
    events = "bf.reserve bf.add bf.loadchunk"
    silent_in_redis = ("bf.reserve", "bf.add", "bf.madd", "bf.insert", "bf.loadchunk")
    is_immutable = False
    rdb_decoders = frozendict({rdb.MODULE_ID: RdbDecoder(rdb.decode, rdb.count_objects)})
    console = ConsoleForm(Paging.SUMMARY, read=b"BF.INFO", length=b"BF.CARD")
    length_unit = "items"

    def length(self, value: BloomFilter) -> int:
        return value.layout.items

    def extended(self, value: BloomFilter, items: list[bytes]) -> BloomFilter:
        return value.extended(items)

    def move_sizes(self, value: BloomFilter, maximum: int) -> Iterator[int]:
        yield value.layout.header_size + value.layout.size + MOVED_ITEM_BYTES * len(value)

    def rdb_encode(self, value: BloomFilter, version: int) -> bytes:
        return rdb.encode(value)

    def listed(self, value: BloomFilter) -> dict[bytes, Any]:
        layout = value.layout
        return {b"capacity": layout.capacity, b"items": layout.items, b"filters": len(layout.layers)}

    def export_commands(self, key: bytes, value: BloomFilter) -> Commands:
        return _load_chunks(key, value, _EXPORTED_CHUNK_BYTES)

    def import_commands(self, key: bytes, value: BloomFilter, items_max: int, bytes_max: int) -> Commands:
        return _load_chunks(key, value, bytes_max)
