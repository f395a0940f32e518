"""Estimates for the commands whose cost is not bounded by the size of their request.

Removing data needs no estimate, because each element is removed once, and adding it cost more. Only the reply
to a pop of many elements has one, because every node builds it.

The numbers are nanoseconds and bytes for each element. `tests/state/commands/test_costs.py` compares them
with real runs.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from ironkv.state.commands.arguments import FLOAT_TEXT_MAX, RANDOM_MAX, STRING_MAX, cursor, integer
from ironkv.state.commands.costs.model import (
    FREE,
    REPLACED,
    UNCHANGED,
    UNKNOWN,
    UNPACKING_NS,
    WORD_BYTES,
    Cost,
    Estimate,
    Growth,
    Sizes,
    words_of,
)
from ironkv.state.commands.costs.stream_estimates import copy_of_stream
from ironkv.state.commands.geo import geo_search
from ironkv.state.commands.keys.scan import COUNT_DEFAULT, walk
from ironkv.state.commands.keys.sort import Pattern, parse_sort
from ironkv.state.commands.lists.list_elements import span
from ironkv.state.commands.lists.lists import parse_lmovem
from ironkv.state.commands.patterns import compile_ns, match_ns
from ironkv.state.commands.scripting.function_libraries import parse_list
from ironkv.state.commands.sorted_sets import ranges
from ironkv.state.commands.strings.bitfields import parse_bitfield
from ironkv.state.commands.strings.bitmaps import parse_setbit
from ironkv.state.commands.strings.strings import parse_setrange
from ironkv.state.commands.table import SHORT_REQUEST, Args, cost_of, cost_of_arguments, find, growth_of
from ironkv.state.rdb.extent import extent
from ironkv.state.types.field_expiry import ExpiringHash
from ironkv.state.types.geohash import covering, point_of
from ironkv.state.types.hashes import Hash
from ironkv.state.types.hyperloglog import DENSE_SIZE, REGISTERS
from ironkv.state.types.lists import List
from ironkv.state.types.packing import ELEMENTS_MAX
from ironkv.state.types.sets import Set
from ironkv.state.types.streams import Stream
from ironkv.state.types.value_types import STRING, type_of
from ironkv.state.types.values import Value, encoding
from ironkv.state.types.zsets import SortedSet

REPLY_NS: Final = 250
"""Work for a string in a reply."""
SCORE_NS: Final = 2_500
"""Work for a score in a reply."""
SLOTS_NS: Final = 1_000_000
"""Work for a pass over all slots of a database."""
FEW: Final = 1_000
"""Number of elements up to which all of them count, because finding the range would cost more."""
CACHED_BYTES: Final = 2 << 20
"""Bytes of a string that the processor's caches hold."""
ZSET_BYTES: Final = 200
"""Memory for a member of a sorted set."""
FIELD_NS: Final = 2_000
"""Work for the deadline of a field."""
UNPACKED_HASH_BYTES: Final = WORD_BYTES * (ELEMENTS_MAX + SHORT_REQUEST)
"""Memory for the structure of the largest packed hash, and for the deadlines of a short request."""
FLOAT_NS: Final = 10_000
LONG_FLOAT_NS: Final = 80_000
"""Work for a sum of floating-point numbers with few digits, and with thousands of digits."""

_has_few_digits: Final = re.compile(rb"[-+.0-9]{0,40}(?:[eE][-+]?[0-9]{1,2})?").fullmatch


def _named(sizes: Sizes, keys: Sequence[bytes], size: Callable[[Sizes, bytes], int]) -> int:
    """Return the sum of a size over keys, which may repeat."""
    return sum(times * size(sizes, key) for key, times in Counter(keys).items())


# -- strings


def _copying(length: int) -> int:
    """Return the work of copying a string. A long one needs new pages from the system."""
    if length <= CACHED_BYTES:
        return length // 8
    return length // 8 + 2 * (length - CACHED_BYTES)


def _end_of_range(args: Args) -> int:
    end = parse_setrange(args) + len(args[3])
    return end if args[3] and end <= STRING_MAX else 0


def _end_of_fields(args: Args) -> int:
    return max((step.field.end for step in parse_bitfield(args) if step.name != b"GET"), default=0)


