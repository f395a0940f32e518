"""Values of every type in RDB: a type number, then the value.

A type may have several numbers, because later versions of Redis added some. Values get the encoding that
Redis 7.2 would choose for them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from math import isnan
from typing import Final, NoReturn

from ironkv.state.rdb import intset, listpack, streams, ziplist
from ironkv.state.rdb.corrupt import Corrupt, Empty
from ironkv.state.rdb.reader import ByteSource
from ironkv.state.rdb.writer import DOUBLE, INT64, length, string
from ironkv.state.tables import encoding_limits
from ironkv.state.types.field_expiry import DEADLINE_MAX, Deadlines, ExpiringHash, LiveFields
from ironkv.state.types.hashes import Hash
from ironkv.state.types.lists import LISTPACK_FRAME, List, entry_size
from ironkv.state.types.sets import HASHTABLE, INTSET, LISTPACK, Set
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Value
from ironkv.state.types.zsets import Scored, SortedSet

VERSION: Final = 10
"""RDB version that is written by default. Redis 7.0 and later can read it."""
VERSION_72: Final = 11
"""RDB version of Redis 7.2, which added sets as listpacks and the last activity of stream consumers."""
VERSION_FIELDS: Final = 12
"""First version with deadlines of hash fields, that of Redis 7.4."""
VERSION_MAX: Final = 12
"""Highest RDB version of Redis that can be written, that of 7.4. `versions` has those that can be read."""
VERSION_VALKEY: Final = 80
"""RDB version of Valkey 9, which has another type for deadlines of hash fields and refuses version 12."""
FORMATS: Final = {"redis": VERSION, "valkey": VERSION_VALKEY}
"""Lowest RDB version of an exported file, by the name of its format."""

STRING, LIST, SET, ZSET, HASH, ZSET_2, MODULE_1, MODULE_2 = range(8)
HASH_ZIPMAP, LIST_ZIPLIST, SET_INTSET, ZSET_ZIPLIST, HASH_ZIPLIST, LIST_QUICKLIST = range(9, 15)
HASH_LISTPACK, ZSET_LISTPACK, LIST_QUICKLIST_2 = range(16, 19)
SET_LISTPACK: Final = 20
HASH_VALKEY = 22
HASH_FIELDS = 24
HASH_FIELDS_LISTPACK = 25

_PLAIN, _PACKED = 1, 2
"""Types of quicklist nodes: one large element, or a listpack."""

_MODULE_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
NODE_BYTES: Final = 8192
"""Maximum bytes of a list node that is written."""
_WHOLE_MAX: Final = float(2**62)
"""Limit for whole scores that a listpack stores as integers."""


# -- writing


def encode(value: Value, version: int = VERSION) -> bytes:
    """Encode the type number and the value, in types that exist in `version` (10 to 12, or 80)."""
    if type(value) is bytes:
        return b"\0" + string(value)
    return _ENCODERS[type(value)](value, version)


def version_for(value: Value, version: int = VERSION) -> int:
    """Return `version`, or the first later one that has a type for the value."""
    if isinstance(value, ExpiringHash) and value.has_deadlines():
        return max(version, VERSION_FIELDS)
    return version


def _typed(kind: int, *parts: bytes) -> bytes:
    return b"".join((bytes((kind,)), *parts))


def _encode_list(value: List, version: int) -> bytes:
    """Encode a listpack as one node, and other lists as nodes of up to 8 KB.

    This is how Redis splits a list that grows at its tail.
    """
    if value.encoding() == b"listpack":
        nodes = [_packed_node([listpack.element(item) for item in value])]
    else:
        nodes = list(_nodes(value))
    return _typed(LIST_QUICKLIST_2, length(len(nodes)), *nodes)


def _nodes(items: Iterable[bytes]) -> Iterator[bytes]:
    elements: list[bytes] = []
    size = LISTPACK_FRAME
    for item in items:
        element = listpack.element(item)
        is_large = len(item) > NODE_BYTES
        if elements and (is_large or size + len(element) > NODE_BYTES):
            yield _packed_node(elements)
            elements = []
            size = LISTPACK_FRAME
        if is_large:
            yield length(_PLAIN) + string(item)
        else:
            elements.append(element)
            size += len(element)
    if elements:
        yield _packed_node(elements)


def _packed_node(elements: list[bytes]) -> bytes:
    return length(_PACKED) + string(listpack.framed(elements))


def _encode_set(value: Set, version: int) -> bytes:
    encoding = value.encoding()
    if encoding == INTSET:
        return _typed(SET_INTSET, string(intset.write(value)))
    if encoding == LISTPACK and version >= VERSION_72:
        return _typed(SET_LISTPACK, string(listpack.write(value)))
    return _typed(SET, length(len(value)), *map(string, value))


def _encode_hash(value: Hash, version: int) -> bytes:
    words = [word for pair in value.pairs().items() for word in pair]
    if value.encoding() == b"listpack":
        return _typed(HASH_LISTPACK, string(listpack.write(words)))
    return _typed(HASH, length(len(words) // 2), *map(string, words))


def _encode_expiring_hash(value: ExpiringHash, version: int) -> bytes:
    """Encode the earliest deadline, then the fields with theirs.

    In a listpack, each field has its deadline behind its value, or 0 for none. The fields with the earliest
    deadlines come first, because Redis relies on it. In the other type, each field begins with the time from
    the earliest deadline to its own, plus 1, or with 0 for none. For Valkey, see `hash_of_valkey`.
    """
    pairs = value.pairs()
    deadlines = value.deadlines_by_field()
    if not deadlines:
        return _encode_hash(value, version)
    if version == VERSION_VALKEY:
        parts = (
            string(field) + string(text) + INT64.pack(deadlines.get(field, -1))
            for field, text in pairs.items()
        )
        return _typed(HASH_VALKEY, length(len(pairs)), *parts)
    first = min(deadlines.values())
    if value.encoding() == b"listpackex":
        fields = [
            *sorted(deadlines, key=deadlines.__getitem__),
            *(each for each in pairs if each not in deadlines),
        ]
        words = [word for each in fields for word in (each, pairs[each], b"%d" % deadlines.get(each, 0))]
        return _typed(HASH_FIELDS_LISTPACK, INT64.pack(first), string(listpack.write(words)))
    parts = (
        length(deadlines[field] - first + 1 if field in deadlines else 0) + string(field) + string(text)
        for field, text in pairs.items()
    )
    return _typed(HASH_FIELDS, INT64.pack(first), length(len(pairs)), *parts)


def _encode_zset(value: SortedSet, version: int) -> bytes:
    if value.encoding() == b"listpack":
        elements = [
            part
            for member, score in value.scored(0, len(value))
            for part in (listpack.element(member), _score_element(score))
        ]
        return _typed(ZSET_LISTPACK, string(listpack.framed(elements)))
    pairs = (string(member) + DOUBLE.pack(score) for member, score in value.by_position())
    return _typed(ZSET_2, length(len(value)), *pairs)


def _score_element(score: float) -> bytes:
    if -_WHOLE_MAX < score < _WHOLE_MAX and score.is_integer():
        return listpack.number(int(score))
    return listpack.element(repr(score).encode())


def _encode_stream(value: Stream, version: int) -> bytes:
    kind = streams.WITH_ACTIVE if version >= VERSION_72 else streams.WITH_COUNTERS
    return _typed(kind, streams.write(value, kind))


_ENCODERS: Final[dict[type, Callable[..., bytes]]] = {
    List: _encode_list,
    Set: _encode_set,
    Hash: _encode_hash,
    ExpiringHash: _encode_expiring_hash,
    LiveFields: _encode_expiring_hash,
    SortedSet: _encode_zset,
    Stream: _encode_stream,
}


# -- reading


def decode(kind: int, source: ByteSource) -> Value:
    """Read a value with the type number `kind`. Raises Corrupt."""
    decoder = DECODERS.get(kind)
    if decoder is None:
        raise Corrupt(f"{kind} is not a value type that IronKV knows")
    return decoder(source)


def _list_of(source: ByteSource) -> List:
    return _list([source.string() for _ in range(source.count())])


def _list_of_ziplist(source: ByteSource) -> List:
    return _list(_some(ziplist.read(source.string())))


def _list(items: Sequence[bytes], nodes: int = 1) -> List:
    """Create a list that was read from `nodes` nodes of a quicklist."""
    size, count = encoding_limits.active.list_bounds
    is_small = nodes == 1 and len(items) <= count and LISTPACK_FRAME + sum(map(entry_size, items)) <= size
    return List.rebuilt(b"listpack" if is_small else b"quicklist", items)


def _quicklist(source: ByteSource) -> List:
    items: list[bytes] = []
    nodes = 0
    for _ in range(source.count()):
        node = ziplist.read(source.string())
        items += node
        nodes += bool(node)
    return _list(_some(items), nodes)


def _quicklist_2(source: ByteSource) -> List:
    items: list[bytes] = []
    nodes = 0
    for _ in range(source.count()):
        container = source.length()
        node = source.string()
        if not node:
            raise Corrupt("a node of a list is empty")
        if container == _PLAIN:
            items.append(node)
            nodes += 2  # a plain node is not a listpack, even if it is the only one
        elif container == _PACKED:
            elements = listpack.read(node)
            items += elements
            nodes += bool(elements)
        else:
            raise Corrupt(f"{container} is not a type of list node")
    return _list(_some(items), nodes)


def _set_of(source: ByteSource) -> Set:
    count = source.count()
    members = [source.string() for _ in range(count)]
    _all_different(members)
    if count > encoding_limits.active.set_integers:
        return Set.rebuilt(HASHTABLE, members)
    new = Set(INTSET)
    for member in members:
        new.add(member)
    return new


def _set_of_intset(source: ByteSource) -> Set:
    members = intset.read(source.string())
    return Set.rebuilt(INTSET if len(members) <= encoding_limits.active.set_integers else HASHTABLE, members)


def _set_of_listpack(source: ByteSource) -> Set:
    members = _some(listpack.read(source.string()))
    _all_different(members)
    return Set.rebuilt(LISTPACK if len(members) <= encoding_limits.active.set_entries else HASHTABLE, members)


def _hash_of(source: ByteSource) -> Hash:
    words = [source.string() for _ in range(2 * source.count())]
    return _hash(words, max(map(len, words)))


def _hash_of_zipmap(source: ByteSource) -> Hash:
    words = _some(ziplist.read_zipmap(source.string()))
    return _hash(words, max(map(len, words)))


def _hash_of_ziplist(source: ByteSource) -> Hash:
    return _hash(_some(ziplist.read(source.string())))


def _hash_of_listpack(source: ByteSource) -> Hash:
    return _hash(_some(listpack.read(source.string())))


def _hash(words: list[bytes], longest: int = 0) -> Hash:
    """Create a hash from field, value, field, value, and so on.

    `longest` is the length of the longest of them, or 0 if it does not affect the encoding.
    """
    _in_pairs(words)
    _all_different(words[::2])
    limits = encoding_limits.active
    is_small = len(words) <= 2 * limits.hash_entries and longest <= limits.hash_value
    return Hash.from_pieces(b"listpack" if is_small else b"hashtable", words)


def _hash_of_fields(source: ByteSource) -> Hash:
    first = source.milliseconds()
    words: list[bytes] = []
    deadlines: dict[bytes, int] = {}
    for _ in range(source.count()):
        after = source.length()
        field = source.string()
        value = source.string()
        words += field, value
        if after:
            deadlines[field] = first + after - 1
    return _with_deadlines(_hash(words, max(map(len, words))), deadlines)


def _hash_of_fields_listpack(source: ByteSource) -> Hash:
    source.milliseconds()
    items = _some(listpack.read(source.string()))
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
    """Read a hash of Valkey 9: each field with its value and its deadline, or -1 for none.

    Valkey allows later deadlines than Redis and IronKV. If `clamps`, they become `DEADLINE_MAX`, in the year
    4199. Otherwise they raise Corrupt.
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


