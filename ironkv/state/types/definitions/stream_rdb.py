"""Reads and writes streams in Redis's RDB format.

A stream is stored as its blocks of entries, then its counters, and then its consumer groups with their
pending ids and consumers. Each block consists of a *key*, which is the id of the first entry ever added to
the block, and a listpack.

The listpack begins with a *master entry*: the number of entries, the number of deleted entries, the number of
fields, the field names, and 0. Each entry then has these elements:

    flags      1: the entry is deleted; 2: it has the same field names as the master entry
    id         milliseconds and sequence number, each relative to the block's key
    contents   with flag 2, only the values; otherwise the number of fields, then each field and its value
    count      the number of listpack elements above, for iterating backwards
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from ironkv.state.integers import is_int64
from ironkv.state.rdb.formats import listpack
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import INT64, length, string
from ironkv.state.types.stream_blocks import HALF_MAX, Block, Entries, Id, id_of, packed_entries, signed
from ironkv.state.types.stream_groups import ConsumerGroup, PendingRow
from ironkv.state.types.streams import Stream

PLAIN: Final = 15
WITH_COUNTERS: Final = 19
"""Type with first id, highest deleted id, and number of entries ever added; per group, the entries read."""
WITH_ACTIVE: Final = 21
"""Type that also has, per consumer, the time when it last received entries."""
WITH_PRODUCERS: Final = 26
"""Type that also has the latest message ids of each producer, by which XADD IDMP finds duplicates."""
WITH_RELEASED: Final = 27
"""Type that also has, per group, the pending ids that XNACK has taken from their consumers."""
KINDS: Final = (PLAIN, WITH_COUNTERS, WITH_ACTIVE, WITH_PRODUCERS, WITH_RELEASED)

RELEASED: Final = b"released"
"""Consumer for the pending ids that XNACK has left without one. In IronKV, every pending id has a consumer.

