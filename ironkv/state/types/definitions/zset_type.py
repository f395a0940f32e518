"""Definition of sorted sets, with their forms in RDB."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from math import isnan
from typing import Any, Final

from ironkv.resp.doubles import format_float
from ironkv.state.rdb.formats import listpack, numbers, ziplist
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import DOUBLE, length, string, typed
from ironkv.state.tables import encoding_limits
from ironkv.state.types.definitions.collection_type import (
    CollectionType,
    check_distinct,
    check_pairs,
    elements_in_header,
    elements_in_listpack,
    not_empty,
)
from ironkv.state.types.definitions.value_type import (
    ConsoleForm,
    Paging,
    RdbDecoder,
)
from ironkv.state.types.zsets import Scored, SortedSet

_WHOLE_MAX: Final = float(2**62)
"""Limit for whole scores that a listpack stores as integers."""


# -- writing RDB


def _encode_zset(value: SortedSet) -> bytes:
    if value.encoding() == b"listpack":
        elements = [
            part
            for member, score in value.scored(0, len(value))
            for part in (listpack.element(member), _score_element(score))
        ]
        return typed(numbers.ZSET_LISTPACK, string(listpack.framed(elements)))
    pairs = (string(member) + DOUBLE.pack(score) for member, score in value.by_position())
    return typed(numbers.ZSET_2, length(len(value)), *pairs)


def _score_element(score: float) -> bytes:
    if -_WHOLE_MAX < score < _WHOLE_MAX and score.is_integer():
        return listpack.number(int(score))
    return listpack.element(repr(score).encode())


# -- reading RDB. A value gets the encoding that Redis 7.2 would choose for it.


def _read_with_texts(source: ByteSource) -> SortedSet:
    return _zset([(source.string(), source.double_text()) for _ in range(source.count())])


def _read_with_doubles(source: ByteSource) -> SortedSet:
    return _zset([(source.string(), source.double()) for _ in range(source.count())])


def _zset(scored: list[Scored]) -> SortedSet:
    _check_scored(scored)
    return SortedSet.of(scored)


def _read_ziplist(source: ByteSource) -> SortedSet:
    return _zset_of_words(ziplist.read(source.string()))


def _read_listpack(source: ByteSource) -> SortedSet:
    return _zset_of_words(listpack.read(source.string()))


def _zset_of_words(words: list[bytes]) -> SortedSet:
    """Create a sorted set from member, score, member, score, and so on."""
    check_pairs(not_empty(words))
    try:
        scored = [(member, float(score) + 0.0) for member, score in zip(words[::2], words[1::2], strict=True)]
    except ValueError as error:
        raise Corrupt(f"invalid score: {error}") from None
    _check_scored(scored)
    if len(scored) > encoding_limits.active.zset_entries:
        return SortedSet.rebuilt(b"skiplist", scored)
    return SortedSet.rebuilt(b"listpack", sorted(scored, key=lambda pair: (pair[1], pair[0])))


def _check_scored(scored: list[Scored]) -> None:
    check_distinct([member for member, _ in scored])
    if any(isnan(score) for _, score in scored):
        raise Corrupt("a score is not a number")


# -- the definition


class SortedSetType(CollectionType):
    """Sorted sets, which also hold the places of the GEO commands."""

    name = SortedSet.type_name
    title = "Sorted set"
    structures = frozendict({name: SortedSet})
    category = "sortedset"
    event_class = "z"
    events = (
        "zadd zincr zrem zpopmin zpopmax zremrangebyrank zremrangebyscore zremrangebylex zrangestore "
        "zunionstore zinterstore zdiffstore georadiusstore geosearchstore"
    )
    items_each = 2
    packed_encodings = (b"listpack", b"skiplist")
    add_command = b"ZADD"
    rdb_decoders = frozendict(
        {
            numbers.ZSET: RdbDecoder(_read_with_texts, elements_in_header(3)),
            numbers.ZSET_2: RdbDecoder(_read_with_doubles, elements_in_header(3)),
            numbers.ZSET_ZIPLIST: RdbDecoder(_read_ziplist),
            numbers.ZSET_LISTPACK: RdbDecoder(_read_listpack, elements_in_listpack),
        }
    )
    console = ConsoleForm(
        Paging.INDEXES,
        read=b"ZRANGE",
        length=b"ZCARD",
        read_reversed=b"ZREVRANGE",
        options=(b"WITHSCORES",),
        scan=b"ZSCAN",
        lookup=b"ZSCORE",
        cells=2,
    )

    def arguments(self, value: SortedSet) -> Iterable[Sequence[bytes]]:
        return ((repr(score).encode(), member) for member, score in value.by_position())

    def exported_arguments(self, value: SortedSet) -> Iterable[Sequence[bytes]]:
        return ((format_float(score), member) for member, score in value.scored(0, len(value)))

    def frozen_pieces(self, value: SortedSet, maximum: int) -> Callable[[], Iterator[Iterable[Any]]]:
        return value.pieces_now(maximum)

    def rdb_encode(self, value: SortedSet, version: int) -> bytes:
        return _encode_zset(value)

    def listed(self, value: SortedSet) -> dict[bytes, Any]:
        return dict(value.scored(0, len(value)))
