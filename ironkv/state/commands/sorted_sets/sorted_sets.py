"""The basic sorted set commands, such as ZADD, ZREM, ZSCORE, ZRANK, ZPOPMIN and ZSCAN.

ZRANGE and its variants are in `ranges`. ZUNION, ZINTER and ZDIFF are in `set_operations`.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError, WrongType
from ironkv.resp.doubles import format_float
from ironkv.resp.keyspace_events import UNANNOUNCED
from ironkv.resp.replies import NULL_ARRAY, Pairs, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import INT64_MAX, check_random_count, cursor, real, signed_count
from ironkv.state.commands.deletion import remove_empty
from ironkv.state.commands.keys.scan import parse_scan
from ironkv.state.commands.numkeys import amount, numbered_keys, parse_mpop
from ironkv.state.commands.table import ONE_KEY, Args, Filled, Key, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.zsets import SortedSet

NOT_A_NUMBER: Final = "ERR resulting score is not a number (NaN)"


def zset_at(db: Database, key: bytes) -> SortedSet | None:
    """Return the live sorted set at `key`, or None. Raises WrongType, ExpiryNotLogged."""
    value = db.find(key)
    if value is None or type(value) is SortedSet:
        return value
    raise WrongType


def find_or_make_zset(db: Database, key: bytes) -> SortedSet:
    """Return the sorted set at `key`, and create an empty one if the key is missing. Raises WrongType.

    The caller must then add a member, because a database must never contain an empty sorted set.
    """
    zset = zset_at(db, key)
    if zset is None:
        zset = SortedSet()
        db.set(key, zset)
    return zset


# -- adding


class AddOptions(NamedTuple):
    """The options and members of ZADD."""

    only: frozenset[bytes]
    """Conditions: a subset of NX, XX, GT and LT."""
    changed: bool
    increment: bool
    scored: list[tuple[float, bytes]]


ADD_OPTIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))
NO_OPTIONS: Final[frozenset[bytes]] = frozenset()


def parse_zadd(args: Args) -> AddOptions:
    """Parse ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]."""
    if len(args) == 4 and args[2].upper() not in ADD_OPTIONS:
        return AddOptions(NO_OPTIONS, False, False, [(real(args[2]), args[3])])
    options: set[bytes] = set()
    start = 2
    while start < len(args) and (word := args[start].upper()) in ADD_OPTIONS:
        options.add(word)
        start += 1
    if start == len(args) or (len(args) - start) % 2:
        raise CommandSyntaxError
    if options >= {b"NX", b"XX"}:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if len(options & {b"NX", b"GT", b"LT"}) > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options and len(args) - start > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    scored = [(real(args[at]), args[at + 1]) for at in range(start, len(args), 2)]
    return AddOptions(frozenset(options - {b"CH", b"INCR"}), b"CH" in options, b"INCR" in options, scored)


def _filled_by_zadd(args: Args, db_index: int, awaited: Collection[Key]) -> Filled:
    first = 2
    while first < len(args) and args[first].upper() in ADD_OPTIONS:
        first += 1
    return {(db_index, args[1]): len(set(args[first + 1 :: 2]))}


@command(
    "ZADD",
    -4,
    Route.WRITE,
    "write denyoom fast @sortedset +counts_changes +plain",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_zadd,
    unchecked_size=4,
    fills=_filled_by_zadd,
)
def zadd(db: Database, args: Args, now_ms: int) -> Reply:
    """Add members or change their scores.

    ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]
    """
    if len(args) == 4 and args[2].upper() not in ADD_OPTIONS:
        return _add_one(db, args[1], real(args[2]), args[3])
    only, changed, increment, scored = parse_zadd(args)
    if b"XX" in only and zset_at(db, args[1]) is None:
        return None if increment else 0
    zset = find_or_make_zset(db, args[1])
    if increment:
        return _increment(db, args[1], zset, *scored[0], only)
    if zset.expect(len(scored)):
        db.publish_event(UNANNOUNCED, args[1])  # all members may exist already
    before = len(zset)
    updated = 0
    for score, member in scored:
        old = zset.score(member)
        if old is None:
            if b"XX" not in only:
                zset.set(member, score)
        elif old != score and _may_become(old, score, only):
            zset.set(member, score)
            updated += 1
    added = len(zset) - before
    if added or updated:
        if db.keyspace.observers.want_keys:
            db.notify(b"zadd", args[1])
        else:
            db.keyspace.counters.changes += 1
    return added + updated if changed else added


def _add_one(db: Database, key: bytes, score: float, member: bytes) -> int:
    """Add one member without options. Returns 1 if it is new, otherwise 0."""
    old = find_or_make_zset(db, key).set(member, score)
    if old == score:
        return 0
    if db.keyspace.observers.want_keys:
        db.notify(b"zadd", key)
    else:
        db.keyspace.counters.changes += 1
    return 1 if old is None else 0


def _increment(
    db: Database, key: bytes, zset: SortedSet, amount: float, member: bytes, only: frozenset[bytes]
) -> float | None:
    """Return the member's new score, or None if the options forbid the change."""
    old = zset.score(member)
    if old is None:
        if b"XX" in only:
            return None
        score = amount
    else:
        if b"NX" in only:
            return None
        score = old + amount
        if score != score:
            raise CommandError(NOT_A_NUMBER)
        if not _may_become(old, score, only):
            return None
    zset.set(member, score)
    if score != old:
        db.notify(b"zincr", key)
    return score


