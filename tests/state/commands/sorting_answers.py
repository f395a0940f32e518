"""Comparison of replies to SORT, for `compare`."""

from collections.abc import Callable
from typing import Any

from tests.state.commands.wire import ErrorReply, meaning

Ask = Callable[[list[bytes]], bytes]


def _sort(ask: Ask, args: list[bytes]) -> Any:
    """Return the elements, or the number of stored ones.

    If the order is unspecified, return only the number of elements, and delete what was stored.
    """
    # After a number out of range, Redis rejects the valid numbers of later SORTs: it does not reset `errno`.
    # ZADD does, and changes nothing here.
    ask([b"ZADD", b"no such key", b"XX", b"1", b"member"])
    words = [word.upper() for word in args]
    if b"BY" in words[2:-1] and not _is_ordered(ask, args, words):
        raw = ask(args)
        reply = meaning(raw)
        if b"STORE" in words:
            ask([b"DEL", *args[1:]])
        return reply if isinstance(reply, ErrorReply | int) else (raw[:1], len(reply))
    return ask(args)


def _is_ordered(ask: Ask, args: list[bytes], words: list[bytes]) -> bool:
    """Return False for a set that stays unsorted, and for elements with equal weights."""
    pattern = args[len(words) - words[::-1].index(b"BY")]
    if b"*" not in pattern:
        return b"STORE" in words or meaning(ask([b"TYPE", args[1]])) != b"set"
    found = meaning(ask([b"SORT_RO", args[1], b"BY", b"nosort", b"GET", pattern]))
    return b"ALPHA" not in words or not isinstance(found, list) or len(set(found)) == len(found)


MEANINGS: dict[bytes, Callable[[Ask, list[bytes]], Any]] = {b"SORT": _sort, b"SORT_RO": _sort}
