"""No-op checks for writes that change nothing if their keys are missing, such as RPOP of an empty queue.

`server.writes` answers such a request without a log entry. The replies here repeat those of the handlers,
because a write handler must never run outside of an entry. A test compares the two for every command.

A key that has expired but is still in memory does not count as missing: a DEL of that key removes it from the
memory and fires the event `expired`, and only an entry may do that.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ironkv.resp.replies import NULL_ARRAY, Members, Reply
from ironkv.state.commands.keys.expire import parse_expire, parse_expireat, parse_pexpire, parse_pexpireat
from ironkv.state.commands.table import TABLE, Args, Command, noop_when
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of

_EXPIRY_PARSERS: Final = {
    b"EXPIRE": parse_expire,
    b"PEXPIRE": parse_pexpire,
    b"EXPIREAT": parse_expireat,
    b"PEXPIREAT": parse_pexpireat,
}
_MOVES: Final = frozenset({"RPOPLPUSH", "LMOVE"})
"""Commands that do not look at their second key, the destination, if the source is missing."""


def _expire_reply(args: Args, now_ms: int) -> Reply:
    """Return 0. Raises CommandError if the deadline overflows, which is an error even without the key."""
    expiry, _ = _EXPIRY_PARSERS[args[0].upper()](args)
    expiry.at(now_ms)
    return 0


ReplyRule = Callable[[Args, int], Reply]
"""(request, current time in ms) -> the reply if the keys of the request are missing."""

_RULES: Final[dict[str, ReplyRule]] = {
    "LPOP RPOP": lambda args, now_ms: None if len(args) == 2 else NULL_ARRAY,
    "SPOP": lambda args, now_ms: None if len(args) == 2 else Members(),
    "ZPOPMIN ZPOPMAX": lambda args, now_ms: [],
    "LMPOP ZMPOP": lambda args, now_ms: NULL_ARRAY,
    "RPOPLPUSH LMOVE GETDEL": lambda args, now_ms: None,
    "DEL UNLINK PERSIST HDEL SREM ZREM ZREMRANGEBYSCORE": lambda args, now_ms: 0,
    "EXPIRE PEXPIRE EXPIREAT PEXPIREAT": _expire_reply,
}
NAMES: Final = frozenset(name for names in _RULES for name in names.split())
"""Names of all commands that this module checks."""


def are_missing(db: Database, keys: Sequence[bytes]) -> bool:
    """Return whether the database holds none of these keys, not even as an expired one."""
    for key in keys:  # noqa: SIM110  (most writes of an existing key pass here, and `any` is slower)
        if key in db.values[slot_of(key)]:
            return False
    return True


def _check(command: Command, reply_to: ReplyRule, db: Database, requests: Sequence[Args]) -> list[Reply]:
    """Return the replies to the leading requests whose keys are missing. This is a `NoopCheck`."""
    is_move = command.name in _MOVES
    replies = []
    for args in requests:
        if not are_missing(db, args[1:2] if command.has_one_key or is_move else command.key_args(args)):
            break
        replies.append(reply_to(args, db.keyspace.now_ms))
    return replies


for _names, _rule in _RULES.items():
    for _name in _names.split():
        noop_when(_name, minimum=2)(partial(_check, TABLE[_name.encode()], _rule))