def _zset_of_texts(source: ByteSource) -> SortedSet:
    return _zset([(source.string(), source.double_text()) for _ in range(source.count())])


def _zset_of_doubles(source: ByteSource) -> SortedSet:
    return _zset([(source.string(), source.double()) for _ in range(source.count())])


def _zset(scored: list[Scored]) -> SortedSet:
    _are_scored(scored)
    return SortedSet.of(scored)


def _zset_of_ziplist(source: ByteSource) -> SortedSet:
    return _zset_of_words(ziplist.read(source.string()))


def _zset_of_listpack(source: ByteSource) -> SortedSet:
    return _zset_of_words(listpack.read(source.string()))


def _zset_of_words(words: list[bytes]) -> SortedSet:
    """Create a sorted set from member, score, member, score, and so on."""
    _in_pairs(_some(words))
    try:
        scored = [(member, float(score) + 0.0) for member, score in zip(words[::2], words[1::2], strict=True)]
    except ValueError as error:
        raise Corrupt(f"invalid score: {error}") from None
    _are_scored(scored)
    if len(scored) > encoding_limits.active.zset_entries:
        return SortedSet.rebuilt(b"skiplist", scored)
    return SortedSet.rebuilt(b"listpack", sorted(scored, key=lambda pair: (pair[1], pair[0])))


