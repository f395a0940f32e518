"""Comparison of the replies of IronKV and Redis, with the intended differences.

Replies are compared byte for byte, unless `MEANINGS` has a function for the command.
"""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.table import Route, every, find
from ironkv.state.rdb.payload import load
from ironkv.state.types.values import type_name
from tests.state.commands import geo_answers, sorting_answers, stream_answers, zset_answers
from tests.state.commands.strategies.common import KEYS, Args, Later
from tests.state.commands.wire import ErrorReply, meaning

Ask = Callable[[list[bytes]], bytes]
Meaning = Callable[[Ask, list[bytes]], Any]


# -- intended differences


OF_MODULES = frozenset(row.name for row in every() if "." in row.name)
"""Commands that Redis has in modules, which the Redis of the tests lacks."""
NOT_IN_REDIS = frozenset({"DELIFEQ", "LMOVEM", "SDIFFCARD", "SUNIONCARD", *OF_MODULES})
"""Data commands of Valkey, of Redis 8.10 and of modules."""
CHANGE_FEEDS = frozenset(
    {"CHANGEFEED", *(f"CHANGEFEED|{name}" for name in ("CREATE", "DROP", "LIST", "HELP"))}
)
"""Commands on streams that only IronKV has."""


class Difference(NamedTuple):
    """Intended difference between the replies of IronKV and Redis 8.8."""

    why: str
    applies: Callable[[list[bytes], Any, Any], bool]
    """Predicate on the arguments, IronKV's reply and Redis's reply, for replies that differ."""


def _cursor_place(args: list[bytes]) -> int:
    return 1 if args[0].upper() == b"SCAN" else 2


def _named(*names: bytes) -> Callable[[list[bytes]], bool]:
    return lambda args: args[0].upper() in names


def is_refused_before_the_log(args: list[bytes]) -> bool:
    """Return whether a write has malformed arguments."""
    try:
        row = find(args)
    except CommandError:
        return False
    try:
        if row.route is Route.WRITE and row.check is not None:
            row.check(args)
    except CommandError:
        return True
    return False


ABOUT_THE_KEY = (
    "WRONGTYPE", "NOGROUP", "BUSYKEY", "ERR no such key", "ERR The XGROUP subcommand requires",
    "ERR Key should be of string type",
)  # fmt: skip
"""Errors that depend on the state."""


def _stops_at_the_key(args: list[bytes], reply: Any) -> bool:
    """Return whether Redis has found a key of another type, or nothing to work on."""
    if isinstance(reply, ErrorReply):
        return reply.startswith(ABOUT_THE_KEY)
    if _named(b"XDELEX", b"XACKDEL")(args):
        return set(reply) == {-1}
    return _named(b"XACK", b"XDEL", b"DELEX", b"GETEX")(args) and reply in (0, None)


DIFFERENCES = [
    Difference(
        "Arguments are checked before a write is logged, so a malformed one is reported even where Redis "
        "looks at the key first.",
        lambda args, ours, theirs: (
            isinstance(ours, ErrorReply)
            and is_refused_before_the_log(args)
            and _stops_at_the_key(args, theirs)
        ),
    ),
    Difference(
        "SCAN takes any 64-bit cursor and so does Redis; but which keys a cursor that was never given out "
        "leads to is nobody's promise.",
        lambda args, ours, theirs: (
            _named(b"SCAN", b"HSCAN", b"SSCAN")(args)
            and args[_cursor_place(args)] != b"0"
            and isinstance(ours, set)
            and isinstance(theirs, set)
        ),
    ),
    *(Difference(*each) for each in zset_answers.DIFFERENCES),
    *(Difference(*each) for each in stream_answers.DIFFERENCES),
    *(Difference(*each) for each in geo_answers.DIFFERENCES),
]
"""Intended differences, except for two of OBJECT.

OBJECT ENCODING and REFCOUNT describe a string as if SET had just written it. After APPEND or SETRANGE, Redis
reports `raw`. OBJECT IDLETIME is 0 without an LRU policy.
"""