def _may_become(old: float, new: float, only: frozenset[bytes]) -> bool:
    """Return whether the options allow a new score for an existing member."""
    if b"GT" in only:
        return new > old
    if b"LT" in only:
        return new < old
    return b"NX" not in only


def parse_zincrby(args: Args) -> float:
    """Parse ZINCRBY key increment member -> increment."""
    if args[2].upper() in ADD_OPTIONS:  # Redis reads them as options of ZADD, and then lacks a score
        raise CommandSyntaxError
    return real(args[2])


@command(
    "ZINCRBY",
    4,
    Route.WRITE,
    "write denyoom fast @sortedset +plain +accumulates",
    keys=ONE_KEY,
    check=parse_zincrby,
    fills=fills.first_key,
)
def zincrby(db: Database, args: Args, now_ms: int) -> Reply:
    """Add to a member's score and return the new score: ZINCRBY key increment member."""
    increment = parse_zincrby(args)
    return _increment(db, args[1], find_or_make_zset(db, args[1]), increment, args[3], NO_OPTIONS)


# -- removing


@command(
    "ZREM",
    -3,
    Route.WRITE,
    "write fast @sortedset +deletes +heavy +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW delete",
)
def zrem(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove members and return how many existed: ZREM key member [member ...]."""
    zset = zset_at(db, args[1])
    if zset is None:
        return 0
    removed = sum(map(zset.remove, args[2:]))
    if removed:
        db.notify(b"zrem", args[1])
        remove_empty(db, args[1], zset)
    return removed


def take(
    db: Database, key: bytes, zset: SortedSet, start: int, stop: int, event: bytes
) -> list[tuple[bytes, float]]:
    """Remove a range of ranks and return it. An empty sorted set is removed, too."""
    taken = zset.take(start, stop)
    if taken:
        db.notify(event, key)
        remove_empty(db, key, zset)
    return taken


def pop(db: Database, key: bytes, zset: SortedSet, count: int, *, lowest: bool) -> list[tuple[bytes, float]]:
    size = len(zset)
    count = min(count, size)
    if lowest:
        return take(db, key, zset, 0, count, b"zpopmin")
    return take(db, key, zset, size - count, size, b"zpopmax")[::-1]


def parse_zpop(args: Args) -> int | None:
    """Parse ZPOPMIN key [count] -> count."""
    if len(args) > 3:
        raise CommandSyntaxError
    return amount(args[2]) if len(args) == 3 else None


@command(
    "ZPOPMIN",
    -2,
    Route.WRITE,
    "write fast @sortedset +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW access delete",
    check=parse_zpop,
    unchecked_size=2,
)
def zpopmin(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove the members with the lowest scores and return them: ZPOPMIN key [count]."""
    return _zpop(db, args, lowest=True)


@command(
    "ZPOPMAX",
    -2,
    Route.WRITE,
    "write fast @sortedset +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW access delete",
    check=parse_zpop,
    unchecked_size=2,
)
def zpopmax(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove the members with the highest scores and return them: ZPOPMAX key [count]."""
    return _zpop(db, args, lowest=False)


def _zpop(db: Database, args: Args, *, lowest: bool) -> Reply:
    count = parse_zpop(args)
    zset = zset_at(db, args[1])
    if zset is None:
        return []
    taken = pop(db, args[1], zset, 1 if count is None else count, lowest=lowest)
    # Without a count, the pair is not nested, not even in RESP3.
    return list(taken[0]) if count is None else Pairs(taken)


def parse_zmpop(args: Args) -> tuple[list[bytes], bool, int]:
    """Parse ZMPOP numkeys key [key ...] MIN | MAX [COUNT count] -> (keys, lowest, count)."""
    return parse_mpop(args, (b"MIN", b"MAX"))


@command(
    "ZMPOP",
    -4,
    Route.WRITE,
    "write movablekeys @sortedset +deletes +heavy +counts_changes +plain +chooses",
    key_specs="1 keynum 0 1 1: RW access delete",
    check=parse_zmpop,
    find_keys=numbered_keys(1),
)
def zmpop(db: Database, args: Args, now_ms: int) -> Reply:
    """Pop members from the first sorted set that exists.

    ZMPOP numkeys key [key ...] (MIN | MAX) [COUNT count]
    """
    keys, lowest, count = parse_zmpop(args)
    for key in keys:
        zset = zset_at(db, key)
        if zset is not None:
            return [key, pop(db, key, zset, count, lowest=lowest)]
    return NULL_ARRAY


# -- reading


@command("ZCARD", 2, Route.READ, "readonly fast @sortedset", keys=ONE_KEY, key_flags="RO")
def zcard(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the number of members: ZCARD key."""
    zset = zset_at(db, args[1])
    return 0 if zset is None else len(zset)


@command("ZSCORE", 3, Route.READ, "readonly fast @sortedset", keys=ONE_KEY)
def zscore(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a member's score: ZSCORE key member."""
    zset = zset_at(db, args[1])
    return None if zset is None else zset.score(args[2])


@command("ZMSCORE", -3, Route.READ, "readonly fast @sortedset", keys=ONE_KEY)
def zmscore(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the scores of several members: ZMSCORE key member [member ...]."""
    zset = zset_at(db, args[1])
    return [None if zset is None else zset.score(member) for member in args[2:]]


@command("ZRANK", -3, Route.READ, "readonly fast @sortedset", keys=ONE_KEY)
def zrank(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a member's rank from the lowest score: ZRANK key member [WITHSCORE]."""
    return _rank(db, args, backwards=False)


@command("ZREVRANK", -3, Route.READ, "readonly fast @sortedset", keys=ONE_KEY)
def zrevrank(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a member's rank from the highest score: ZREVRANK key member [WITHSCORE]."""
    return _rank(db, args, backwards=True)


def _rank(db: Database, args: Args, *, backwards: bool) -> Reply:
    if len(args) > 4:
        name = args[0].decode().lower()
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    with_score = len(args) == 4
    if with_score and args[3].upper() != b"WITHSCORE":
        raise CommandSyntaxError
    zset = zset_at(db, args[1])
    rank = None if zset is None else zset.rank(args[2])
    if zset is None or rank is None:
        return NULL_ARRAY if with_score else None
    if backwards:
        rank = len(zset) - 1 - rank
    return [rank, zset.score(args[2])] if with_score else rank


def parse_zrandmember(args: Args) -> tuple[int, bool]:
    """Parse ZRANDMEMBER key count [WITHSCORES] -> (count, with scores)."""
    count = signed_count(args[2])
    if len(args) > 4 or (len(args) == 4 and args[3].upper() != b"WITHSCORES"):
        raise CommandSyntaxError
    if len(args) == 4 and abs(count) > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count, len(args) == 4


@command("ZRANDMEMBER", -2, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrandmember(db: Database, args: Args, now_ms: int) -> Reply:
    """Return random members: ZRANDMEMBER key [count [WITHSCORES]]."""
    if len(args) == 2:
        zset = zset_at(db, args[1])
        return None if zset is None else next(iter(zset.random_members(1, db.keyspace.read_rng)))[0]
    count, with_scores = parse_zrandmember(args)
    zset = zset_at(db, args[1])
    if zset is None:
        return []
    check_random_count(count)
    read_rng = db.keyspace.read_rng
    chosen = zset.random_members(-count, read_rng) if count < 0 else zset.distinct_members(count, read_rng)
    return Pairs(chosen) if with_scores else [member for member, _ in chosen]


@command("ZSCAN", -3, Route.READ, "readonly @sortedset +returns_cursor", keys=ONE_KEY)
def zscan(db: Database, args: Args, now_ms: int) -> Reply:
    """Return some members and the next cursor: ZSCAN key cursor [MATCH pattern] [COUNT count]."""
    start = cursor(args[2])
    zset = zset_at(db, args[1])
    if zset is None:
        return [b"0", []]
    options = parse_scan(args[3:])
    following, scored = zset.scan(start, options.maximum)
    found: list[bytes] = []
    for member, score in scored:
        if options.matches is None or options.matches(member):
            found += member, format_float(score)
    return [b"%d" % following, found]
