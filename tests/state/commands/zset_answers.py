"""Comparison of replies to sorted set commands, for `compare`."""

import re
from collections.abc import Callable
from typing import Any

from tests.state.commands.wire import ErrorReply, meaning

Ask = Callable[[list[bytes]], bytes]

DIFFERENCES: list[tuple[str, Callable[[list[bytes], Any, Any], bool]]] = [
    (
        "Cursors that were never given out lead somewhere.",
        lambda args, ours, theirs: (
            args[0].upper() == b"ZSCAN"
            and args[2] != b"0"
            and isinstance(ours, set)
            and isinstance(theirs, set)
        ),
    ),
]

UNSPECIFIED = "unspecified"


def _by_lex(place: int) -> Callable[[Ask, list[bytes]], Any]:
    """Compare ranges by member of the key at `place`, except in skiplists with different scores.

    There the result depends on the random levels of the skiplist.
    """

    def answer(ask: Ask, args: list[bytes]) -> Any:
        if len(args) > place and (b"LEX" in args[0].upper() or b"BYLEX" in map(bytes.upper, args)):
            key = args[place]
            scored = meaning(ask([b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]))
            if meaning(ask([b"OBJECT", b"ENCODING", key])) == b"skiplist":
                nested = isinstance(scored[0], list)
                if len({score for _, score in scored} if nested else set(scored[1::2])) > 1:
                    return UNSPECIFIED
        return ask(args)

    return answer


def _scan(ask: Ask, args: list[bytes]) -> Any:
    found: set[tuple[bytes, float]] = set()
    while True:
        reply = meaning(ask(args))
        if isinstance(reply, ErrorReply):
            return reply
        following, pairs = reply
        found.update(zip(pairs[::2], map(float, pairs[1::2]), strict=True))
        if following == b"0":
            return found
        args = [*args[:2], following, *args[3:]]


LONGEST_CHOICE = 1_000


def _random_members(ask: Ask, args: list[bytes]) -> Any:
    """Return the shape of the reply, the number of elements, and whether they are members and distinct."""
    if len(args) > 2 and re.fullmatch(rb"-[1-9]\d{3,18}", args[2]):
        args = [*args[:2], b"-%d" % LONGEST_CHOICE, *args[3:]]  # Redis would return that many members
    raw = ask(args)
    reply = meaning(raw)
    if isinstance(reply, ErrorReply) or reply is None:
        return reply
    there = meaning(ask([b"ZRANGE", args[1], b"0", b"-1"]))
    if isinstance(reply, bytes):
        return reply in there
    nested = bool(reply) and isinstance(reply[0], list)
    members = [pair[0] for pair in reply] if nested else reply[:: 2 if len(args) > 3 else 1]
    positive = args[2][:1] != b"-"
    return raw[:1], nested, len(reply), set(members) <= set(there), positive and len(set(members))


MEANINGS: dict[bytes, Callable[[Ask, list[bytes]], Any]] = {
    b"ZSCAN": _scan,
    b"ZRANDMEMBER": _random_members,
    b"ZRANGESTORE": _by_lex(2),
    **{
        name: _by_lex(1)
        for name in (b"ZRANGE", b"ZRANGEBYLEX", b"ZREVRANGEBYLEX", b"ZLEXCOUNT", b"ZREMRANGEBYLEX")
    },
}
