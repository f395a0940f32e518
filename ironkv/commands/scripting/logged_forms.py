"""Logged forms: whether a write of a script is logged, and as which command."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ironkv.commands.arguments import EXPIRY_UNITS, integer
from ironkv.commands.strings.conditions import COMPARING
from ironkv.commands.table import Args
from ironkv.resp.replies import Members, Reply

COUNT_CHANGES: Final = frozenset((
    "SET", "SETNX", "MSETNX", "GETDEL", "GETEX", "DEL", "UNLINK", "RENAMENX", "EXPIRE", "PEXPIRE",
    "EXPIREAT", "PEXPIREAT", "PERSIST", "LPUSHX", "RPUSHX", "LPOP", "RPOP", "LMPOP", "LMOVE",
    "RPOPLPUSH", "LREM", "LTRIM", "SADD", "SREM", "SPOP", "SMOVE", "HSETNX", "HDEL", "HSETEX", "HGETEX",
    "HGETDEL", "HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT", "HPERSIST", "ZADD", "ZREM",
    "ZPOPMIN", "ZPOPMAX", "ZMPOP", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE", "ZREMRANGEBYLEX", "XADD",
    "XDEL", "XTRIM", "DELEX", "DELIFEQ", "INCREX", "MSETEX",
))  # fmt: skip
"""Commands that often change nothing, and whose changes `Keyspace.changes` counts completely.

If a script calls no other writes, and none of these changes anything, it is a read. Any other write is logged
whenever it succeeds.
"""


LEAVE_NO_TRACE: Final = {
    "SET": 6, "SETNX": 3, "DEL": 100, "UNLINK": 100, "EXPIRE": 3, "PEXPIRE": 3,
    "LPOP": 2, "RPOP": 2, "LREM": 4, "LMOVE": 5, "RPOPLPUSH": 3, "SADD": 3, "SREM": 100,
    "HDEL": 100, "ZADD": 4, "ZREM": 100, "ZPOPMIN": 2, "ZPOPMAX": 2, "XTRIM": 5,
}  # fmt: skip
"""Commands of `COUNT_CHANGES` -> number of words up to which they leave everything as it is if they change
nothing. Others may still convert an encoding, for example SADD with two members."""


# -- logged forms of commands whose result depends on the time or on random numbers


def _expire(args: Args, reply: Reply, now_ms: int) -> Args:
    unit_ms = 1000 if args[0] == b"EXPIRE" else 1
    return [b"PEXPIREAT", args[1], b"%d" % (now_ms + unit_ms * integer(args[2])), *args[3:]]


def _expire_fields(args: Args, reply: Reply, now_ms: int) -> Args:
    unit_ms = 1000 if args[0] == b"HEXPIRE" else 1
    return [b"HPEXPIREAT", args[1], b"%d" % (now_ms + unit_ms * integer(args[2])), *args[3:]]


def _setex(args: Args, reply: Reply, now_ms: int) -> Args:
    unit_ms = 1000 if args[0] == b"SETEX" else 1
    return [b"SET", args[1], args[3], b"PXAT", b"%d" % (now_ms + unit_ms * integer(args[2]))]


def _with_options(first: int) -> Callable[[Args, Reply, int], Args]:
    def rewritten(args: Args, reply: Reply, now_ms: int) -> Args:
        found = list(args)
        place = first
        while place < len(args) - 1:
            option = args[place].upper()
            unit_ms, relative = EXPIRY_UNITS.get(option, (0, False))
            if relative:
                found[place : place + 2] = b"PXAT", b"%d" % (now_ms + unit_ms * integer(args[place + 1]))
            place += 2 if unit_ms or option in COMPARING else 1
        return found

    return rewritten


def _with_field_options(args: Args, reply: Reply, now_ms: int) -> Args:
    """Rewrite the options before FIELDS. Behind it, any word may be a field."""
    end = next(place for place, word in enumerate(args) if place > 1 and word.upper() == b"FIELDS")
    return [*_with_options(2)(args[:end], reply, now_ms), *args[end:]]


def _msetex(args: Args, reply: Reply, now_ms: int) -> Args:
    return _with_options(2 + 2 * integer(args[1]))(args, reply, now_ms)


def _restore(args: Args, reply: Reply, now_ms: int) -> Args:
    left_ms = integer(args[2])
    if not left_ms or b"ABSTTL" in [word.upper() for word in args[4:]]:
        return args
    return [*args[:2], b"%d" % (now_ms + left_ms), *args[3:], b"ABSTTL"]


def _spop(args: Args, reply: Reply, now_ms: int) -> Args:
    members: Any = reply if type(reply) is Members else [reply]
    return [args[0], args[1], b"%d" % len(members), *members]


REWRITTEN: Final[dict[str, Callable[[Args, Reply, int], Args]]] = {
    "EXPIRE": _expire,
    "PEXPIRE": _expire,
    "SETEX": _setex,
    "PSETEX": _setex,
    "SET": _with_options(3),
    "GETEX": _with_options(2),
    "HEXPIRE": _expire_fields,
    "HPEXPIRE": _expire_fields,
    "HSETEX": _with_field_options,
    "HGETEX": _with_field_options,
    "INCREX": _with_options(2),
    "MSETEX": _msetex,
    "RESTORE": _restore,
    "SPOP": _spop,
}
"""Command -> function that returns its logged form for (request, reply, time of the run in ms)."""