def _are_scored(scored: list[Scored]) -> None:
    _all_different([member for member, _ in scored])
    if any(isnan(score) for _, score in scored):
        raise Corrupt("a score is not a number")


def _module(source: ByteSource) -> NoReturn:
    raise Corrupt(f"a value of the module {module_name(source.length())} cannot be read")


def hash_from(words: list[bytes]) -> Hash:
    """Create a hash from field, value, field, value, and so on. Raises Corrupt."""
    return _hash(_some(words), max(map(len, words), default=0))


def module_name(number: int) -> str:
    """Return the name in a module's number: nine letters of six bits, then ten bits for a version."""
    return "".join(_MODULE_LETTERS[number >> shift & 63] for shift in range(58, 9, -6))


def _streams_of(kind: int) -> Callable[[ByteSource], Stream]:
    return lambda source: streams.read(source, kind)


def _some(items: list[bytes]) -> list[bytes]:
    """Return `items`, the last part of a value, which must not be empty. Raises Empty."""
    if not items:
        raise Empty("a value has no elements")
    return items


def _in_pairs(words: list[bytes]) -> None:
    if len(words) % 2:
        raise Corrupt("an odd number of elements cannot form pairs")


def _all_different(words: list[bytes]) -> None:
    if len(set(words)) != len(words):
        raise Corrupt("a value has the same element twice")


DECODERS: Final[dict[int, Callable[[ByteSource], Value]]] = {
    STRING: ByteSource.string,
    LIST: _list_of,
    SET: _set_of,
    ZSET: _zset_of_texts,
    HASH: _hash_of,
    ZSET_2: _zset_of_doubles,
    MODULE_1: _module,
    MODULE_2: _module,
    HASH_ZIPMAP: _hash_of_zipmap,
    LIST_ZIPLIST: _list_of_ziplist,
    SET_INTSET: _set_of_intset,
    ZSET_ZIPLIST: _zset_of_ziplist,
    HASH_ZIPLIST: _hash_of_ziplist,
    LIST_QUICKLIST: _quicklist,
    HASH_LISTPACK: _hash_of_listpack,
    ZSET_LISTPACK: _zset_of_listpack,
    LIST_QUICKLIST_2: _quicklist_2,
    SET_LISTPACK: _set_of_listpack,
    HASH_VALKEY: hash_of_valkey,
    HASH_FIELDS: _hash_of_fields,
    HASH_FIELDS_LISTPACK: _hash_of_fields_listpack,
    **{kind: _streams_of(kind) for kind in streams.KINDS},
}
