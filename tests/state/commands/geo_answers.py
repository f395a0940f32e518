"""Comparison of replies to geo commands, for `compare`."""

from collections.abc import Callable
from typing import Any

from tests.state.commands.wire import ErrorReply, meaning

Ask = Callable[[list[bytes]], bytes]

SEARCHES = (
    b"GEOSEARCH", b"GEOSEARCHSTORE", b"GEORADIUS", b"GEORADIUS_RO", b"GEORADIUSBYMEMBER",
    b"GEORADIUSBYMEMBER_RO",
)  # fmt: skip
NO_MEMBER = "ERR could not decode requested zset member"


def _reported_sooner(args: list[bytes], ours: Any, theirs: Any) -> bool:
    name = args[0].upper()
    malformed = isinstance(ours, ErrorReply) and ours != NO_MEMBER and not ours.startswith("WRONGTYPE")
    # If the key does not exist, GEORADIUSBYMEMBER of Redis does not read the radius.
    another = name.startswith(b"GEORADIUSBYMEMBER") and isinstance(theirs, ErrorReply)
    sooner = isinstance(theirs, ErrorReply) and theirs.startswith(("WRONGTYPE", NO_MEMBER))
    return name in SEARCHES and malformed and (theirs in ([], 0) or sooner or another)


DIFFERENCES: list[tuple[str, Callable[[list[bytes], Any, Any], bool]]] = [
    (
        "Arguments are checked before the key and the member are looked up: Redis stops at the first of "
        "these that is not there or of another type, and may never see what is malformed behind it.",
        _reported_sooner,
    ),
]


def _search(ask: Ask, args: list[bytes]) -> Any:
    """Return the places found. With ANY, return only their number."""
    words = [word.upper() for word in args]
    if words[0] == b"GEORADIUSBYMEMBER" and len(args) > 1 and not meaning(ask([b"EXISTS", args[1]])):
        ask([b"DEL", *args[1:]])  # Redis would delete the destination even if the radius is malformed
    raw = ask(args)
    reply = meaning(raw)
    if not isinstance(reply, list) or not reply:
        return reply
    return len(reply) if b"ANY" in words else raw


MEANINGS: dict[bytes, Callable[[Ask, list[bytes]], Any]] = dict.fromkeys(SEARCHES, _search)
