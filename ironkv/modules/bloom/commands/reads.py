"""Reads of Bloom filters: BF.EXISTS, BF.MEXISTS, BF.CARD, BF.INFO, BF.DEBUG and BF.SCANDUMP."""

from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError, WrongType
from ironkv.modules.bloom.state.bloom_filter import BloomFilter
from ironkv.resp.replies import ByProtocol, Reply, Status
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.costs.model import ELEMENT_BYTES
from ironkv.state.commands.table import ONE_KEY, Args, Handler, Route, command, find, size_hint_of
from ironkv.state.keyspace.keyspace import Database

NOT_FOUND: Final = "ERR not found"
CHUNK_BYTES: Final = 16 << 20
"""Maximum bytes in a reply of BF.SCANDUMP."""

_INFO_LABELS: Final = {
    b"CAPACITY": Status(b"Capacity"),
    b"SIZE": Status(b"Size"),
    b"FILTERS": Status(b"Number of filters"),
    b"ITEMS": Status(b"Number of items inserted"),
    b"EXPANSION": Status(b"Expansion rate"),
}
_REDIS_FILTER_BYTES: Final = 32
_REDIS_LAYER_BYTES: Final = 64
"""Bytes that RedisBloom adds to the bits in the size that it reports: for a filter, and for each layer."""


def _read[F: Handler](name: str, arity: int, flags: str = "") -> Callable[[F], F]:
    """Declare a read command."""
    return command(name, arity, Route.READ, f"readonly fast @read @bloom {flags}", keys=ONE_KEY)


def find_filter(db: Database, key: bytes) -> BloomFilter | None:
    """Return the live filter at a key, or None. Raises WrongType, ExpiryNotLogged."""
    value = db.find(key)
    if value is None or type(value) is BloomFilter:
        return value
    raise WrongType


def _existing_filter(db: Database, key: bytes) -> BloomFilter:
    bloom = find_filter(db, key)
    if bloom is None:
        raise CommandError(NOT_FOUND)
    return bloom


@_read("BF.EXISTS", 3)
def bf_exists(db: Database, args: Args, now_ms: int) -> Reply:
    """Return whether a filter may contain an item: BF.EXISTS key item."""
    return bf_mexists(db, args, now_ms)[0]


@_read("BF.MEXISTS", -3)
def bf_mexists(db: Database, args: Args, now_ms: int) -> Reply:
    """Return for each item whether a filter may contain it: BF.MEXISTS key item [item ...].

    If the key holds another data type, the answer is false for every item. As in Redis, there is no WRONGTYPE
    error.
    """
    value = db.find(args[1], True)
    return [type(value) is BloomFilter and item in value for item in args[2:]]


@_read("BF.CARD", 2, "@fast")
def bf_card(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the number of items that were new when they were added: BF.CARD key."""
    bloom = find_filter(db, args[1])
    return 0 if bloom is None else bloom.layout.items


@_read("BF.INFO", -2, "@fast")
def bf_info(db: Database, args: Args, now_ms: int) -> Reply:
    """Describe a filter: BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]."""
    if len(args) > 3:
        raise find(args).wrong_arity()
    layout = _existing_filter(db, args[1]).layout
    facts = {
        b"CAPACITY": layout.capacity,
        b"SIZE": _REDIS_FILTER_BYTES + _REDIS_LAYER_BYTES * len(layout.layers) + layout.size,
        b"FILTERS": len(layout.layers),
        b"ITEMS": layout.items,
        b"EXPANSION": layout.expansion if layout.scales else None,
    }
    if len(args) == 2:
        return {_INFO_LABELS[name]: fact for name, fact in facts.items()}
    name = args[2].upper()
    if name not in facts:
        raise CommandError("Invalid information value")
    return ByProtocol([facts[name]], {_INFO_LABELS[name]: facts[name]})


@_read("BF.DEBUG", 2)
def bf_debug(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a line for the filter, and one for each layer: BF.DEBUG key."""
    layout = _existing_filter(db, args[1]).layout
    lines = [b"size:%d" % layout.items]
    for each in layout.layers:
        numbers = each.size, 8 * each.size, each.hashes, each.capacity, each.items, each.error_rate
        lines.append(b"bytes:%d bits:%d hashes:%d hashwidth:64 capacity:%d size:%d ratio:%g" % numbers)
    return lines


@_read("BF.SCANDUMP", 3)
def bf_scandump(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the next iterator and a chunk for BF.LOADCHUNK: BF.SCANDUMP key iterator.

    Iterator 0 returns the filter's header. Any other iterator n returns the filter's bits from byte offset n
    - 1 on. After the last chunk, the returned iterator is 0.
    """
    bloom = _existing_filter(db, args[1])
    iterator = integer(args[2], "Second argument must be numeric")
    if iterator == 0:
        return [1, bloom.layout.header()]
    start = iterator - 1
    layer = bloom.layout.layer_at(start)
    if layer is None:
        return [0, b""]
    end = min(start + CHUNK_BYTES, layer.end)
    return [end + 1, b"".join(bloom.bits.slices(start, end))]


size_hint_of("BF.SCANDUMP")(lambda db, args: CHUNK_BYTES // ELEMENT_BYTES)
