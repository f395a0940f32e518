"""Ranges of sorted sets, by rank, by score or by the bytes of members: count, return, store, remove."""

import re
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import Pairs, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import PLAIN_FLOAT_MAX, integer
from ironkv.state.commands.deletion import delete, remove_empty
from ironkv.state.commands.lists.list_elements import span
from ironkv.state.commands.lists.lists import FROM_TO
from ironkv.state.commands.sorted_sets.sorted_sets import zset_at
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.recent import recent
from ironkv.state.types.values import unshared
from ironkv.state.types.zsets import LexBound, SortedSet

RANK = b"BYRANK"
SCORE = b"BYSCORE"
LEX = b"BYLEX"

NOT_A_FLOAT: Final = "ERR min or max is not a float"
NOT_A_LEX_BOUND: Final = "ERR min or max not valid string range item"
LIMIT_BY_RANK: Final = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
SCORES_BY_LEX: Final = "ERR syntax error, WITHSCORES not supported in combination with BYLEX"

# The quantifiers are possessive. Otherwise a long run of digits with a wrong end takes quadratic time.
_number = re.compile(
    rb"[ \t\n\v\f\r]*+([+-]?)(?:((?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]++)?|(?i:inf(?:inity)?))"
    rb"|(0[xX](?:[0-9a-fA-F]++\.?+[0-9a-fA-F]*+|\.[0-9a-fA-F]++)(?:[pP][+-]?[0-9]++)?))\Z"
).match

RANKS_BYTES: Final = 8
"""Maximum bytes of both ends of a range that is likely to be repeated."""

Range = tuple[int, int]
"""Ranks (start, stop). `stop` is exclusive."""
Find = Callable[[SortedSet], Range]


# -- the ends of ranges


def _c_float(text: bytes) -> float:
    """Parse a bound of a score range as leniently as Redis does, which uses C's strtod.

    Leading white space is skipped, and the text ends at the first NUL byte. An empty text is 0, and a number
    that is too large is infinite. Raises CommandError for NaN, or if the text is not a number.
    """
    if text.isdigit() and len(text) <= PLAIN_FLOAT_MAX:
        return float(text)
    text = text.partition(b"\0")[0]
    if not text:
        return 0.0
    match = _number(text)
    if match is None:
        raise CommandError(NOT_A_FLOAT)
    sign, decimal, hexadecimal = match.groups()
    if decimal is not None:
        size = float(decimal)
    else:
        try:
            size = float.fromhex(hexadecimal.decode())
        except OverflowError:
            size = float("inf")
    return -size if sign == b"-" else size


def _score_bound(text: bytes) -> tuple[float, bool]:
    """Parse `1.5` or `(1.5` -> (score, exclusive)."""
    exclusive = text[:1] == b"("
    return _c_float(text[1:] if exclusive else text), exclusive


def _lex_bound(text: bytes) -> LexBound:
    kind = text[:1]
    if kind in (b"[", b"("):
        return LexBound(text[1:], exclusive=kind == b"(")
    if kind in (b"-", b"+") and text[1:2] in (b"", b"\0"):
        return LexBound(infinite=-1 if kind == b"-" else 1)
    raise CommandError(NOT_A_LEX_BOUND)


def by_rank(first: bytes, last: bytes, *, backwards: bool = False) -> Find:
    """Return a function that finds a range of ranks. Raises NotInteger.

    With `backwards`, ranks count from the highest score.
    """
    start = integer(first)
    end = integer(last)

    def find(zset: SortedSet) -> Range:
        low, high = span(start, end, len(zset))
        return (len(zset) - high, len(zset) - low) if backwards else (low, high)

    return find


def by_score(lowest: bytes, highest: bytes, *, backwards: bool = False) -> Find:
    """Return a function that finds a range of scores. Raises CommandError."""
    low, above = _score_bound(lowest)
    high, below = _score_bound(highest)

    def find(zset: SortedSet) -> Range:
        start = zset.up_to_score(low) if above else zset.below_score(low)
        stop = zset.below_score(high) if below else zset.up_to_score(high)
        return start, max(start, stop)

    return find


