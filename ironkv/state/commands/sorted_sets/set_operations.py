"""ZUNION, ZINTER, ZDIFF and their variants. Plain sets are allowed, too: each of their members scores 1."""

from collections.abc import Callable, Iterable
from itertools import islice, repeat
from operator import itemgetter
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError, WrongType
from ironkv.resp.replies import Pairs, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import integer, real
from ironkv.state.commands.numkeys import amount, numbered_keys
from ironkv.state.commands.ordering import in_order
from ironkv.state.commands.sets.set_operations import count_kept
from ironkv.state.commands.sorted_sets.ranges import store
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.packing import readable
from ironkv.state.types.values import Value, type_name
from ironkv.state.types.zsets import SortedSet

Scores = dict[bytes, float]
Aggregate = Callable[[float, float], float]


def _sum(total: float, score: float) -> float:
    total += score
    return total if total == total else 0.0  # as in Redis, infinity minus infinity is 0


def _count(total: float, score: float) -> float:
    """Add like `_sum`. Each member scores 1 (see `WeightedInput.counts`)."""
    return _sum(total, score)


AGGREGATES: Final[dict[bytes, Aggregate]] = {
    b"SUM": _sum,
    b"MIN": lambda minimum, score: score if score < minimum else minimum,
    b"MAX": lambda maximum, score: score if score > maximum else maximum,
    b"COUNT": _count,
}


class CombineOptions(NamedTuple):
    """The options of all these commands. Each command allows some of them."""

    weights: list[float]
    aggregate: Aggregate
    with_scores: bool
    limit: int
    """Maximum result of ZINTERCARD; 0 for no limit."""


class WeightedInput(NamedTuple):
    """A sorted set, a plain set or a missing key, and its weight."""

    value: Value | None
    """It may be packed (`Database.find_operand`)."""
    weight: float
    counts: bool
    """Whether each member scores 1, for AGGREGATE COUNT."""

    @property
    def size(self) -> int:
        return 0 if self.value is None else len(self.value)

    def unpacked(self) -> WeightedInput:
        return WeightedInput(readable(self.value), self.weight, self.counts)

    def scored(self) -> Iterable[tuple[bytes, float]]:
        """Return the members with their scores, before the weight is applied."""
        value = readable(self.value)
        if isinstance(value, SortedSet):
            scored = value.by_position()
            return ((member, 1.0) for member, _ in scored) if self.counts else scored
        return () if value is None else zip(value, repeat(1.0))

    def score(self, member: bytes) -> float | None:
        """Return the score of a member, or None. The input must be `unpacked`."""
        if isinstance(self.value, SortedSet):
            score = self.value.score(member)
            return 1.0 if self.counts and score is not None else score
        return 1.0 if self.value is not None and member in self.value else None


# -- parsing


def _key_count(args: Args, index: int) -> int:
    count = integer(args[index])
    if count < 1:
        name = args[0].decode().lower()
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    if count >= len(args) - index:
        raise CommandSyntaxError
    return count


def _parse_options(words: list[bytes], count: int, allowed: frozenset[bytes]) -> CombineOptions:
    """Parse the options that are `allowed`. Raises CommandError.

    [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES] [LIMIT limit]
    """
    weights = [1.0] * count
    aggregate = AGGREGATES[b"SUM"]
    with_scores = False
    limit = 0
    remaining = iter(words)
    for name in remaining:
        option = name.upper()
        if option not in allowed:
            raise CommandSyntaxError
        if option == b"WITHSCORES":
            with_scores = True
            continue
        needed = count if option == b"WEIGHTS" else 1
        rest = [*islice(remaining, needed)]
        if len(rest) < needed:
            raise CommandSyntaxError
        if option == b"WEIGHTS":
            weights = [real(word, "ERR weight value is not a float") for word in rest]
        elif option == b"AGGREGATE":
            named = AGGREGATES.get(rest[0].upper())
            if named is None:
                raise CommandSyntaxError
            aggregate = named
        else:
            limit = amount(rest[0], "ERR LIMIT can't be negative")
    return CombineOptions(weights, aggregate, with_scores, limit)


COMBINING: Final = frozenset((b"WEIGHTS", b"AGGREGATE"))
SHOWING: Final = frozenset((b"WITHSCORES",))
LIMITING: Final = frozenset((b"LIMIT",))
NOTHING: Final[frozenset[bytes]] = frozenset()


def parse_combining_store(args: Args) -> None:
    """Check the arguments of ZUNIONSTORE and ZINTERSTORE."""
    count = _key_count(args, 2)
    _parse_options(args[3 + count :], count, COMBINING)


def parse_zdiffstore(args: Args) -> None:
    """Check ZDIFFSTORE destination numkeys key [key ...]."""
    count = _key_count(args, 2)
    _parse_options(args[3 + count :], count, NOTHING)


def _gather(
    db: Database, args: Args, index: int, allowed: frozenset[bytes]
) -> tuple[list[WeightedInput], CombineOptions]:
    """Look up the input sets of a command such as ZUNION, and parse its options.

    `index` is the position of `numkeys` in `args`, and `allowed` has the options that the command accepts. As
    in Redis, a key of the wrong type is reported before an invalid option.
    """
    count = _key_count(args, index)
    values = [_set_at(db, key) for key in args[index + 1 : index + 1 + count]]
    options = _parse_options(args[index + 1 + count :], count, allowed)
    counts = options.aggregate is _count
    return [WeightedInput(*pair, counts) for pair in zip(values, options.weights, strict=True)], options


