"""Estimates for the reads whose cost is not bounded by the size of their request.

The numbers are nanoseconds and bytes for each element. `tests/state/commands/test_costs.py` compares them
with real runs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from ironkv.state.commands.arguments import RANDOM_MAX, STRING_MAX, cursor, integer
from ironkv.state.commands.costs.model import (
    FREE,
    UNKNOWN,
    WORD_BYTES,
    Cost,
    Estimate,
    Sizes,
    words_of,
)
from ironkv.state.commands.costs.stream_estimates import dump_of_groups
from ironkv.state.commands.geo import geo_search
from ironkv.state.commands.keys.scan import COUNT_DEFAULT, walk
from ironkv.state.commands.keys.sort import Pattern, parse_sort
from ironkv.state.commands.lists.list_elements import span
from ironkv.state.commands.patterns import compile_ns, match_ns
from ironkv.state.commands.scripting.function_libraries import parse_list
from ironkv.state.commands.sorted_sets import ranges
from ironkv.state.commands.table import SHORT_REQUEST, Args, cost_of, cost_of_arguments, find
from ironkv.state.types.geohash import covering, point_of
from ironkv.state.types.hashes import Hash
from ironkv.state.types.hyperloglog import DENSE_SIZE, REGISTERS
from ironkv.state.types.lists import List
from ironkv.state.types.sets import Set
from ironkv.state.types.streams import Stream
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


def _named(sizes: Sizes, keys: Sequence[bytes], size: Callable[[Sizes, bytes], int]) -> int:
    """Return the sum of a size over keys, which may repeat."""
    return sum(times * size(sizes, key) for key, times in Counter(keys).items())


# -- strings


def _copying(length: int) -> int:
    """Return the work of copying a string. A long one needs new pages from the system."""
    if length <= CACHED_BYTES:
        return length // 8
    return length // 8 + 2 * (length - CACHED_BYTES)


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


@cost_of("DIGEST")
def _digest(sizes: Sizes, args: Args) -> Cost:
    return Cost(sizes.length(args[1]) // 4)


@cost_of("MGET", minimum=SHORT_REQUEST + 1)
def _mget(sizes: Sizes, args: Args) -> Cost:
    """Count the repeated keys. The others cost no more than their GETs."""
    if len({*args}) == len(args):
        return FREE
    return Cost(_named(sizes, args[1:], Sizes.length))


@cost_of("LCS")
def _lcs(sizes: Sizes, args: Args) -> Cost:
    one = sizes.length(args[1])
    other = sizes.length(args[2])
    return FREE if one * other > STRING_MAX else Cost(one * other + 500 * (one + other))


def _sparse_bytes(sizes: Sizes, key: bytes) -> int:
    """Return the bytes of a HyperLogLog that must be decoded one by one."""
    value = sizes.stored(key)
    is_dense = type(value) is bytes and len(value) == DENSE_SIZE and not value[4]
    return 0 if is_dense else sizes.length(key)


@cost_of("PFCOUNT")
def _registers(sizes: Sizes, args: Args) -> Cost:
    keys = args[1:]
    merged = len(keys) if len(keys) > 1 else 0
    work = 600 * _named(sizes, keys, _sparse_bytes) + REGISTERS * (20 + 120 * merged)
    return Cost(work, 0, 8 * REGISTERS + 100 * max(_sparse_bytes(sizes, key) for key in {*keys}))


# -- whole keys and databases


cost_of("RANDOMKEY", "DBSIZE")(lambda sizes, args: Cost(SLOTS_NS))


@cost_of("DUMP")
def _dump(sizes: Sizes, args: Args) -> Cost:
    key = args[1]
    if type(value := sizes.value(key)) is Stream:
        size = sizes.weight(key)
        return Cost(8_000 * sizes.count(key) + 10 * size, 0, size) + dump_of_groups(value)
    size = sizes.length(key) + sizes.weight(key)
    return Cost(2_000 * sizes.count(key) + 2 * size, 0, size)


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
    if not is_large:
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
    if not isinstance(value, Hash):
        return FREE
    size = sum(len(value.get(field) or b"") for field in args[2:])
    return Cost(size, 0, size)


@cost_of("SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER", minimum=3)
def _random_elements(sizes: Sizes, args: Args) -> Cost:
    wanted = integer(args[2])
    count = sizes.count(args[1])
    each = 1_000 + SCORE_NS * (len(args) > 3)
    if wanted >= -count or not count or wanted < -RANDOM_MAX:
        return Cost(each * min(abs(wanted), count))
    return Cost(-wanted * (each + sizes.weight(args[1]) // count))


@cost_of("LRANGE")
def _lrange(sizes: Sizes, args: Args) -> Cost:
    count = sizes.count(args[1])
    if count > FEW:
        start, stop = span(integer(args[2]), integer(args[3]), count)
        count = min(count, stop - start)
    return Cost(REPLY_NS * count)


@cost_of("LPOS")
def _search_list(sizes: Sizes, args: Args) -> Cost:
    return Cost(sizes.count(args[1]) * (40 + len(args[2]) // 16))


@cost_of("LINDEX")
def _locate(sizes: Sizes, args: Args) -> Cost:
    """Count the index of a list's blocks, which is built again after a block was added or removed."""
    value = sizes.value(args[1])
    has_index = type(value) is List and value.has_index
    return FREE if has_index or args[2] in (b"0", b"-1") else Cost(sizes.count(args[1]) // 3)


# -- ranges of sorted sets


def _lex_search(sizes: Sizes, key: bytes) -> int:
    """Return the work of finding a range by names. With different scores, all members are compared."""
    value = sizes.value(key)
    is_level = type(value) is SortedSet and value.has_one_score
    return 0 if is_level else 300 * sizes.count(key)


@cost_of("ZLEXCOUNT")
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
            count = stop - start
        return Cost(search + (SCORE_NS if query.with_scores else REPLY_NS) * count)

    return estimate


cost_of("ZRANGE")(_range(None, None))
cost_of("ZREVRANGE")(_range(ranges.RANK, True))
cost_of("ZRANGEBYSCORE")(_range(ranges.SCORE, False))
cost_of("ZREVRANGEBYSCORE")(_range(ranges.SCORE, True))
cost_of("ZRANGEBYLEX")(_range(ranges.LEX, False))
cost_of("ZREVRANGEBYLEX")(_range(ranges.LEX, True))


def _geo(parse: Callable[[Args], geo_search.GeoSearch]) -> Estimate:
    def estimate(sizes: Sizes, args: Args) -> Cost:
        search = parse(args)
        value = sizes.value(args[1])
        count = sizes.count(args[1])
        center = search.center
        if type(value) is SortedSet and search.shape is not None and count > FEW:
            if isinstance(center, bytes) and (at := value.score(center)) is not None:
                center = point_of(at)
            if not isinstance(center, bytes):
                scores = [cell.scores() for cell in covering(search.shape, center)]
                count = sum(value.below_score(high) - value.below_score(low) for low, high in scores)
        return Cost(count * (6_000 + 4_000 * len(search.showing)), 0, 400 * count)

    return estimate


cost_of_arguments(8_000, "GEOPOS", "GEOHASH")
cost_of("GEOSEARCH")(_geo(geo_search.parse_geosearch))
cost_of("GEORADIUS_RO")(_geo(geo_search.parse_georadius))
cost_of("GEORADIUSBYMEMBER_RO")(_geo(geo_search.parse_georadiusbymember))

# -- operations on sets and sorted sets


@cost_of(
    "SUNION", "SINTER", "SDIFF", "SUNIONCARD", "SINTERCARD", "SDIFFCARD", "ZUNION", "ZINTER", "ZDIFF",
    "ZINTERCARD",
)  # fmt: skip
def _combining(sizes: Sizes, args: Args) -> Cost:
    command = find(args)
    name = command.name
    is_sorted = name[0] == "Z"
    step = 400 if is_sorted else 150
    keys = command.key_args(args)
    if not keys:
        return FREE
    counts = {key: sizes.count(key) for key in keys}
    total = sum(map(counts.__getitem__, keys))
    if "UNION" in name:
        results = [*counts]
        steps = total
    elif "INTER" in name:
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
    return combining + Cost(0 if name.endswith("CARD") else count * (SCORE_NS if is_sorted else 250))


def _found_bytes(sizes: Sizes, pattern: Pattern, element: bytes) -> int:
    """Return the bytes of the value that a pattern of SORT finds for an element."""
    if pattern.is_constant:
        return len(element)
    key = pattern.key(element)
    if pattern.field is None:
        return sizes.length(key)
    value = sizes.value(key)
    return len(value.get(pattern.field) or b"") if isinstance(value, Hash) else 0


@cost_of("SORT_RO")
def _sort(sizes: Sizes, args: Args) -> Cost:
    sorting = parse_sort(args)
    value = sizes.value(args[1])
    count = sizes.count(args[1])
    patterns = sorting.gets if sorting.by is None else [sorting.by, *sorting.gets]
    work = count * (2_500 + sum(1_500 + pattern.size for pattern in patterns))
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
    return Cost(work + REPLY_NS * shown + size, 0, ZSET_BYTES * count + 32 * shown + unpacking.scratch)
