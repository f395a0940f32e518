"""Set operations: intersections, unions and differences."""

from collections.abc import Callable, Iterable, Sequence
from itertools import filterfalse, islice
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError, WrongType
from ironkv.resp.replies import Members, Reply
from ironkv.state.commands.arguments import INT64_MAX, integer_between
from ironkv.state.commands.deletion import delete
from ironkv.state.commands.table import ALL_KEYS, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.packing import readable
from ironkv.state.types.sets import INTSET, LISTPACK, Set
from ironkv.state.types.values import Value, type_name, unshared

COUNTED_AT_ONCE: Final = 1024
"""Members that `count_kept` looks up together. Each such chunk unpacks the packed operands again."""

Sets = list[Value | None]
"""One entry per key; None if the key does not exist. A set may be packed (`Database.find_operand`)."""


def _find_sets(db: Database, keys: Iterable[bytes]) -> Sets:
    values = []
    for key in keys:
        value = db.find_operand(key)
        if value is not None and type_name(value) != b"set":
            raise WrongType
        values.append(value)
    return values


def count_kept(
    members: Iterable[bytes], others: list[Value], limit: int, keep: Callable[..., Iterable[bytes]] = filter
) -> int:
    """Count the members that all `others` have, or with `filterfalse` that none has. `limit` may be 0."""
    count = 0
    left = iter(members)
    while kept := [*islice(left, COUNTED_AT_ONCE)]:  # in chunks, because the limit may stop the loop early
        for other in others:
            kept = [*keep(readable(other).__contains__, kept)]
        count += len(kept)
        if 0 < limit <= count:
            return limit
    return count


def _common(sets: Sets) -> list[bytes]:
    """Return the members that all sets have, in the order of the smallest set."""
    if None in sets:
        return []
    smallest, *others = sorted((set_ for set_ in sets if set_ is not None), key=len)
    common: list[bytes] = readable(smallest).members()
    for other in others:
        if other is not smallest:
            common = list(filter(readable(other).__contains__, common))
    return common


def _all(sets: Sets) -> list[bytes]:
    """Return the members of all sets, each once."""
    return list(_united(sets))


def _united(sets: Sets) -> dict[bytes, None]:
    """Return the members of all sets as keys. `dict.fromkeys` could block the heartbeats for seconds."""
    every: dict[bytes, None] = {}
    for set_ in sets:
        if set_ is not None:
            for member in readable(set_).members():
                every[member] = None
    return every


def _left(sets: Sets) -> list[bytes]:
    """Return the members of the first set that no other set has."""
    first, *rest = sets
    if first is None or any(other is first for other in rest):
        return []
    others = [other for other in rest if other is not None]
    if _looks_everything_up(first, others):
        left: list[bytes] = readable(first).members()
        for other in map(readable, sorted(others, key=len, reverse=True)):
            left = [member for member in left if member not in other]
        return left
    remaining = _united([first])
    for other in others:
        for member in readable(other):
            remaining.pop(member, None)
    return list(remaining)


def _difference(sets: Sets) -> Set:
    """Return the members that only the first set has as a new `Set`, with the same encoding as in Redis."""
    first, *rest = sets
    others = [other for other in rest if other is not None]
    if first is None or first in others or _looks_everything_up(first, others):
        return _filled(_left(sets))
    result = _filled(readable(first).members())
    for other in others:
        for member in readable(other):
            result.remove(member)
    return result


def _looks_everything_up(first: Value, others: list[Value]) -> bool:
    """Return whether looking up each member costs less than removing the other sets' members from a copy."""
    return len(first) * (1 + len(others)) // 2 <= len(first) + sum(map(len, others))


def _shown(sets: Sets, members: list[bytes]) -> Members:
    """Return the members, sorted as numbers if Redis would use an intset for them."""
    if all(set_ is None or set_.encoding() == INTSET for set_ in sets):
        members.sort(key=int)
    return Members(members)


def _store(db: Database, key: bytes, result: Set, event: bytes) -> int:
    if result:
        db.set(key, result)
        db.notify(event, key)
    else:
        delete(db, key)
    return len(result)


def _filled(members: Iterable[bytes], encoding: bytes = INTSET) -> Set:
    result = Set(encoding)
    for member in unshared([*members]):
        result.add(member)
    return result


# -- returning the result