def _set_at(db: Database, key: bytes) -> Value | None:
    value = db.find_operand(key)
    if value is None or type_name(value) in (b"zset", b"set"):
        return value
    raise WrongType


# -- combining


def _weighted(score: float, weight: float) -> float:
    product = score * weight
    return product if product == product else 0.0  # infinity times 0


def _union(sources: list[WeightedInput], aggregate: Aggregate) -> Scores:
    # Redis starts with the smallest source. In another order, sums might be rounded differently.
    found: Scores = {}
    for source in sorted(sources, key=lambda source: source.size):
        weight = source.weight
        for member, score in source.scored():
            score = _weighted(score, weight)
            found[member] = aggregate(found[member], score) if member in found else score
    return found


def _inter(sources: list[WeightedInput], aggregate: Aggregate) -> Scores:
    smallest, *others = sorted(sources, key=lambda source: source.size)
    totals: Iterable[tuple[bytes, float]]
    totals = ((member, _weighted(score, smallest.weight)) for member, score in smallest.scored())
    for other in map(WeightedInput.unpacked, others):
        totals = [
            (member, aggregate(total, further * other.weight))
            for member, total in totals
            if (further := other.score(member)) is not None
        ]
    return dict(totals)


def _diff(sources: list[WeightedInput], aggregate: Aggregate) -> Scores:
    first, *others = sources
    found: Scores = dict(first.scored())
    for other in map(WeightedInput.unpacked, others):
        if other.size > len(found):
            found = {member: score for member, score in found.items() if other.score(member) is None}
        else:
            for member, _ in other.scored():
                found.pop(member, None)
    return found


Combine = Callable[[list[WeightedInput], Aggregate], Scores]


def _in_order(scores: Scores) -> list[tuple[bytes, float]]:
    return in_order(scores.items(), itemgetter(1, 0))


def _reply(db: Database, args: Args, combine: Combine, allowed: frozenset[bytes]) -> Reply:
    sources, options = _gather(db, args, 1, allowed)
    found = _in_order(combine(sources, options.aggregate))
    return Pairs(found) if options.with_scores else [member for member, _ in found]


def _store(db: Database, args: Args, combine: Combine, allowed: frozenset[bytes]) -> Reply:
    sources, options = _gather(db, args, 2, allowed)
    return store(db, args[1], _in_order(combine(sources, options.aggregate)), args[0].lower())


@command(
    "ZUNION",
    -3,
    Route.READ,
    "readonly movablekeys @sortedset",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=numbered_keys(1),
)
def zunion(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the union.

    ZUNION numkeys key [key ...] [WEIGHTS weight [weight ...]]
    [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]
    """
    return _reply(db, args, _union, COMBINING | SHOWING)


@command(
    "ZINTER",
    -3,
    Route.READ,
    "readonly movablekeys @sortedset",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=numbered_keys(1),
)
def zinter(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the intersection.

    ZINTER numkeys key [key ...] [WEIGHTS weight [weight ...]]
    [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]
    """
    return _reply(db, args, _inter, COMBINING | SHOWING)


@command(
    "ZDIFF",
    -3,
    Route.READ,
    "readonly movablekeys @sortedset",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=numbered_keys(1),
)
def zdiff(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the members that only the first set has: ZDIFF numkeys key [key ...] [WITHSCORES]."""
    return _reply(db, args, _diff, SHOWING)


@command(
    "ZINTERCARD",
    -3,
    Route.READ,
    "readonly movablekeys @sortedset",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=numbered_keys(1),
)
def zintercard(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the size of the intersection: ZINTERCARD numkeys key [key ...] [LIMIT limit]."""
    sources, options = _gather(db, args, 1, LIMITING)
    smallest, *others = sorted(sources, key=lambda source: source.size)
    members = map(itemgetter(0), smallest.scored())
    return count_kept(members, [other.value for other in others], options.limit)


@command(
    "ZUNIONSTORE",
    -4,
    Route.WRITE,
    "write denyoom movablekeys @sortedset +heavy",
    keys=ONE_KEY,
    key_specs="1 range 0 1 0: OW update; 2 keynum 0 1 1: RO access",
    check=parse_combining_store,
    find_keys=numbered_keys(2),
    fills=fills.first_key,
)
def zunionstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the union and return its size.

    ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]]
    [AGGREGATE SUM | MIN | MAX | COUNT]
    """
    return _store(db, args, _union, COMBINING)


@command(
    "ZINTERSTORE",
    -4,
    Route.WRITE,
    "write denyoom movablekeys @sortedset +heavy",
    keys=ONE_KEY,
    key_specs="1 range 0 1 0: OW update; 2 keynum 0 1 1: RO access",
    check=parse_combining_store,
    find_keys=numbered_keys(2),
    fills=fills.first_key,
)
def zinterstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the intersection and return its size.

    ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]]
    [AGGREGATE SUM | MIN | MAX | COUNT]
    """
    return _store(db, args, _inter, COMBINING)


@command(
    "ZDIFFSTORE",
    -4,
    Route.WRITE,
    "write denyoom movablekeys @sortedset +heavy",
    keys=ONE_KEY,
    key_specs="1 range 0 1 0: OW update; 2 keynum 0 1 1: RO access",
    check=parse_zdiffstore,
    find_keys=numbered_keys(2),
    fills=fills.first_key,
)
def zdiffstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the difference and return its size: ZDIFFSTORE destination numkeys key [key ...]."""
    return _store(db, args, _diff, NOTHING)