Dropping these ids would lose their entries for the group. They get the delivery time 0, so XAUTOCLAIM finds
them at once, as it does in Redis.
"""

_DELETED = 1
_SAME_FIELDS = 2


# -- writing


def write(stream: Stream, kind: int) -> bytes:
    """Encode a stream without its type number `kind`, which must be WITH_COUNTERS or WITH_ACTIVE."""
    blocks = [*filter(None, stream.entries.blocks)]
    parts = [length(len(blocks))]
    for block in blocks:
        parts += string(block.key.to_bytes(16, "big")), string(_listpack_of(block))
    first = stream.entries.first() if stream.entries else 0
    parts += length(len(stream)), _id(stream.last_id), _id(first), _id(stream.max_deleted)
    parts += length(stream.added), length(len(stream.groups))
    for name, group in stream.groups_in_order():
        parts += string(name), *_group(group, kind)
    return b"".join(parts)


def _id(id_: Id) -> bytes:
    return length(id_ >> 64) + length(id_ & HALF_MAX)


def _listpack_of(block: Block) -> bytes:
    """Encode a block without its deleted entries, because their contents are gone."""
    number = listpack.number
    element = listpack.element
    key_ms = block.key >> 64
    key_sequence = block.key & HALF_MAX
    parts = [number(len(block)), number(0), number(len(block.fields)), *map(element, block.fields), number(0)]
    for place in range(len(block)):
        id_, words = block.entry(place)
        fields = words[::2]
        distance = number(signed((id_ >> 64) - key_ms)), number(signed((id_ & HALF_MAX) - key_sequence))
        if fields == block.fields:
            parts += number(_SAME_FIELDS), *distance, *map(element, words[1::2]), number(3 + len(fields))
        else:
            count = number(len(fields))
            parts += number(0), *distance, count, *map(element, words), number(4 + len(words))
    return listpack.framed(parts)


def _group(group: ConsumerGroup, kind: int) -> Iterator[bytes]:
    yield _id(group.last_id)
    yield length(group.entries_read & HALF_MAX)
    yield length(len(group.pending))
    for id_, _, delivered_ms, deliveries in group.pending_rows():
        yield id_.to_bytes(16, "big") + INT64.pack(delivered_ms) + length(deliveries & HALF_MAX)
    yield length(len(group.consumers))
    for consumer in group.in_order():
        yield string(consumer.name) + INT64.pack(consumer.seen_ms)
        if kind == WITH_ACTIVE:
            yield INT64.pack(consumer.active_ms)
        yield length(len(consumer.ids))
        yield from (id_.to_bytes(16, "big") for id_ in consumer.ids)


# -- reading


def read(source: ByteSource, kind: int) -> Stream:
    """Read a stream of type `kind`. Raises Corrupt."""
    stream = Stream()
    stream.entries = Entries.of_blocks(_blocks(source))
    source.length()  # the number of entries, which early versions of Redis 5 miscounted after XDEL
    stream.last_id = _read_id(source)
    stream.added = len(stream.entries)
    if kind != PLAIN:
        _read_id(source)  # the first id, which the blocks contain
        stream.max_deleted = _read_id(source)
        stream.added = source.length()
    if stream.entries.last() > stream.last_id:
        raise Corrupt("a stream has an entry after its last id")
    for _ in range(source.length()):
        name = source.string()
        last_id = _read_id(source)
        entries_read = stream.count_up_to(last_id) if kind == PLAIN else signed(source.length())
        if name in stream.groups:
            raise Corrupt("a stream has two groups of the same name")
        _read_group(source, kind, stream.add_group(name, last_id, entries_read))
    if kind >= WITH_PRODUCERS:
        _skip_producers(source)
    return stream


def count_elements(source: ByteSource, size: int) -> int:
    """Implement `RdbDecoder.count_elements`. A block counts as ten objects besides its elements."""
    count = 0
    for _ in range(source.length()):
        source.take(source.length())  # the key of the block
        count += 10 + listpack.skip_and_count(source)
    return count + source.buffered // 2  # the remaining bytes hold the consumer groups


def _skip_producers(source: ByteSource) -> None:
    """Skip the data with which Redis detects duplicates for XADD IDMP, which IronKV does not support.

    The data consists of two settings, a list of producers with their recent message ids, and two counters. If
    there is any producer, the loss is noted in `source.dropped`.
    """
    source.length()  # how long message ids are kept
    source.length()  # how many are kept
    for _ in range(source.length()):
        source.dropped.add("the message ids by which XADD IDMP finds duplicates")
        source.string()
        for _ in range(source.length()):
            source.string()
            _read_id(source)
    source.length()  # the two counts
    source.length()


def _read_id(source: ByteSource) -> Id:
    ms = source.length()
    return id_of(ms, source.length())


def _blocks(source: ByteSource) -> list[Block]:
    blocks: list[Block] = []
    top = -1
    for _ in range(source.length()):
        key = source.string()
        if len(key) != 16:
            raise Corrupt("the key of a stream block is not an id")
        block = _read_block(int.from_bytes(key, "big"), source.string())
        if block.key <= top:
            raise Corrupt("the blocks of a stream are not in ascending order")
        top = block.top
        if block or not blocks:
            blocks.append(block)
    return blocks


def _read_block(key: Id, blob: bytes) -> Block:
    items = listpack.read_typed(blob)
    try:
        return _block_of(key, items, len(blob))
    except IndexError:
        raise Corrupt("a stream block is truncated") from None


def _block_of(key: Id, items: list[bytes | int], size: int) -> Block:
    """Build a block from the elements of its listpack of `size` bytes. Raises Corrupt and IndexError."""
    count, deleted = _number(items[0]), _number(items[1])
    fields = _words(items, 3, _number(items[2]))
    at = 3 + len(fields)
    if _number(items[at]) != 0:
        raise Corrupt("the master entry of a stream block has no end marker")
    at += 1
    key_ms, key_sequence = key >> 64, key & HALF_MAX
    top = key - 1
    taken = max(count + deleted, 0)
    usual_elements = 3 + len(fields)
    all_ms, sequences = [], []
    contents: list[Sequence[Any]] = []
    for _ in range(taken):
        flags, ms, sequence = items[at], items[at + 1], items[at + 2]
        if not (type(flags) is int and type(ms) is int and type(sequence) is int):
            flags, ms, sequence = _number(flags), _number(ms), _number(sequence)
        stored: Sequence[Any]
        if flags & _SAME_FIELDS:
            elements = usual_elements
            stored = items[at + 3 : at + elements]
            for item in stored:  # most entries have only strings, and need no call
                if type(item) is int:
                    stored = _words(items, at + 3, len(fields))
                    break
        else:
            words = _words(items, at + 4, 2 * _number(items[at + 3]))
            stored = words[1::2] if words[::2] == fields else [None, *words]
            elements = 4 + len(words)
        at += elements + 1
        if items[at - 1] != elements and _number(items[at - 1]) != elements:
            raise Corrupt("the number of elements of a stream entry does not match its trailer")
        # Both numbers are signed distances from the block's key, and the sums wrap around as they do in C.
        ms = (ms + key_ms) & HALF_MAX
        sequence = (sequence + key_sequence) & HALF_MAX
        if (id_ := ms << 64 | sequence) <= top:
            raise Corrupt("the entries of a stream are not in ascending order")
        top = id_
        if not flags & _DELETED:
            all_ms.append(ms)
            sequences.append(sequence)
            contents.append(stored)
    if deleted != taken - len(contents) or at != len(items):
        raise Corrupt("the number of entries of a stream block does not match its header")
    top = max(top, key)
    ids = key_ms, key_sequence, top >> 64, top & HALF_MAX
    return Block.from_parts(*ids, taken, size, fields, all_ms, sequences, packed_entries(contents, size))


def _number(item: bytes | int) -> int:
    if isinstance(item, bytes) and not is_int64(item):
        raise Corrupt(f"{item[:40]!r} in a stream block must be a number")
    return int(item)


def _words(items: list[bytes | int], start: int, count: int) -> list[bytes]:
    """Return `count` items as strings. Raises Corrupt, and IndexError if there are fewer."""
    if count < 0:
        raise Corrupt("a stream block has a negative number of fields")
    words = [item if isinstance(item, bytes) else b"%d" % item for item in items[start : start + count]]
    if len(words) < count:
        raise IndexError
    return words


def _read_group(source: ByteSource, kind: int, group: ConsumerGroup) -> None:
    pending: dict[bytes, tuple[int, int]] = {}  # by the bytes of the id (`hash_keys`)
    count = source.length()
    for _ in range(count):
        id_ = source.take(16)
        pending[id_] = source.milliseconds(), signed(source.length())
    if len(pending) != count:
        raise Corrupt("a stream group has the same pending id twice")
    rows: list[PendingRow] = []
    for _ in range(source.length()):
        name = source.string()
        seen_ms = source.milliseconds()
        if name in group.consumers:
            raise Corrupt("a stream group has two consumers of the same name")
        consumer = group.add_consumer(name, seen_ms)
        consumer.active_ms = source.milliseconds() if kind >= WITH_ACTIVE else seen_ms
        for _ in range(source.length()):
            id_ = source.take(16)
            if id_ not in pending:
                raise Corrupt("a consumer's pending id is missing in its group or has two consumers")
            rows.append((int.from_bytes(id_, "big"), name, *pending.pop(id_)))
    for _ in range(source.length() if kind >= WITH_RELEASED else 0):
        id_ = source.take(16)
        if id_ not in pending:
            raise Corrupt("a released id is missing in its group or has a consumer")
        source.dropped.add(f"the marks of XNACK: such entries belong to the consumer `{RELEASED.decode()}`")
        if RELEASED not in group.consumers:
            group.add_consumer(RELEASED, 0)
        rows.append((int.from_bytes(id_, "big"), RELEASED, 0, pending.pop(id_)[1]))
    if pending:
        raise Corrupt("a pending id belongs to no consumer")
    group.add_pending_rows(sorted(rows))
