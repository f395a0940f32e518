"""Recognizes writes that change nothing because their keys are missing, such as RPOP of an empty queue.

`server.noops` answers such a request like a read, without a log entry. The command's own handler cannot
supply the reply, because write handlers must run only while a log entry is applied. So this module duplicates
those replies, and a test compares the two for every command.

A key that has expired but is still in memory does not count as missing. A DEL of such a key removes it from
memory and sends the keyspace notification `expired`. These are changes, so the DEL must be logged.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ironkv.resp.replies import NULL_ARRAY, Members, Reply
from ironkv.state.commands.keys.expire import (
    Parsed,
    parse_expire,
    parse_expireat,
    parse_pexpire,
    parse_pexpireat,
)
from ironkv.state.commands.table import TABLE, Args, Command, noop_when
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of

ReplyRule = Callable[[Args, int], Reply]
"""(request, current time in ms) -> the reply if the keys of the request are missing."""


def _always(reply: Reply) -> ReplyRule:
    return lambda args, now_ms: reply


def _list_pop_reply(args: Args, now_ms: int) -> Reply:
    return None if len(args) == 2 else NULL_ARRAY


def _set_pop_reply(args: Args, now_ms: int) -> Reply:
    return None if len(args) == 2 else Members()


def _expire_reply(parse: Callable[[Args], Parsed], args: Args, now_ms: int) -> Reply:
    """Return 0. Raises CommandError if the deadline overflows, which is an error even without the key."""
    expiry, _ = parse(args)
    expiry.at(now_ms)
    return 0


_RULES: Final[dict[str, ReplyRule]] = {
    "LPOP": _list_pop_reply,
    "RPOP": _list_pop_reply,
    "SPOP": _set_pop_reply,
    "ZPOPMIN": lambda args, now_ms: [],
    "ZPOPMAX": lambda args, now_ms: [],
    "LMPOP": _always(NULL_ARRAY),
    "ZMPOP": _always(NULL_ARRAY),
    "RPOPLPUSH": _always(None),
    "LMOVE": _always(None),
    "GETDEL": _always(None),
    "DEL": _always(0),
    "UNLINK": _always(0),
    "PERSIST": _always(0),
    "HDEL": _always(0),
    "SREM": _always(0),
    "ZREM": _always(0),
    "ZREMRANGEBYSCORE": _always(0),
    "EXPIRE": partial(_expire_reply, parse_expire),
    "PEXPIRE": partial(_expire_reply, parse_pexpire),
    "EXPIREAT": partial(_expire_reply, parse_expireat),
    "PEXPIREAT": partial(_expire_reply, parse_pexpireat),
}
NAMES: Final = frozenset(_RULES)
"""Names of all commands that this module checks."""
ENDS_RETURNS: Final = OwnTrait("ends_returns")
"""The command keeps a popped element from returning, even if the pop has left the key missing."""


def are_missing(db: Database, keys: Sequence[bytes]) -> bool:
    """Return whether the database holds none of these keys, not even as an expired one."""
    for key in keys:  # noqa: SIM110  (most writes of an existing key pass here, and `any` is slower)
        if key in db.values[slot_of(key)]:
            return False
    return True


def _check(command: Command, reply_to: ReplyRule, db: Database, requests: Sequence[Args]) -> list[Reply]:
    """Return the replies to the leading requests whose keys are missing. This is a `NoopCheck`."""
    is_move = command.fills is not None  # without its source, a move does not look at its destination
    ends_returns = ENDS_RETURNS in command.own_traits
    replies = []
    for args in requests:
        keys = args[1:2] if command.has_one_key or is_move else command.key_args(args)
        if not are_missing(db, keys) or (ends_returns and any(map(db.has_pops, keys))):
            break
        replies.append(reply_to(args, db.keyspace.now_ms))
    return replies


for _name, _rule in _RULES.items():
    noop_when(_name, minimum=2)(partial(_check, TABLE[_name.encode()], _rule))