@command("SINTER", -2, Route.READ, "readonly @set", keys=ALL_KEYS)
def sinter(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the intersection: SINTER key [key ...]."""
    return Members(_common(_find_sets(db, args[1:])))


@command("SUNION", -2, Route.READ, "readonly @set", keys=ALL_KEYS)
def sunion(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the union: SUNION key [key ...]."""
    sets = _find_sets(db, args[1:])
    return _shown(sets, _all(sets))


@command("SDIFF", -2, Route.READ, "readonly @set", keys=ALL_KEYS)
def sdiff(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the difference between the first set and the others: SDIFF key [key ...]."""
    sets = _find_sets(db, args[1:])
    return _shown(sets, _left(sets))


def parse_sintercard(args: Args) -> tuple[list[bytes], int]:
    """Parse SINTERCARD numkeys key [key ...] [LIMIT limit] -> (keys, limit)."""
    count = integer_between(args[1], 1, INT64_MAX, "ERR numkeys should be greater than 0")
    if count > len(args) - 2:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit = 0
    words = iter(args[2 + count :])
    for word in words:
        amount = next(words, None)
        if word.upper() != b"LIMIT" or amount is None:
            raise CommandSyntaxError
        limit = integer_between(amount, 0, INT64_MAX, "ERR LIMIT can't be negative")
    return args[2 : 2 + count], limit


def _keys_of_sintercard(args: Args) -> Sequence[bytes]:
    return parse_sintercard(args)[0]


@command(
    "SINTERCARD",
    -3,
    Route.READ,
    "readonly movablekeys @set",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=_keys_of_sintercard,
)
def sintercard(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the size of the intersection: SINTERCARD numkeys key [key ...] [LIMIT limit]."""
    keys, limit = parse_sintercard(args)
    sets = [set_ for set_ in _find_sets(db, keys) if set_ is not None]
    if len(sets) < len(keys):
        return 0
    smallest, *others = sorted(sets, key=len)
    if not others:
        return min(len(smallest), limit or len(smallest))
    return count_kept(readable(smallest), others, limit)


@command(
    "SDIFFCARD",
    -3,
    Route.READ,
    "readonly movablekeys @set",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=_keys_of_sintercard,
)
def sdiffcard(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the size of the difference: SDIFFCARD numkeys key [key ...] [LIMIT limit]."""
    keys, limit = parse_sintercard(args)
    sets = _find_sets(db, keys)
    if not limit:
        return len(_left(sets))
    others = [other for other in sets[1:] if other is not None]
    return count_kept(readable(sets[0]) or (), others, limit, filterfalse)


def _parse_sunioncard(args: Args) -> tuple[list[bytes], int]:
    """Parse SUNIONCARD numkeys key [key ...] [APPROX] [LIMIT limit] -> (keys, limit)."""
    count = integer_between(args[1], 1, INT64_MAX, "ERR numkeys should be greater than 0")
    options = args[2 + count :]
    approximate = [index for index, word in enumerate(options) if word.upper() == b"APPROX"]
    if approximate:
        del options[approximate[0]]
    return parse_sintercard(args[: 2 + count] + options)


def _keys_of_sunioncard(args: Args) -> Sequence[bytes]:
    return _parse_sunioncard(args)[0]


@command(
    "SUNIONCARD",
    -3,
    Route.READ,
    "readonly movablekeys @set",
    key_specs="1 keynum 0 1 1: RO access",
    find_keys=_keys_of_sunioncard,
)
def sunioncard(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the size of the union: SUNIONCARD numkeys key [key ...] [APPROX] [LIMIT limit].

    APPROX is accepted but ignored, so the result is always exact.
    """
    keys, limit = _parse_sunioncard(args)
    sets = _find_sets(db, keys)
    if limit and any(len(set_ or ()) >= limit for set_ in sets):
        return limit
    size = len(_united(sets))
    return min(size, limit or size)


# -- storing the result


@command(
    "SINTERSTORE",
    -3,
    Route.WRITE,
    "write denyoom @set +heavy",
    keys=ALL_KEYS,
    key_specs="1 range 0 1 0: OW update; 2 range -1 1 0: RO access",
)
def sinterstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the intersection and return its size: SINTERSTORE destination key [key ...]."""
    result = _filled(_common(_find_sets(db, args[2:])), LISTPACK)
    result.become_intset()
    return _store(db, args[1], result, b"sinterstore")


@command(
    "SUNIONSTORE",
    -3,
    Route.WRITE,
    "write denyoom @set +heavy",
    keys=ALL_KEYS,
    key_specs="1 range 0 1 0: OW update; 2 range -1 1 0: RO access",
)
def sunionstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the union and return its size: SUNIONSTORE destination key [key ...]."""
    return _store(db, args[1], _filled(_all(_find_sets(db, args[2:]))), b"sunionstore")


@command(
    "SDIFFSTORE",
    -3,
    Route.WRITE,
    "write denyoom @set +heavy",
    keys=ALL_KEYS,
    key_specs="1 range 0 1 0: OW update; 2 range -1 1 0: RO access",
)
def sdiffstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the difference and return its size: SDIFFSTORE destination key [key ...]."""
    return _store(db, args[1], _difference(_find_sets(db, args[2:])), b"sdiffstore")