# -- how to compare replies that vary from call to call


class Near(NamedTuple):
    """Time with a tolerance, because it comes from two clocks, or from one clock at two moments."""

    number: int
    tolerance: int

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Near) and abs(self.number - other.number) <= self.tolerance

    def __ne__(self, other: object) -> bool:  # tuple defines its own
        return not self == other

    __hash__ = None  # type: ignore[assignment]


def _unordered(ask: Ask, args: list[bytes]) -> Any:
    reply = meaning(ask(args))
    return sorted(reply) if isinstance(reply, list) else reply


def _time(ask: Ask, args: list[bytes]) -> Any:
    reply = meaning(ask(args))
    tolerance = 3_000 if args[0].upper().startswith(b"P") else 3
    return Near(reply, tolerance) if isinstance(reply, int) and reply > 0 else reply


def _random_key(ask: Ask, args: list[bytes]) -> Any:
    reply = meaning(ask(args))
    return reply in meaning(ask([b"KEYS", b"*"])) if isinstance(reply, bytes) else reply


def _scan(ask: Ask, args: list[bytes]) -> Any:
    """Return everything that a complete iteration finds: keys, members, or fields with their values."""
    found: set[Any] = set()
    place = _cursor_place(args)
    while True:
        reply = meaning(ask(args))
        if isinstance(reply, ErrorReply):
            return reply
        following, names = reply
        found.update(_in_pairs(names) if args[0].upper() == b"HSCAN" else names)
        if following == b"0":
            return found
        args = [*args[:place], following, *args[place + 1 :]]


def _size(ask: Ask, args: list[bytes]) -> Any:
    """Touch all keys first, because Redis deletes expired keys at random times, or when they are touched."""
    ask([b"EXISTS", *KEYS])
    return ask(args)


def _object(ask: Ask, args: list[bytes]) -> Any:
    """Return the encoding of a hash or set. For other types, return only the name of the property.

    `test_strings` checks the encodings of strings.
    """
    reply = meaning(ask(args))
    if reply in (b"intset", b"hashtable", b"listpack"):
        kind = meaning(ask([b"TYPE", args[2]]))
        if kind in (b"hash", b"set"):
            return kind.decode(), reply
    what = args[1].upper() if len(args) == 3 else b""
    found = what in (b"ENCODING", b"REFCOUNT", b"IDLETIME") and isinstance(reply, bytes | int)
    return what if found else reply


def _in_pairs(items: list[bytes]) -> list[tuple[bytes, bytes]]:
    return list(zip(items[::2], items[1::2], strict=True))


def _is_ordered(ask: Ask, key: bytes) -> bool:
    """Return whether the elements have the same order as in Redis, which hash tables do not have."""
    return meaning(ask([b"OBJECT", b"ENCODING", key])) in (b"intset", b"listpack")


def _elements(ask: Ask, args: list[bytes]) -> Any:
    """Return the type of the reply and the elements, which are sorted if their order is unspecified."""
    raw = ask(args)
    reply = meaning(raw)
    if not isinstance(reply, list | dict):
        return reply
    if isinstance(reply, dict):
        reply = list(reply.items())
    elif args[0].upper() == b"HGETALL":
        reply = _in_pairs(reply)
    return raw[:1], reply if _is_ordered(ask, args[1]) else sorted(reply)


def _combined(ask: Ask, args: list[bytes]) -> Any:
    raw = ask(args)
    reply = meaning(raw)
    return (raw[:1], sorted(reply)) if isinstance(reply, list) else reply


LONGEST_CHOICE = 1_000