def by_lex(lowest: bytes, highest: bytes, *, backwards: bool = False) -> Find:
    """Return a function that finds a range of members by their bytes. Raises CommandError."""
    lower = _lex_bound(lowest)
    upper = _lex_bound(highest)
    return lambda zset: zset.lex_range(lower, upper, backwards=backwards)


FINDERS: Final[dict[bytes, Callable[..., Find]]] = {RANK: by_rank, SCORE: by_score, LEX: by_lex}


# -- counting


@command("ZCOUNT", 4, Route.READ, "readonly fast @sortedset", keys=ONE_KEY)
def zcount(db: Database, args: Args, now_ms: int) -> Reply:
    """Count the members within a range of scores: ZCOUNT key min max."""
    return _count(db, args[1], by_score(args[2], args[3]))


@command("ZLEXCOUNT", 4, Route.READ, "readonly fast @sortedset", keys=ONE_KEY)
def zlexcount(db: Database, args: Args, now_ms: int) -> Reply:
    """Count the members within a range of bytes: ZLEXCOUNT key min max."""
    return _count(db, args[1], by_lex(args[2], args[3]))


def _count(db: Database, key: bytes, find: Find) -> int:
    zset = zset_at(db, key)
    if zset is None:
        return 0
    start, stop = find(zset)
    return stop - start


# -- returning


class RangeQuery(Struct, frozen=True):
    """A range, and how to return it."""

    find: Find
    backwards: bool
    with_scores: bool
    offset: int
    limit: int
    """Maximum number of members; negative for no limit."""

    def within(self, zset: SortedSet) -> Range:
        """Return the range after LIMIT."""
        start, stop = self.find(zset)
        offset = self.offset if self.offset >= 0 else stop - start
        if self.backwards:
            stop = max(start, stop - offset)
            return (max(start, stop - self.limit), stop) if self.limit >= 0 else (start, stop)
        start = min(stop, start + offset)
        return (start, min(stop, start + self.limit)) if self.limit >= 0 else (start, stop)


def parse_range(
    words: list[bytes], kind: bytes | None = None, backwards: bool | None = None, *, stores: bool = False
) -> RangeQuery:
    """Parse `min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`. Raises CommandError.

    For a command such as ZREVRANGEBYSCORE, whose name already fixes the kind of range and its direction, pass
    these as `kind` and `backwards`. The corresponding options are then rejected. `stores` is for ZRANGESTORE,
    and rejects WITHSCORES.
    """
    if len(words) <= 4 and len(words[0]) + len(words[1]) <= RANKS_BYTES:
        return _parse_repeated(kind, backwards, stores, *words)
    return _parse_range(kind, backwards, stores, *words)


def _parse_range(kind: bytes | None, backwards: bool | None, stores: bool, *words: bytes) -> RangeQuery:
    with_scores = False
    offset = 0
    limit = -1
    rest = iter(words[2:])
    left = len(words) - 2
    for word in rest:
        left -= 1
        option = word.upper()
        if option == b"WITHSCORES" and not stores:
            with_scores = True
        elif option == b"LIMIT" and left >= 2:
            offset = integer(next(rest))
            limit = integer(next(rest))
            left -= 2
        elif option == b"REV" and backwards is None:
            backwards = True
        elif option in (SCORE, LEX) and kind is None:
            kind = option
        else:
            raise CommandSyntaxError
    backwards = bool(backwards)
    kind = kind or RANK
    if limit != -1 and kind == RANK:
        raise CommandError(LIMIT_BY_RANK)
    if with_scores and kind == LEX:
        raise CommandError(SCORES_BY_LEX)
    first, last = words[:2]
    if backwards and kind != RANK:
        first, last = last, first
    if kind == RANK:
        offset = 0
    return RangeQuery(FINDERS[kind](first, last, backwards=backwards), backwards, with_scores, offset, limit)


_parse_repeated: Final = recent(256)(_parse_range)
"""Most clients repeat a few short ranges, such as the first ten. The size hint needs them, too."""


def _reply(db: Database, key: bytes, query: RangeQuery) -> Reply:
    zset = zset_at(db, key)
    if zset is None:
        return []
    start, stop = query.within(zset)
    found: list[bytes] | Pairs
    found = Pairs(zset.scored(start, stop)) if query.with_scores else zset.members(start, stop)
    if query.backwards:
        found.reverse()
    return found


