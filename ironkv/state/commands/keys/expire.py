"""Deadlines of keys: EXPIRE, PERSIST, TTL and their variants."""

from collections.abc import Callable, Collection
from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import (
    INT64_MAX,
    INT64_MIN,
    Expiry,
    integer,
    invalid_expire_time,
)
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.recent import recent

CONDITIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT"))

NO_KEY: Final = -2
NO_DEADLINE: Final = -1


type Parsed = tuple[Expiry, frozenset[bytes]]
"""The expiry and the conditions of an EXPIRE."""


def _parse_expire(command_name: str, unit_ms: int, relative: bool, amount: bytes, *options: bytes) -> Parsed:
    """Parse amount [NX | XX | GT | LT]. Raises CommandError."""
    conditions: set[bytes] = set()
    for word in options:
        condition = word.upper()
        if condition not in CONDITIONS:
            shown = c_text(word)
            raise CommandError(f"ERR Unsupported option {shown}")
        conditions.add(condition)
    if b"NX" in conditions and len(conditions) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in conditions and b"LT" in conditions:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    amount_ms = integer(amount) * unit_ms
    if not INT64_MIN <= amount_ms <= INT64_MAX:
        raise invalid_expire_time(command_name)
    return Expiry(amount_ms, relative, command_name), frozenset(conditions)


_parse_repeated: Final = recent(256)(_parse_expire)
"""Most clients repeat the same few times to live. Only short requests use it, because it keeps them."""


def parse_expire(args: Args) -> Parsed:
    """Parse EXPIRE key seconds [NX | XX | GT | LT]."""
    return (_parse_repeated if len(args) <= 4 else _parse_expire)("expire", 1000, True, *args[2:])


def parse_pexpire(args: Args) -> Parsed:
    """Parse PEXPIRE key milliseconds [NX | XX | GT | LT]."""
    return (_parse_repeated if len(args) <= 4 else _parse_expire)("pexpire", 1, True, *args[2:])


def parse_expireat(args: Args) -> Parsed:
    """Parse EXPIREAT key unix-time-seconds [NX | XX | GT | LT]."""
    return _parse_expire("expireat", 1000, False, *args[2:])


def parse_pexpireat(args: Args) -> Parsed:
    """Parse PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]."""
    return _parse_expire("pexpireat", 1, False, *args[2:])


def _expire(db: Database, key: bytes, parsed: Parsed, now_ms: int) -> int:
    expiry, conditions = parsed
    deadline_ms = expiry.at(now_ms)
    if db.find(key, True) is None or (conditions and not allows(conditions, db.deadline(key), deadline_ms)):
        return 0
    if db.is_draft:
        db.log_as([b"PEXPIREAT", key, b"%d" % deadline_ms])
    db.set_deadline(key, deadline_ms)
    db.notify(b"expire" if deadline_ms > now_ms else b"del", key)
    return 1


def allows(conditions: Collection[bytes], current_ms: int | None, deadline_ms: int) -> bool:
    """Return whether the conditions allow a new deadline. Having no deadline counts as living forever."""
    if current_ms is None:
        return b"XX" not in conditions and b"GT" not in conditions
    return not (
        b"NX" in conditions
        or (b"GT" in conditions and deadline_ms <= current_ms)
        or (b"LT" in conditions and deadline_ms >= current_ms)
    )


@command(
    "EXPIRE",
    -3,
    Route.WRITE,
    "write fast @keyspace +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_expire,
)
def expire(db: Database, args: Args, now_ms: int) -> Reply:
    """Set a key's time to live: EXPIRE key seconds [NX | XX | GT | LT]."""
    return _expire(db, args[1], parse_expire(args), now_ms)


@command(
    "PEXPIRE",
    -3,
    Route.WRITE,
    "write fast @keyspace +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_pexpire,
)
def pexpire(db: Database, args: Args, now_ms: int) -> Reply:
    """Set a key's time to live: PEXPIRE key milliseconds [NX | XX | GT | LT]."""
    return _expire(db, args[1], parse_pexpire(args), now_ms)


@command(
    "EXPIREAT",
    -3,
    Route.WRITE,
    "write fast @keyspace +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_expireat,
    find_expiry=lambda args: parse_expireat(args)[0],
)
def expireat(db: Database, args: Args, now_ms: int) -> Reply:
    """Set a key's deadline: EXPIREAT key unix-time-seconds [NX | XX | GT | LT]."""
    return _expire(db, args[1], parse_expireat(args), now_ms)


@command(
    "PEXPIREAT",
    -3,
    Route.WRITE,
    "write fast @keyspace +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_pexpireat,
    find_expiry=lambda args: parse_pexpireat(args)[0],
)
def pexpireat(db: Database, args: Args, now_ms: int) -> Reply:
    """Set a key's deadline: PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]."""
    return _expire(db, args[1], parse_pexpireat(args), now_ms)


@command(
    "PERSIST",
    2,
    Route.WRITE,
    "write fast @keyspace +never_grows +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW update",
)
def persist(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a key's deadline: PERSIST key."""
    if not db.clear_deadline(args[1]):
        return 0
    db.notify(b"persist", args[1])
    return 1


def _about_deadline(db: Database, key: bytes, convert: Callable[[int], int]) -> int:
    """Return `convert(deadline)`, or NO_KEY or NO_DEADLINE."""
    if db.peek(key) is None:
        return NO_KEY
    deadline_ms = db.deadline(key)
    return NO_DEADLINE if deadline_ms is None else convert(deadline_ms)


def _seconds(milliseconds: int) -> int:
    """Round half up: a key with 500 ms to live has a TTL of 1."""
    return (milliseconds + 500) // 1000


@command("TTL", 2, Route.READ, "readonly fast @keyspace", keys=ONE_KEY)
def ttl(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the seconds that a key has left: TTL key."""
    return _about_deadline(db, args[1], lambda deadline_ms: _seconds(max(0, deadline_ms - now_ms)))


@command("PTTL", 2, Route.READ, "readonly fast @keyspace", keys=ONE_KEY)
def pttl(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the milliseconds that a key has left: PTTL key."""
    return _about_deadline(db, args[1], lambda deadline_ms: max(0, deadline_ms - now_ms))


@command("EXPIRETIME", 2, Route.READ, "readonly fast @keyspace", keys=ONE_KEY)
def expiretime(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a key's deadline as a Unix time in seconds: EXPIRETIME key."""
    return _about_deadline(db, args[1], _seconds)


@command("PEXPIRETIME", 2, Route.READ, "readonly fast @keyspace", keys=ONE_KEY)
def pexpiretime(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a key's deadline as a Unix time in milliseconds: PEXPIRETIME key."""
    return _about_deadline(db, args[1], lambda deadline_ms: deadline_ms)