def _pads(name: str, end_of: Callable[[Args], int]) -> None:
    """Add the estimate for a write that changes a string up to some byte. The whole string is copied."""

    @cost_of(name)
    def estimate(sizes: Sizes, args: Args) -> Cost:
        end = end_of(args)
        if not end:
            return FREE
        value, length, growth = sizes.string(args[1])
        if end > length:
            length = end
        # What earlier writes pad does not count as present: they may be refused, or name another database.
        known = len(value) if growth.bytes < UNKNOWN else 0
        return Cost(_copying(length), end - known if end > known else 0, 2 * length)

    growth_of(name)(lambda args: Growth(0, 0, end_of(args)))


_pads("SETRANGE", _end_of_range)
_pads("SETBIT", lambda args: (parse_setbit(args)[0] >> 3) + 1)
_pads("BITFIELD", _end_of_fields)


@cost_of("APPEND")
def _append(sizes: Sizes, args: Args) -> Cost:
    length = sizes.length(args[1])
    return Cost(_copying(length), 0, length)


def _sum_of_floats(sizes: Sizes, key: bytes, texts: Iterable[bytes]) -> Cost:
    """Return the cost of adding numbers. A short text can stand for thousands of digits: `1e4900`."""
    if sizes.growth(key) is UNCHANGED and all(map(_has_few_digits, texts)):
        return Cost(FLOAT_NS)
    return Cost(LONG_FLOAT_NS, FLOAT_TEXT_MAX, FLOAT_TEXT_MAX)


@cost_of("INCRBYFLOAT", "INCREX", bytes_max=FLOAT_TEXT_MAX)
def _add_to_string(sizes: Sizes, args: Args) -> Cost:
    value = sizes.stored(args[1])
    numbers = [word for word in args[2:] if not word.isalpha()]  # the others are options
    return _sum_of_floats(sizes, args[1], [value, *numbers] if type(value) is bytes else numbers)


@cost_of("HINCRBYFLOAT", bytes_max=FLOAT_TEXT_MAX)
def _add_to_field(sizes: Sizes, args: Args) -> Cost:
    value = sizes.value(args[1])
    stored = value.get(args[2]) if isinstance(value, Hash) else None
    return _sum_of_floats(sizes, args[1], (stored or b"", args[3]))


growth_of("INCRBYFLOAT", "INCREX", "HINCRBYFLOAT")(
    lambda args: Growth(1, sum(map(len, args)) + FLOAT_TEXT_MAX)
)


@cost_of("BITCOUNT", "BITPOS")
def _scan_bits(sizes: Sizes, args: Args) -> Cost:
    length = sizes.length(args[1])
    first = 2 if find(args).name == "BITCOUNT" else 3
    if len(args) > first + 1 and args[first].isdigit() and args[first + 1].isdigit():
        length = min(length, max(0, integer(args[first + 1]) - integer(args[first]) + 1))
    return Cost(3 * length)


@cost_of("GETRANGE", "SUBSTR")
def _getrange(sizes: Sizes, args: Args) -> Cost:
    start = integer(args[2])
    end = integer(args[3])
    length = sizes.length(args[1])
    if start < 0:
        length = min(length, -start)
    elif end >= 0:
        length = min(length, max(0, end - start + 1))
    return Cost(_copying(length), 0, length)


def _has_digest(args: Args) -> bool:
    for word in args[2:]:
        if len(word) == 5 and word.upper() in (b"IFDEQ", b"IFDNE"):
            return len(args) > 3
    return False


def _set_has_digest(args: Args) -> bool:
    return len(args) > 4 and (len(args) > 5 or len(args[3]) == 5) and _has_digest(args)


