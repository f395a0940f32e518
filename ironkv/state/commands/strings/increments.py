"""Strings that contain numbers: INCR, DECR and their variants. `long_double` has INCRBYFLOAT's arithmetic."""

from ironkv.errors import CommandError, WrongType
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import INT64_MAX, INT64_MIN, integer
from ironkv.state.commands.strings import long_double
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database


def parse_amount(args: Args) -> int:
    """Parse INCRBY key increment -> increment."""
    return integer(args[2])


def parse_decrement(args: Args) -> int:
    """Parse DECRBY key decrement -> decrement."""
    amount = integer(args[2])
    if amount == INT64_MIN:  # has no positive counterpart
        raise CommandError("ERR decrement would overflow")
    return amount


def parse_float_amount(args: Args) -> long_double.LongDouble:
    """Parse INCRBYFLOAT key increment -> increment."""
    return long_double.parse(args[2])


@command("INCR", 2, Route.WRITE, "write denyoom fast @string +plain +accumulates", keys=ONE_KEY)
def incr(db: Database, args: Args, now_ms: int) -> Reply:
    """Add 1: INCR key."""
    return _add(db, args[1], 1)


@command("DECR", 2, Route.WRITE, "write denyoom fast @string +plain +accumulates", keys=ONE_KEY)
def decr(db: Database, args: Args, now_ms: int) -> Reply:
    """Subtract 1: DECR key."""
    return _add(db, args[1], -1)


@command(
    "INCRBY",
    3,
    Route.WRITE,
    "write denyoom fast @string +plain +accumulates",
    keys=ONE_KEY,
    check=parse_amount,
)
def incrby(db: Database, args: Args, now_ms: int) -> Reply:
    """Add an integer: INCRBY key increment."""
    return _add(db, args[1], parse_amount(args))


@command(
    "DECRBY",
    3,
    Route.WRITE,
    "write denyoom fast @string +plain +accumulates",
    keys=ONE_KEY,
    check=parse_decrement,
)
def decrby(db: Database, args: Args, now_ms: int) -> Reply:
    """Subtract an integer: DECRBY key decrement."""
    return _add(db, args[1], -parse_decrement(args))


def _add(db: Database, key: bytes, amount: int) -> int:
    value = db.find(key)
    if value is None:
        total = amount
    elif type(value) is bytes:
        total = integer(value) + amount
    else:
        raise WrongType
    if not INT64_MIN <= total <= INT64_MAX:
        raise CommandError("ERR increment or decrement would overflow")
    db.update(key, b"%d" % total)
    if db.keyspace.observers.want_keys:
        db.notify(b"incrby", key)
    else:
        db.keyspace.counters.changes += 1
    return total


@command(
    "INCRBYFLOAT",
    3,
    Route.WRITE,
    "write denyoom fast @string +plain +accumulates",
    keys=ONE_KEY,
    check=parse_float_amount,
)
def incrbyfloat(db: Database, args: Args, now_ms: int) -> Reply:
    """Add a floating-point number: INCRBYFLOAT key increment."""
    key = args[1]
    amount = parse_float_amount(args)
    value = db.string(key)
    number = long_double.ZERO if value is None else long_double.parse(value)
    total = long_double.human(long_double.add(number, amount))
    db.update(key, total)
    db.notify(b"incrbyfloat", key)
    return total
