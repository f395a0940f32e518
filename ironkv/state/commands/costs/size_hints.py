"""Size hints: rough estimates of how many elements a read command visits. They never reject a request.

Suppose that a client pipelines a SET and 30 KEYS commands. The reads must see the SET, so they would normally
run directly after it, while its log entry is being applied. But all reads that run during one entry share one
time limit, so the last KEYS would time out. To avoid that, a read with a large hint waits until the entry has
been applied, and then runs with a time limit of its own.

A hint may be wrong by a factor of ten. But the hint for a short range must not be the size of the whole
value, or each `LRANGE k 0 9` of a long list would be treated as an expensive read.
"""

from functools import partial
from typing import Final

from ironkv.state.commands.arguments import integer
from ironkv.state.commands.costs.model import ELEMENT_BYTES, SEARCHED_ELEMENTS, stored
from ironkv.state.commands.costs.stream_estimates import reply_bytes
from ironkv.state.commands.lists.list_elements import span
from ironkv.state.commands.sorted_sets import ranges
from ironkv.state.commands.streams.stream_ids import parse_start, parse_stop
from ironkv.state.commands.table import Args, find, size_hint_of
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.streams import Stream
from ironkv.state.types.zsets import SortedSet

FEW: Final = 1_000
"""Number of elements up to which all of them count, because finding the range would cost more."""


def _elements(db: Database, key: bytes) -> int:
    value = stored(db, key)
    if value is None:
        return 0
    return len(value) // ELEMENT_BYTES if type(value) is bytes else len(value)


size_hint_of("KEYS")(lambda db, args: db.key_count())
size_hint_of("HGETALL", "HKEYS", "HVALS", "SMEMBERS", "SORT", "SORT_RO", "DUMP")(
    lambda db, args: _elements(db, args[1])
)


@size_hint_of("SUNION", "SUNIONCARD", "ZUNION")
def _union(db: Database, args: Args) -> int:
    return sum(_elements(db, key) for key in find(args).key_args(args))


@size_hint_of("SINTER", "SINTERCARD", "ZINTER", "ZINTERCARD")
def _intersection(db: Database, args: Args) -> int:
    return min((_elements(db, key) for key in find(args).key_args(args)), default=0)


@size_hint_of(
    "SDIFF", "SDIFFCARD", "ZDIFF", "SSCAN", "HSCAN", "ZSCAN", "LPOS", "BITCOUNT", "BITPOS", "GEOSEARCH",
    "GEORADIUS", "GEORADIUS_RO", "GEORADIUSBYMEMBER", "GEORADIUSBYMEMBER_RO",
)  # fmt: skip
def _search(db: Database, args: Args) -> int:
    return min(_union(db, args), SEARCHED_ELEMENTS)


@size_hint_of("GETRANGE", "SUBSTR")
def _range_of_string(db: Database, args: Args) -> int:
    start, stop = span(integer(args[2]), integer(args[3]), ELEMENT_BYTES * _elements(db, args[1]))
    return (stop - start) // ELEMENT_BYTES


@size_hint_of("LRANGE")
def _range_of_list(db: Database, args: Args) -> int:
    start, stop = span(integer(args[2]), integer(args[3]), _elements(db, args[1]))
    return stop - start


@size_hint_of("XRANGE", "XREVRANGE")
def _range_of_stream(db: Database, args: Args) -> int:
    stream = stored(db, args[1])
    if type(stream) is not Stream:
        return 0
    first, last = args[2:4] if find(args).name == "XRANGE" else args[3:1:-1]
    maximum = max(1, integer(args[-1])) if len(args) > 5 else None
    return reply_bytes(stream, parse_start(first), parse_stop(last), maximum) // ELEMENT_BYTES


def _range_of_sorted_set(kind: bytes | None, backwards: bool | None, db: Database, args: Args) -> int:
    value = stored(db, args[1])
    if type(value) is not SortedSet or len(value) <= FEW:
        return _elements(db, args[1])
    is_by_name = kind == ranges.LEX or ranges.LEX in map(bytes.upper, args[4:])
    if is_by_name and not value.has_one_score:  # finding the range would compare all members
        return len(value)
    start, stop = ranges.parse_range(args[2:], kind, backwards).within(value)
    return stop - start


size_hint_of("ZRANGE")(partial(_range_of_sorted_set, None, None))
size_hint_of("ZREVRANGE")(partial(_range_of_sorted_set, ranges.RANK, True))
size_hint_of("ZRANGEBYSCORE")(partial(_range_of_sorted_set, ranges.SCORE, False))
size_hint_of("ZREVRANGEBYSCORE")(partial(_range_of_sorted_set, ranges.SCORE, True))
size_hint_of("ZRANGEBYLEX")(partial(_range_of_sorted_set, ranges.LEX, False))
size_hint_of("ZREVRANGEBYLEX")(partial(_range_of_sorted_set, ranges.LEX, True))
