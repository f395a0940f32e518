"""INCREX: an increment with optional bounds and a TTL, with which one command can act as a rate limiter.

The numbers are 64-bit integers, or with BYFLOAT the 80-bit floats of `long_double`. One handler serves both,
and an `Arithmetic` object supplies the operations for each kind of number.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import Digits, Reply
from ironkv.state.commands.arguments import (
    EXPIRY_UNITS,
    INT64_MAX,
    INT64_MIN,
    Expiry,
    integer,
    next_word,
    positive_expiry,
)
from ironkv.state.commands.deletion import expire_at_once
from ironkv.state.commands.strings import long_double
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database

_WITH_VALUE: Final = frozenset({b"BYINT", b"BYFLOAT", b"LBOUND", b"UBOUND", *EXPIRY_UNITS})
_WORDS: Final = frozenset({b"SATURATE", b"ENX", b"PERSIST"})
_EXCLUSIVE: Final = ({b"BYINT", b"BYFLOAT"}, {b"PERSIST", *EXPIRY_UNITS}, {b"PERSIST", b"ENX"})
"""Sets of mutually exclusive options."""


# -- integers


def _parse_integer(text: bytes, name: str) -> int:
    return integer(text, f"ERR {name} is not an integer or out of range")


def _difference(total: int, before: int) -> int:
    if not INT64_MIN <= total - before <= INT64_MAX:
        raise CommandError("ERR applied increment would overflow")
    return total - before


# -- floating-point numbers


def _parse_float(text: bytes, name: str) -> tuple[int, int]:
    """Parse a number. Only a bound can be infinite: it becomes a number beyond all others."""
    value = long_double.parse(text, f"ERR {name} is not a valid float")
    if value is not long_double.INFINITE:
        return value
    if name == "Increment":
        raise CommandError("ERR BYFLOAT increment cannot be Infinity")
    if name == "value":
        raise CommandError("ERR value cannot be Infinity")
    return long_double.negative(long_double.BEYOND) if text[:1] == b"-" else long_double.BEYOND


def _sum(one: tuple[int, int], other: tuple[int, int]) -> tuple[int, int]:
    try:
        return long_double.add(one, other)
    except CommandError:  # the sum is infinite, and has the sign of both
        return long_double.BEYOND if other[0] > 0 else long_double.negative(long_double.BEYOND)


def _float_difference(total: tuple[int, int], before: tuple[int, int]) -> tuple[int, int]:
    applied = _sum(total, long_double.negative(before))
    if long_double.BEYOND in (total, long_double.negative(total), applied, long_double.negative(applied)):
        raise CommandError("ERR applied increment would be Infinity")
    return applied


class Arithmetic(NamedTuple):
    """The operations on one kind of number."""

    parse: Callable[[bytes, str], Any]
    """(text, name for the error) -> number. Raises CommandError."""
    add: Callable[[Any, Any], Any]
    is_less: Callable[[Any, Any], bool]
    difference: Callable[[Any, Any], Any]
    """Raises CommandError if the difference is out of range."""
    text: Callable[[Any], bytes]
    reply: Callable[[Any], Reply]
    zero: Any
    minimum: Any
    maximum: Any
    event: bytes


INTEGERS: Final = Arithmetic(
    parse=_parse_integer,
    add=int.__add__,
    is_less=int.__lt__,
    difference=_difference,
    text=lambda value: b"%d" % value,
    reply=lambda value: value,
    zero=0,
    minimum=INT64_MIN,
    maximum=INT64_MAX,
    event=b"incrby",
)
FLOATS: Final = Arithmetic(
    parse=_parse_float,
    add=_sum,
    is_less=long_double.is_less,
    difference=_float_difference,
    text=long_double.human,
    reply=lambda value: Digits(long_double.human(value)),
    zero=long_double.ZERO,
    minimum=long_double.negative(long_double.LARGEST),
    maximum=long_double.LARGEST,
    event=b"incrbyfloat",
)


class Increment(NamedTuple):
    """The arguments of INCREX."""

    numbers: Arithmetic
    amount: Any
    minimum: Any
    maximum: Any
    saturate: bool
    expiry: Expiry | None
    only_new: bool
    """ENX: whether an existing deadline stays."""
    persist: bool
    words: Args
    """The options other than the expiry time, for the logged form."""


def parse_increx(args: Args) -> Increment:
    """Parse the arguments of INCREX: `increx` shows them. No option may occur twice."""
    found: dict[bytes, bytes] = {}
    numbers = INTEGERS
    amount = 1
    words = iter(args[2:])
    for word in words:
        option = word.upper()
        if option in found or option not in _WITH_VALUE | _WORDS:
            raise CommandSyntaxError
        if any(option in group and found.keys() & group for group in _EXCLUSIVE):
            raise CommandSyntaxError
        found[option] = next_word(words) if option in _WITH_VALUE else b""
        if option in (b"BYINT", b"BYFLOAT"):  # Redis reports a bad increment before later mistakes
            numbers = FLOATS if option == b"BYFLOAT" else INTEGERS
            amount = numbers.parse(found[option], "Increment")
    minimum, maximum = (
        numbers.parse(found[option], option.decode()) if option in found else default
        for option, default in ((b"LBOUND", numbers.minimum), (b"UBOUND", numbers.maximum))
    )
    if numbers.is_less(maximum, minimum):
        raise CommandError("ERR LBOUND can't be greater than UBOUND")
    units = found.keys() & EXPIRY_UNITS.keys()
    if b"ENX" in found and not units:
        raise CommandError("ERR ENX flag requires an expiration")
    expiry = next((positive_expiry(unit, found[unit], "increx") for unit in units), None)
    others = [word for pair in found.items() if pair[0] not in units for word in pair if word]
    saturate = b"SATURATE" in found
    only_new = b"ENX" in found
    persist = b"PERSIST" in found
    return Increment(numbers, amount, minimum, maximum, saturate, expiry, only_new, persist, others)


@command(
    "INCREX",
    -2,
    Route.WRITE,
    "write denyoom fast @string +counts_changes +plain +accumulates",
    keys=ONE_KEY,
    check=parse_increx,
    find_expiry=lambda args: parse_increx(args).expiry,
)
def increx(db: Database, args: Args, now_ms: int) -> Reply:
    """Increment a number within optional bounds, and return [the new value, the amount really added].

    INCREX key [BYFLOAT increment | BYINT increment] [LBOUND lowerbound] [UBOUND upperbound] [SATURATE] [EX s
    | PX ms | EXAT s | PXAT ms | PERSIST] [ENX]

    If the result would be out of bounds, nothing changes, unless SATURATE is given, which sets the value to
    the bound. With ENX, the expiry time is set only if the key has none.
    """
    numbers, amount, minimum, maximum, saturate, expiry, only_new, persist, words = parse_increx(args)
    deadline_ms = expiry.at(now_ms) if expiry else None
    key = args[1]
    if deadline_ms is not None:
        db.log_as([b"INCREX", key, *words, b"PXAT", b"%d" % deadline_ms])
    value = db.string(key)
    before = numbers.zero if value is None else numbers.parse(value, "value")
    total = numbers.add(before, amount)
    if numbers.is_less(total, minimum) or numbers.is_less(maximum, total):
        if not saturate:
            return [numbers.reply(before), numbers.reply(numbers.zero)]
        total = minimum if numbers.is_less(total, minimum) else maximum
    reply = [numbers.reply(total), numbers.reply(numbers.difference(total, before))]
    if only_new and db.deadline(key) is not None:
        deadline_ms = None
    if deadline_ms is not None and deadline_ms <= now_ms:
        expire_at_once(db, key)
        return reply
    db.update(key, numbers.text(total))
    db.notify(numbers.event, key)
    if deadline_ms is not None:
        db.set_deadline(key, deadline_ms)
        db.publish_event(b"expire", key)
    elif persist and db.clear_deadline(key):
        db.publish_event(b"persist", key)
    return reply