@command("ZRANGE", -4, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrange(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of members.

    ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
    """
    return _reply(db, args[1], parse_range(args[2:]))


@command("ZREVRANGE", -4, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrevrange(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of ranks, highest score first: ZREVRANGE key start stop [WITHSCORES]."""
    return _reply(db, args[1], parse_range(args[2:], RANK, True))


@command("ZRANGEBYSCORE", -4, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrangebyscore(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of scores: ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]."""
    return _reply(db, args[1], parse_range(args[2:], SCORE, False))


@command("ZREVRANGEBYSCORE", -4, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrevrangebyscore(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of scores, highest first.

    ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]
    """
    return _reply(db, args[1], parse_range(args[2:], SCORE, True))


@command("ZRANGEBYLEX", -4, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrangebylex(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of members by their bytes: ZRANGEBYLEX key min max [LIMIT offset count]."""
    return _reply(db, args[1], parse_range(args[2:], LEX, False))


@command("ZREVRANGEBYLEX", -4, Route.READ, "readonly @sortedset", keys=ONE_KEY)
def zrevrangebylex(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of members by their bytes, last first.

    ZREVRANGEBYLEX key max min [LIMIT offset count]
    """
    return _reply(db, args[1], parse_range(args[2:], LEX, True))


def parse_zrangestore(args: Args) -> RangeQuery:
    """Parse ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]."""
    return parse_range(args[3:], stores=True)


@command(
    "ZRANGESTORE",
    -5,
    Route.WRITE,
    "write denyoom @sortedset +heavy",
    keys=FROM_TO,
    key_specs="1 range 0 1 0: OW update; 2 range 0 1 0: RO access",
    check=parse_zrangestore,
    fills=fills.first_key,
)
def zrangestore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store a range and return its size.

    ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
    """
    query = parse_zrangestore(args)
    zset = zset_at(db, args[2])
    scored = [] if zset is None else zset.scored(*query.within(zset))
    return store(db, args[1], scored, b"zrangestore")


def store(db: Database, key: bytes, scored: list[tuple[bytes, float]], event: bytes) -> int:
    """Replace the value at `key` by a sorted set of these members, and return their number."""
    if scored:
        members = unshared([member for member, _ in scored])
        db.forget_pops(key)
        db.set(key, SortedSet.of(zip(members, [score for _, score in scored], strict=True)))
        db.notify(event, key)
    else:
        delete(db, key)
    return len(scored)


# -- removing


def parse_zremrangebyrank(args: Args) -> Find:
    """Parse ZREMRANGEBYRANK key start stop."""
    return by_rank(args[2], args[3])


@command(
    "ZREMRANGEBYRANK",
    4,
    Route.WRITE,
    "write @sortedset +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_zremrangebyrank,
)
def zremrangebyrank(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a range of ranks and return its size: ZREMRANGEBYRANK key start stop."""
    return _remove(db, args[1], parse_zremrangebyrank(args), b"zremrangebyrank")


def parse_zremrangebyscore(args: Args) -> Find:
    """Parse ZREMRANGEBYSCORE key min max."""
    return by_score(args[2], args[3])


@command(
    "ZREMRANGEBYSCORE",
    4,
    Route.WRITE,
    "write @sortedset +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_zremrangebyscore,
)
def zremrangebyscore(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a range of scores and return its size: ZREMRANGEBYSCORE key min max."""
    return _remove(db, args[1], parse_zremrangebyscore(args), b"zremrangebyscore")


def parse_zremrangebylex(args: Args) -> Find:
    """Parse ZREMRANGEBYLEX key min max."""
    return by_lex(args[2], args[3])


@command(
    "ZREMRANGEBYLEX",
    4,
    Route.WRITE,
    "write @sortedset +deletes +heavy +counts_changes +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_zremrangebylex,
)
def zremrangebylex(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a range of members by their bytes and return its size: ZREMRANGEBYLEX key min max."""
    return _remove(db, args[1], parse_zremrangebylex(args), b"zremrangebylex")


def _remove(db: Database, key: bytes, find: Find, event: bytes) -> int:
    zset = zset_at(db, key)
    if zset is None:
        return 0
    start, stop = find(zset)
    if start >= stop:
        return 0
    zset.remove_range(start, stop)
    db.notify(event, key)
    remove_empty(db, key, zset)
    return stop - start