def _random_elements(ask: Ask, args: list[bytes]) -> Any:
    """Return the number of random elements, whether all are members, and whether any repeats wrongly."""
    if len(args) > 2 and re.fullmatch(rb"-[1-9]\d{3,9}", args[2]):
        args = [*args[:2], b"-%d" % LONGEST_CHOICE, *args[3:]]  # Redis would return that many elements
    raw = ask(args)
    reply = meaning(raw)
    if isinstance(reply, ErrorReply) or reply is None:
        return reply
    is_hash = args[0].upper() == b"HRANDFIELD"
    there = meaning(ask([b"HGETALL" if is_hash else b"SMEMBERS", args[1]]))
    if is_hash and isinstance(there, list):
        there = dict(_in_pairs(there))
    if isinstance(reply, bytes):
        return "one", reply in there
    nested = bool(reply) and isinstance(reply[0], list)
    if len(args) > 3:
        reply = [tuple(pair) for pair in reply] if nested else _in_pairs(reply)
        there = there.items()
    is_repeated = len(set(reply)) < len(reply)
    return raw[:1], nested, len(reply), set(reply) <= set(there), args[2][:1] != b"-" and is_repeated


def _pop(ask: Ask, args: list[bytes]) -> Any:
    """Return the number of popped members, and whether all others remain.

    The popped members are added again, because IronKV and Redis choose different ones. If few are left, the
    whole key is deleted instead, because the encoding may have changed.
    """
    before = meaning(ask([b"SMEMBERS", args[1]])) if len(args) > 1 else []
    raw = ask(args)
    reply = meaning(raw)
    if isinstance(reply, ErrorReply) or reply is None:
        return reply
    popped = reply if isinstance(reply, list) else [reply]
    left = meaning(ask([b"SMEMBERS", args[1]]))
    if left and 5 * len(left) <= len(popped):
        ask([b"DEL", args[1]])
    elif left and popped:
        ask([b"SADD", args[1], *popped])
    return raw[:1], len(popped), sorted(popped + left) == sorted(before)


def _string(ask: Ask, args: list[bytes]) -> Any:
    """Return a string. A HyperLogLog loses its cached count, which only Redis's PFCOUNT writes."""
    raw = ask(args)
    value = meaning(raw)
    is_hyperloglog = isinstance(value, bytes) and value[:4] == b"HYLL"
    return value[:8] + value[16:] if is_hyperloglog else raw


def _payload(ask: Ask, args: list[bytes]) -> Any:
    """Return only the type of the value, because one value has many valid payloads (see tests/state/rdb)."""
    reply = meaning(ask(args))
    return type_name(load(reply)) if isinstance(reply, bytes) else reply


MEANINGS: dict[bytes, Meaning] = {
    b"DUMP": _payload,
    b"GET": _string,
    b"KEYS": _unordered,
    b"SCAN": _scan,
    b"RANDOMKEY": _random_key,
    b"TTL": _time,
    b"PTTL": _time,
    b"EXPIRETIME": _time,
    b"PEXPIRETIME": _time,
    b"DBSIZE": _size,
    b"OBJECT": _object,
    b"HGETALL": _elements,
    b"HKEYS": _elements,
    b"HVALS": _elements,
    b"HSCAN": _scan,
    b"HRANDFIELD": _random_elements,
    b"SMEMBERS": _elements,
    b"SSCAN": _scan,
    b"SRANDMEMBER": _random_elements,
    b"SPOP": _pop,
    b"SINTER": _combined,
    b"SUNION": _combined,
    b"SDIFF": _combined,
}
MEANINGS |= zset_answers.MEANINGS | stream_answers.MEANINGS | geo_answers.MEANINGS | sorting_answers.MEANINGS


def answer(ask: Ask, args: list[bytes]) -> Any:
    """Return the reply of one side in a form that can be compared with ==."""
    read = MEANINGS.get(args[0].upper())
    return ask(args) if read is None else read(ask, args)


def agree(args: list[bytes], ours: Any, theirs: Any) -> bool:
    """Return whether two replies are equal, or differ on purpose."""
    if ours == theirs:
        return True
    ours, theirs = (meaning(side) if isinstance(side, bytes) else side for side in (ours, theirs))
    return any(difference.applies(args, ours, theirs) for difference in DIFFERENCES)


def written_out(words: Args, place: int) -> list[bytes]:
    """Return the command as it is sent. `place` is its place in the sequence."""
    return [word.text(place) if isinstance(word, Later) else word for word in words]