@cost_of("SET", minimum=5, when=_set_has_digest)
@cost_of("DELEX", minimum=4, when=_has_digest)
@cost_of("DIGEST")
def _digest(sizes: Sizes, args: Args) -> Cost:
    return Cost(sizes.length(args[1]) // 4)


@cost_of("MGET", minimum=SHORT_REQUEST + 1)
def _mget(sizes: Sizes, args: Args) -> Cost:
    """Count the repeated keys. The others cost no more than their GETs."""
    if len({*args}) == len(args):
        return FREE
    return Cost(_named(sizes, args[1:], Sizes.length))


@cost_of("BITOP")
def _bitop(sizes: Sizes, args: Args) -> Cost:
    longest = max(map(sizes.length, {*args[3:]}))
    count = len(args) - 3
    chunks = count * (1 + (longest >> 18))
    work = 2 * _named(sizes, args[3:], Sizes.length) + 500 * chunks + longest * (3 + count // 2)
    return Cost(work, longest, longest + count * min(longest, 1 << 18))


@cost_of("LCS")
def _lcs(sizes: Sizes, args: Args) -> Cost:
    one = sizes.length(args[1])
    other = sizes.length(args[2])
    return FREE if sizes.is_exact and one * other > STRING_MAX else Cost(one * other + 500 * (one + other))


def _sparse_bytes(sizes: Sizes, key: bytes) -> int:
    """Return the bytes of a HyperLogLog that must be decoded one by one."""
    value, length, _ = sizes.string(key)
    return length - _dense_bytes(value)


def _dense_bytes(value: bytes) -> int:
    """Return the length of a dense HyperLogLog, and 0 for any other string."""
    return DENSE_SIZE if len(value) == DENSE_SIZE and not value[4] else 0


@cost_of("PFADD")
def _pfadd(sizes: Sizes, args: Args) -> Cost:
    value, length, _ = sizes.string(args[1])
    sparse = length - _dense_bytes(value)
    work = 300 * sparse + 4_000 * len(args) + 50 * sum(map(len, args))
    if sparse or not length:  # each register is searched, until the value is dense
        work += 25_000 * min(len(args) - 2, 25_000)
    return Cost(work, 0, 100 * sparse)


@cost_of("PFCOUNT", "PFMERGE", "PFDEBUG")
def _registers(sizes: Sizes, args: Args) -> Cost:
    command = find(args)
    keys = command.key_args(args)
    sparse = _named(sizes, keys, _sparse_bytes)
    merged = len(keys) if len(keys) > 1 or command.adds_data else 0
    work = 600 * sparse + REGISTERS * (20 + 120 * merged + 1_000 * command.adds_data)
    scratch = 8 * REGISTERS + 100 * max(_sparse_bytes(sizes, key) for key in {*keys})
    return Cost(work, DENSE_SIZE * command.adds_data, scratch)


growth_of("PFADD")(lambda args: Growth(bytes=3 * len(args)))
growth_of("PFMERGE", "PFDEBUG", keys=slice(1))(lambda args: Growth(reach=DENSE_SIZE))

# -- whole keys and databases

growth_of("RENAME", "RENAMENX", "MOVE", "RESTORE", "LMOVEM")(lambda args: REPLACED)
growth_of("COPY", keys=slice(1, 2))(lambda args: REPLACED)
growth_of(
    "BITOP", "GEOSEARCHSTORE", "ZRANGESTORE", "SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE", "ZINTERSTORE",
    "ZUNIONSTORE", "ZDIFFSTORE", keys=slice(1),
)(lambda args: REPLACED)  # fmt: skip
growth_of("SORT", "GEORADIUS", "GEORADIUSBYMEMBER", keys=slice(1, 2))(lambda args: REPLACED)
growth_of("LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH")(lambda args: Growth(1, UNKNOWN))
growth_of("SMOVE")(lambda args: Growth(1, len(args[3])))
growth_of("SWAPDB")(lambda args: None)

cost_of("FLUSHDB")(lambda sizes, args: Cost(3 * SLOTS_NS))
cost_of("FLUSHALL")(lambda sizes, args: Cost(48 * SLOTS_NS))
cost_of("SWAPDB")(lambda sizes, args: Cost(4 * SLOTS_NS))
cost_of("RANDOMKEY", "DBSIZE")(lambda sizes, args: Cost(SLOTS_NS))


@cost_of("COPY")
def _copy(sizes: Sizes, args: Args) -> Cost:
    key = args[1]
    value = sizes.value(args[1])
    count = sizes.count(key)
    size = sizes.length(key) + sizes.weight(key)
    value_type = STRING if value is None else type_of(value)
    work = value_type.copy_element_ns * count + 2 * size
    memory = value_type.copy_element_bytes * count + size
    groups = copy_of_stream(sizes, key) if type(value) is Stream else FREE
    return Cost(work, memory, WORD_BYTES * count + size) + groups


@cost_of("DUMP")
def _dump(sizes: Sizes, args: Args) -> Cost:
    key = args[1]
    if type(sizes.value(key)) is Stream:
        size = sizes.weight(key)
        return Cost(8_000 * sizes.count(key) + 10 * size, 0, size) + copy_of_stream(sizes, key)
    size = sizes.length(key) + sizes.weight(key)
    return Cost(2_000 * sizes.count(key) + 2 * size, 0, size)


@cost_of("RESTORE")
def _restore(sizes: Sizes, args: Args) -> Cost:
    size, elements, compressed = extent(args[3])
    memory = size + WORD_BYTES * elements
    return Cost(4 * size + 1_200 * elements + 200 * compressed, memory, memory + size)


@cost_of("MEMORY|USAGE")
def _memory_usage(sizes: Sizes, args: Args) -> Cost:
    samples = (max(0, integer(args[4])) or UNKNOWN) if args[4:] else 0
    return Cost(50_000 + 500 * min(sizes.count(args[2]), samples))


# -- patterns


def _matching(pattern: bytes, count: int, names: Callable[[], Iterable[bytes]]) -> Cost:
    return Cost(match_ns(pattern, count, names))


def _scan_options(words: list[bytes]) -> tuple[bytes, int, Cost]:
    """Return the last MATCH and COUNT of a scan, and the cost of compiling the other patterns."""
    pattern = b""
    count = COUNT_DEFAULT
    compiling = 0
    rest = iter(words)
    for word in rest:
        option = word.upper()
        argument = b"" if option == b"NOVALUES" else next(rest, b"")
        if option == b"MATCH":
            compiling = compiling + compile_ns(pattern)
            pattern = argument
        elif option == b"COUNT":
            count = max(0, integer(argument))
    return pattern, count, Cost(compiling)


@cost_of("KEYS")
def _keys(sizes: Sizes, args: Args) -> Cost:
    names = partial(chain.from_iterable, sizes.db.values)
    return Cost(2 * SLOTS_NS) + _matching(args[1], len(sizes.db), names)


@cost_of("SCAN")
def _scan(sizes: Sizes, args: Args) -> Cost:
    pattern, count, others = _scan_options(args[2:])
    if count > FEW:
        count = min(count, len(sizes.db))
    start = int(args[1]) if args[1].isdigit() and len(args[1]) < 21 else 0
    matching = _matching(pattern, count, lambda: walk(sizes.db, start, count)[1])
    return Cost(3 * SLOTS_NS + 1_000 * count) + others + matching


@cost_of("SSCAN", "HSCAN", "ZSCAN")
def _scan_elements(sizes: Sizes, args: Args) -> Cost:
    pattern, count, others = _scan_options(args[3:])
    value = sizes.value(args[1])
    size = sizes.count(args[1])
    is_large = value is not None and encoding(value) in (b"hashtable", b"skiplist")
    if not is_large or sizes.growth(args[1]) is not UNCHANGED:
        count += FEW  # a small collection returns all its elements at once
    count = min(count, size)
    each = SCORE_NS if type(value) is SortedSet else 2 * REPLY_NS
    matching = _matching(pattern, count, lambda: _scanned(value, cursor(args[2]), count))
    return Cost(each * count) + others + matching


def _scanned(value: Value | None, start: int, count: int) -> Iterable[bytes]:
    """Return the names that a step of a scan compares with its pattern."""
    if isinstance(value, Set):
        return value.scan(start, count)[1]
    if isinstance(value, Hash):
        return [field for field, _ in value.scan(start, count)[1]]
    if isinstance(value, SortedSet):
        return [member for member, _ in value.scan(start, count)[1]]
    return ()


cost_of("ACL|SETUSER")(lambda sizes, args: Cost(sum(map(compile_ns, args))))


@cost_of("FUNCTION|LIST")
def _function_list(sizes: Sizes, args: Args) -> Cost:
    names = [library.name for library in sizes.db.keyspace.tables.libraries]
    return _matching(parse_list(args).pattern or b"", len(names), lambda: names)


# -- reading collections

cost_of("SMEMBERS", "HKEYS", "HVALS")(lambda sizes, args: Cost(REPLY_NS * sizes.count(args[1])))
cost_of("HGETALL")(lambda sizes, args: Cost(3 * REPLY_NS * sizes.count(args[1])))


@cost_of("HMGET", minimum=SHORT_REQUEST + 1)
def _repeated_fields(sizes: Sizes, args: Args) -> Cost:
    """Count the values in a reply if fields are repeated. Otherwise they cost no more than their HGETs."""
    if len({*args}) == len(args):
        return FREE
    value = sizes.value(args[1])
    size = len(args) * sizes.growth(args[1]).bytes
    if isinstance(value, Hash):
        size += sum(len(value.get(field) or b"") for field in args[2:])
    return Cost(size, 0, size)


@cost_of("HEXPIRE", "HEXPIREAT", "HPEXPIRE", "HPEXPIREAT", "HSETEX", bytes_max=UNPACKED_HASH_BYTES)
def _field_deadlines(sizes: Sizes, args: Args) -> Cost:
    """Count the deadlines, and the structure of a small hash, which is no longer packed once it has one."""
    value = sizes.stored(args[1])
    if sizes.growth(args[1]) is not UNCHANGED:
        structure = ELEMENTS_MAX
    elif value is None or type(value) in (bytes, ExpiringHash) or len(value) > ELEMENTS_MAX:
        structure = 0
    else:
        structure = len(value)
    return Cost(FIELD_NS * len(args) + UNPACKING_NS * structure, WORD_BYTES * (structure + len(args)))


@cost_of("HGETEX", bytes_max=UNPACKED_HASH_BYTES)
def _hgetex(sizes: Sizes, args: Args) -> Cost:
    if len(args) <= SHORT_REQUEST:
        return _field_deadlines(sizes, args)
    return _field_deadlines(sizes, args) + _repeated_fields(sizes, args)


@cost_of("SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER", minimum=3)
def _random_elements(sizes: Sizes, args: Args) -> Cost:
    wanted = integer(args[2])
    count = sizes.count(args[1])
    each = 1_000 + SCORE_NS * (len(args) > 3)
    if wanted >= -count or not count or wanted < -RANDOM_MAX:
        return Cost(each * min(abs(wanted), count))
    return Cost(-wanted * (each + sizes.weight(args[1]) // max(1, count - sizes.growth(args[1]).elements)))


@cost_of("LRANGE")
def _lrange(sizes: Sizes, args: Args) -> Cost:
    count = sizes.count(args[1])
    if count > FEW:
        start, stop = span(integer(args[2]), integer(args[3]), count)
        count = min(count, stop - start + sizes.growth(args[1]).elements)
    return Cost(REPLY_NS * count)


@cost_of("LREM", "LINSERT", "LPOS")
def _search_list(sizes: Sizes, args: Args) -> Cost:
    element = args[2] if find(args).name == "LPOS" else args[3]
    return Cost(sizes.count(args[1]) * (40 + len(element) // 16))


@cost_of("LINDEX", "LSET")
def _locate(sizes: Sizes, args: Args) -> Cost:
    """Count the index of a list's blocks, which is built again after a block was added or removed."""
    key = args[1]
    value = sizes.value(args[1])
    # For a write, the other replicas may lack an index that a read has built on this one.
    has_index = len(args) == 3 and type(value) is List and value.has_index and sizes.growth(key) is UNCHANGED
    return FREE if has_index or args[2] in (b"0", b"-1") else Cost(sizes.count(key) // 3)


@cost_of("LMOVEM")
def _lmovem(sizes: Sizes, args: Args) -> Cost:
    count = min(parse_lmovem(args).maximum, sizes.count(args[1]))
    return Cost(2 * REPLY_NS * count, 0, 24 * count)


# -- pops of many elements


def _pops(*names: str, minimum: int, digits: int, work_ns: int, scratch: int) -> None:
    """Add the estimate for pops whose last argument may be a count. One with fewer `digits` needs none."""

    def needs_estimate(args: Args) -> bool:
        return len(args) > SHORT_REQUEST or (len(args[-1]) >= digits and args[-1].isdigit())

    @cost_of(*names, minimum=minimum, when=needs_estimate)
    def estimate(sizes: Sizes, args: Args) -> Cost:
        if not args[-1].isdigit():
            return FREE
        largest = max(map(sizes.count, find(args).key_args(args)), default=0)
        count = min(integer(args[-1]), largest)
        return Cost(work_ns * count, 0, scratch * count)


_pops("ZPOPMIN", "ZPOPMAX", minimum=3, digits=2, work_ns=SCORE_NS, scratch=ZSET_BYTES)
_pops("ZMPOP", "BZMPOP", minimum=6, digits=2, work_ns=SCORE_NS, scratch=2 * ZSET_BYTES)
_pops("SPOP", minimum=3, digits=2, work_ns=1_500, scratch=100)
_pops("LPOP", "RPOP", minimum=3, digits=4, work_ns=REPLY_NS, scratch=24)
_pops("LMPOP", "BLMPOP", minimum=6, digits=4, work_ns=REPLY_NS, scratch=24)

# -- ranges of sorted sets


def _lex_search(sizes: Sizes, key: bytes) -> int:
    """Return the work of finding a range by names. With different scores, all members are compared."""
    value = sizes.value(key)
    is_level = type(value) is SortedSet and value.has_one_score and sizes.growth(key) is UNCHANGED
    return 0 if is_level else 300 * sizes.count(key)


@cost_of("ZREMRANGEBYLEX", "ZLEXCOUNT")
def _lex_range(sizes: Sizes, args: Args) -> Cost:
    return Cost(_lex_search(sizes, args[1]))


def _range(kind: bytes | None, backwards: bool | None) -> Estimate:
    def estimate(sizes: Sizes, args: Args) -> Cost:
        value = sizes.value(args[1])
        count = sizes.count(args[1])
        if count <= FEW or type(value) is not SortedSet:
            return Cost(SCORE_NS * count)
        query = ranges.parse_range(args[2:], kind, backwards)
        by_lex = kind == ranges.LEX or ranges.LEX in map(bytes.upper, args[4:])
        search = _lex_search(sizes, args[1]) if by_lex else 0
        if not search:
            start, stop = query.within(value)
            count = stop - start + sizes.growth(args[1]).elements
        return Cost(search + (SCORE_NS if query.with_scores else REPLY_NS) * count)

    return estimate


cost_of("ZRANGE")(_range(None, None))
cost_of("ZREVRANGE")(_range(ranges.RANK, True))
cost_of("ZRANGEBYSCORE")(_range(ranges.SCORE, False))
cost_of("ZREVRANGEBYSCORE")(_range(ranges.SCORE, True))
cost_of("ZRANGEBYLEX")(_range(ranges.LEX, False))
cost_of("ZREVRANGEBYLEX")(_range(ranges.LEX, True))


def _new_zset(count: int, size: int) -> Cost:
    return Cost(3_000 * count + 2 * size, ZSET_BYTES * count + size, 2 * ZSET_BYTES * count + size)


@cost_of("ZRANGESTORE")
def _zrangestore(sizes: Sizes, args: Args) -> Cost:
    key = args[2]
    value = sizes.value(args[2])
    search = _lex_search(sizes, key) if ranges.LEX in map(bytes.upper, args[5:]) else 0
    if search or type(value) is not SortedSet or sizes.growth(key) is not UNCHANGED:
        return Cost(search) + _new_zset(sizes.count(key), sizes.weight(key))
    members = value.members(*ranges.parse_zrangestore(args).within(value))
    return _new_zset(len(members), sum(map(len, members)))


def _geo(parse: Callable[[Args], geo_search.GeoSearch], source: int) -> Estimate:
    def estimate(sizes: Sizes, args: Args) -> Cost:
        search = parse(args)
        value = sizes.value(args[source])
        growth = sizes.growth(args[source])
        count = sizes.count(args[source])
        center = search.center
        size = growth.bytes
        if type(value) is SortedSet and search.shape is not None:
            if isinstance(center, bytes) and growth is UNCHANGED and (at := value.score(center)) is not None:
                center = point_of(at)
            parts = [(0, len(value))]
            if count > FEW and not isinstance(center, bytes):
                scores = [cell.scores() for cell in covering(search.shape, center)]
                parts = [(value.below_score(low), value.below_score(high)) for low, high in scores]
                count = sum(stop - start for start, stop in parts) + growth.elements
            if search.destination is not None:
                size += sum(sum(map(len, value.members(*part))) for part in parts)
        if search.destination is None:
            return Cost(count * (6_000 + 4_000 * len(search.showing)), 0, 400 * count)
        return Cost(60_000 * count, 0, 800 * count) + _new_zset(count, size)

    return estimate


cost_of_arguments(8_000, "GEOPOS", "GEOHASH")
cost_of_arguments(4_000, "GEOADD")
cost_of("GEOSEARCH")(_geo(geo_search.parse_geosearch, 1))
cost_of("GEOSEARCHSTORE")(_geo(geo_search.parse_geosearchstore, 2))
cost_of("GEORADIUS", "GEORADIUS_RO")(_geo(geo_search.parse_georadius, 1))
cost_of("GEORADIUSBYMEMBER", "GEORADIUSBYMEMBER_RO")(_geo(geo_search.parse_georadiusbymember, 1))

# -- operations on sets and sorted sets


@cost_of(
    "SUNION", "SINTER", "SDIFF", "SUNIONCARD", "SINTERCARD", "SDIFFCARD", "SUNIONSTORE", "SINTERSTORE",
    "SDIFFSTORE", "ZUNION", "ZINTER", "ZDIFF", "ZINTERCARD", "ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE",
)  # fmt: skip
def _combining(sizes: Sizes, args: Args) -> Cost:
    command = find(args)
    name = command.name
    is_sorted = name[0] == "Z"
    stores = name.endswith("STORE")
    step = 400 if is_sorted else 150
    keys = command.key_args(args)[stores:]
    if not keys:
        return FREE
    counts = {key: sizes.count(key) for key in keys}
    total = sum(map(counts.__getitem__, keys))
    if "UNION" in name:
        results = [*counts]
        steps = total
    elif "INTER" in name:  # with writes in flight, any set may turn out to be the smallest
        results = [min(counts, key=counts.__getitem__)]
        steps = counts[results[0]] * len(keys)
    else:
        results = [keys[0]]
        steps = min(counts[keys[0]] * len(keys), 2 * total)
    unpacking = sizes.unpacking(keys)  # also of those that the result does not need
    count = sum(map(counts.__getitem__, results))
    work = 1_000 * len(keys) + step * steps + unpacking.work
    if work > sizes.work_max:
        return Cost(work)
    weights = {key: sizes.weight(key) for key in results}
    size = sum(weights.values())
    compared = sum(map(weights.__getitem__, keys)) if "UNION" in name else size * len(keys)
    combining = Cost(work + compared // 8, 0, WORD_BYTES * count + unpacking.scratch)
    if not stores:
        return combining + Cost(0 if name.endswith("CARD") else count * (SCORE_NS if is_sorted else 250))
    if is_sorted:
        return combining + _new_zset(count, size)
    return combining + Cost(700 * count + size, WORD_BYTES * count + size, WORD_BYTES * count + size)


def _found_bytes(sizes: Sizes, pattern: Pattern, element: bytes) -> int:
    """Return the bytes of the value that a pattern of SORT finds for an element."""
    if pattern.is_constant:
        return len(element)
    key = pattern.key(element)
    if pattern.field is None:
        return sizes.length(key)
    value = sizes.value(key)
    return sizes.growth(key).bytes + (len(value.get(pattern.field) or b"") if isinstance(value, Hash) else 0)


@cost_of("SORT", "SORT_RO")
def _sort(sizes: Sizes, args: Args) -> Cost:
    sorting = parse_sort(args)
    value = sizes.value(args[1])
    count = sizes.count(args[1])
    patterns = sorting.gets if sorting.by is None else [sorting.by, *sorting.gets]
    work = count * (2_500 + sum(1_500 + pattern.size for pattern in patterns))
    if patterns and sizes.growth(args[1]) is not UNCHANGED:
        return Cost(UNKNOWN)  # the new elements may name any keys
    if work > sizes.work_max:
        return Cost(work)
    size = sizes.weight(args[1])
    shown = count if sorting.count < 0 else min(count, sorting.count)
    elements = [*words_of(value)] if patterns and isinstance(value, List | Set | SortedSet) else []
    hashes = [pattern for pattern in patterns if pattern.field is not None and not pattern.is_constant]
    unpacking = sizes.unpacking(pattern.key(element) for pattern in hashes for element in elements)
    work += 2 * unpacking.work  # this estimate unpacks them, too
    if work > sizes.work_max:
        return Cost(work)
    found = [[_found_bytes(sizes, pattern, element) for element in elements] for pattern in patterns]
    work += size * (4 + len(patterns)) + (0 if sorting.by is None else 4 * sum(found.pop(0)))
    if found:
        size = sum(min(sum(each), shown * max(each, default=0)) for each in found)
    shown *= max(1, len(found))
    memory = 0 if sorting.destination is None else 60 * shown + size
    return Cost(
        work + REPLY_NS * shown + size, memory, ZSET_BYTES * count + 32 * shown + memory + unpacking.scratch
    )
