"""The `ValueType` of hashes, with the code that reads and writes them in Redis's RDB format.

A field's *deadline* is its absolute expiry time in ms, as set by HEXPIRE.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, groupby
from typing import Any, Final

from ironkv.state.rdb.formats import listpack, numbers, ziplist
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import INT64, length, string, typed
from ironkv.state.tables import encoding_limits
from ironkv.state.types.definitions.collection_type import (
    EXPORT_ELEMENTS,
    CollectionType,
    check_distinct,
    check_pairs,
    elements_in_header,
    elements_in_listpack,
    not_empty,
)
from ironkv.state.types.definitions.value_type import (
    PIECE_ELEMENTS,
    Commands,
    ConsoleForm,
    Paging,
    RdbDecoder,
)
from ironkv.state.types.field_expiry import DEADLINE_MAX, Deadlines, ExpiringHash, LiveFields
from ironkv.state.types.hashes import Hash
from ironkv.state.types.values import unshared

EXPIRING: Final = b"hash with deadlines"
"""Name under which snapshots and moves store a hash that has deadlines of fields."""


def _has_deadlines(value: Hash) -> bool:
    return isinstance(value, ExpiringHash) and value.has_deadlines()


# -- writing RDB


def _encode_hash(value: Hash) -> bytes:
    words = [*chain.from_iterable(value.pairs().items())]
    if value.encoding() == b"listpack":
        return typed(numbers.HASH_LISTPACK, string(listpack.write(words)))
    return typed(numbers.HASH, length(len(words) // 2), *map(string, words))


def _encode_for_valkey(value: Hash, deadlines: dict[bytes, int]) -> bytes:
    """Encode each field with its value and its deadline, or -1 for none."""
    pairs = value.pairs()
    parts = (
        string(field) + string(text) + INT64.pack(deadlines.get(field, -1)) for field, text in pairs.items()
    )
    return typed(numbers.HASH_VALKEY, length(len(pairs)), *parts)


def _encode_listpack_with_deadlines(value: Hash, deadlines: dict[bytes, int]) -> bytes:
    """Encode a small hash with field TTLs in RDB format.

    The earliest deadline comes first. A listpack follows with the name, the value and the deadline (0 for
    none) of each field. The fields are sorted by deadline, and those without one come last, because Redis
    relies on that order to find expired fields.
    """
    pairs = value.pairs()
    fields = sorted(deadlines, key=deadlines.__getitem__)
    fields += [field for field in pairs if field not in deadlines]
    words = [word for field in fields for word in (field, pairs[field], b"%d" % deadlines.get(field, 0))]
    earliest_ms = min(deadlines.values())
    return typed(numbers.HASH_FIELDS_LISTPACK, INT64.pack(earliest_ms), string(listpack.write(words)))


def _encode_table_with_deadlines(value: Hash, deadlines: dict[bytes, int]) -> bytes:
    """Encode a large hash with field TTLs in RDB format.

    The earliest deadline and the number of fields come first, followed by each field's deadline, name and
    value. A field's deadline is written as `deadline - earliest + 1`, and 0 means that the field has none.
    """
    pairs = value.pairs()
    earliest_ms = min(deadlines.values())
    parts = []
    for field, text in pairs.items():
        distance = deadlines[field] - earliest_ms + 1 if field in deadlines else 0
        parts.append(length(distance) + string(field) + string(text))
    return typed(numbers.HASH_FIELDS, INT64.pack(earliest_ms), length(len(pairs)), *parts)


# -- reading RDB. A value gets the encoding that Redis 7.2 would choose for it.


def _read_strings(source: ByteSource) -> Hash:
    words = source.strings(2 * source.count())
    return _hash(words, max(map(len, words)))


def _read_zipmap(source: ByteSource) -> Hash:
    words = not_empty(ziplist.read_zipmap(source.string()))
    return _hash(words, max(map(len, words)))


def _read_ziplist(source: ByteSource) -> Hash:
    return _hash(not_empty(ziplist.read(source.string())))


def _read_listpack(source: ByteSource) -> Hash:
    return _hash(not_empty(listpack.read(source.string())))


def hash_from(words: list[bytes]) -> Hash:
    """Create a hash from field, value, field, value, and so on. Raises Corrupt."""
    return _hash(not_empty(words), max(map(len, words), default=0))


def _hash(words: list[bytes], longest: int = 0) -> Hash:
    """Create a hash from the flat list `words` of fields and values, with the encoding that Redis would use.

    `longest` is the length of the longest word. Pass 0 where Redis chooses the encoding by the number of
    fields alone. Raises Corrupt if a value is missing or a field occurs twice.
    """
    check_pairs(words)
    check_distinct(words[::2])
    limits = encoding_limits.active
    is_small = len(words) <= 2 * limits.hash_entries and longest <= limits.hash_value
    return Hash.from_pieces(b"listpack" if is_small else b"hashtable", words)


def _read_table_with_deadlines(source: ByteSource) -> Hash:
    earliest_ms = source.milliseconds()
    words: list[bytes] = []
    deadlines: dict[bytes, int] = {}
    for _ in range(source.count()):
        distance = source.length()
        field = source.string()
        value = source.string()
        words += field, value
        if distance:
            deadlines[field] = earliest_ms + distance - 1
    return _with_deadlines(_hash(words, max(map(len, words))), deadlines)


def _read_listpack_with_deadlines(source: ByteSource) -> Hash:
    source.milliseconds()
    items = not_empty(listpack.read(source.string()))
    if len(items) % 3:
        raise Corrupt("the fields of a hash do not have a value and a deadline each")
    fields = items[::3]
    values = items[1::3]
    times = items[2::3]
    if not all(map(bytes.isdigit, times)):
        raise Corrupt("the deadline of a field is not a number")
    deadlines = {field: int(time) for field, time in zip(fields, times, strict=True) if time != b"0"}
    return _with_deadlines(
        _hash([word for pair in zip(fields, values, strict=True) for word in pair]), deadlines
    )


def hash_of_valkey(source: ByteSource, *, clamps: bool = False) -> Hash:
    """Read a hash in the RDB format of Valkey 9: each field with its value and its deadline (-1 for none).

    Valkey allows later deadlines than `DEADLINE_MAX`, the limit of Redis and IronKV, which is in the year
    4199. If `clamps` is set, such a deadline is reduced to the limit. Otherwise this function raises Corrupt.
    """
    words: list[bytes] = []
    deadlines: dict[bytes, int] = {}
    for _ in range(source.count()):
        field = source.string()
        value = source.string()
        deadline_ms = source.milliseconds()
        words += field, value
        if deadline_ms != -1:
            deadlines[field] = min(deadline_ms, DEADLINE_MAX) if clamps else deadline_ms
    return _with_deadlines(_hash(words, max(map(len, words))), deadlines)


def _with_deadlines(hash_: Hash, deadlines: dict[bytes, int]) -> Hash:
    if not deadlines:
        return hash_
    if not 0 <= min(deadlines.values()) <= max(deadlines.values()) <= DEADLINE_MAX:
        raise Corrupt("the deadline of a field is out of range")
    new = ExpiringHash.sharing(hash_)
    new.deadlines = Deadlines(deadlines)
    return new


# -- the definition


class HashType(CollectionType):
    """Hashes."""

    name = Hash.type_name
    title = "Hash"
    structures = frozendict({name: Hash, EXPIRING: ExpiringHash})
    category = "hash"
    event_class = "h"
    events = "hset hdel hincrby hincrbyfloat hexpire hexpired hpersist"
    items_each = 2
    packed_encodings = (b"listpack", b"hashtable")
    add_command = b"HSET"
    record_fields_max = 1_024
    rdb_decoders = frozendict(
        {
            numbers.HASH: RdbDecoder(_read_strings, elements_in_header(2)),
            numbers.HASH_ZIPMAP: RdbDecoder(_read_zipmap),
            numbers.HASH_ZIPLIST: RdbDecoder(_read_ziplist),
            numbers.HASH_LISTPACK: RdbDecoder(_read_listpack, elements_in_listpack),
            numbers.HASH_VALKEY: RdbDecoder(hash_of_valkey),
            numbers.HASH_FIELDS: RdbDecoder(_read_table_with_deadlines),
            numbers.HASH_FIELDS_LISTPACK: RdbDecoder(_read_listpack_with_deadlines),
        }
    )
    console = ConsoleForm(
        Paging.CURSOR, read=b"HSCAN", length=b"HLEN", lookup=b"HGET", cells=2, has_field_ttls=True
    )

    def arguments(self, value: Hash) -> Iterable[Sequence[bytes]]:
        return zip(value.fields(), value.values(), strict=True)

    def copied(self, value: Hash) -> Hash:
        if type(value) is LiveFields:
            value = value.copy()  # without the fields that have expired
        items = [item for piece in value.pieces(PIECE_ELEMENTS) for item in unshared(piece)]
        structure = ExpiringHash if _has_deadlines(value) else Hash
        return structure.from_pieces(value.encoding(), items)

    def move_batches(self, value: Hash, maximum: int) -> tuple[int, Iterable[list[Any]]]:
        """Serialize a hash for a move to another shard, as flat lists of about `maximum` fields each.

        Return (the number of list items per field, the lists). A plain hash has 2 items per field: name and
        value. A hash with field TTLs has 3: name, value and deadline. Snapshots store the deadlines
        differently, with the index of their field. That would not work here, because the indexes shift when
        fields expire during the move.
        """
        if isinstance(value, ExpiringHash) and value.has_deadlines():
            return 3, value.triples(maximum)
        return 2, value.pieces(maximum)

    def with_moved(self, value: Hash | None, stored_name: bytes, encoding: bytes, items: list[Any]) -> Any:
        if stored_name != EXPIRING:
            return super().with_moved(value, stored_name, encoding, items)
        if value is None:
            value = Hash.rebuilt(encoding, ())
        # If none of the fields so far has a deadline, a restart has loaded them as a plain hash.
        if type(value) is not ExpiringHash:
            value = ExpiringHash.sharing(value)
        value.add_triples(items)
        return value

    def frozen_pieces(self, value: Hash, maximum: int) -> Callable[[], Iterator[Iterable[Any]]]:
        return value.pieces_now(maximum)

    def rdb_encode(self, value: Hash, version: int) -> bytes:
        deadlines = value.deadlines_by_field()
        if not deadlines:
            return _encode_hash(value)
        if version == numbers.VERSION_VALKEY:
            return _encode_for_valkey(value, deadlines)
        if value.encoding() == b"listpackex":
            return _encode_listpack_with_deadlines(value, deadlines)
        return _encode_table_with_deadlines(value, deadlines)

    def rdb_version(self, value: Hash) -> int:
        return numbers.VERSION_FIELDS if _has_deadlines(value) else numbers.VERSION

    def are_equal(self, one: Hash, other: Hash) -> bool:
        return one.deadlines_by_field() == other.deadlines_by_field() and one.pairs() == other.pairs()

    def record_fields(self, value: Hash, limit: int) -> list[bytes]:
        """Return the hash's fields and values as a flat list, for a change feed's record of a change.

        A record is an entry of the feed's stream. Each field name gets a leading dot, as in [b".name",
        b"Ada"], so that it cannot clash with the record's own fields. The result is empty if the hash has
        more than `limit` bytes or more than `record_fields_max` fields.

        Expired fields that are still in memory count towards `record_fields_max`, because skipping them could
        take unbounded time. If they make the result empty, the feed gets another record of the hash when they
        are removed.
        """
        stored = value.stored if isinstance(value, LiveFields) else value
        if len(stored) > self.record_fields_max:
            return []
        pairs = value.pairs()
        if sum(map(len, pairs)) + sum(map(len, pairs.values())) > limit:
            return []
        fields = [b""] * (2 * len(pairs))
        fields[::2] = map(b".".__add__, pairs)
        fields[1::2] = pairs.values()
        return fields

    def listed(self, value: Hash) -> dict[bytes, Any]:
        return value.pairs()

    def field_deadlines(self, value: Hash) -> dict[bytes, int]:
        return value.deadlines_by_field()

    def change_times(self, value: object, change: Callable[[int], int]) -> None:
        if type(value) is ExpiringHash:
            for field, deadline_ms in value.deadlines_by_field().items():
                value.deadlines.set(field, change(deadline_ms))

    def export_commands(self, key: bytes, value: Hash) -> Commands:
        yield from super().export_commands(key, value)
        yield from _deadline_commands(key, value)

    def import_commands(self, key: bytes, value: Hash, items_max: int, bytes_max: int) -> Commands:
        yield from super().import_commands(key, value, items_max, bytes_max)
        yield from _deadline_commands(key, value)


def _deadline_commands(key: bytes, value: Hash) -> Commands:
    """Yield commands that set the deadlines of a hash's fields. They need Redis 7.4 or later."""
    deadlines = value.deadlines_by_field()
    deadline_of = deadlines.__getitem__
    for deadline_ms, equal in groupby(sorted(deadlines, key=deadline_of), deadline_of):
        fields = list(equal)
        for at in range(0, len(fields), EXPORT_ELEMENTS):
            batch = fields[at : at + EXPORT_ELEMENTS]
            yield [b"HPEXPIREAT", key, b"%d" % deadline_ms, b"FIELDS", b"%d" % len(batch), *batch]
