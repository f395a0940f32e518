"""Comparison of a reply of IronKV with that of Redis, apart from time and random choices.

The intended differences are those of `tests.state.commands.compare`.
"""

import json
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from tests.serial.grammar import FAR_MS, LONG_S, STEP_S, Args, Odd
from tests.serial.operations import Operation, Part, Script
from tests.state.commands.compare import DIFFERENCES
from tests.state.commands.wire import ErrorReply

UNORDERED: Final = frozenset(b"SMEMBERS SINTER SUNION SDIFF KEYS HKEYS HVALS SPOP GEOSEARCH".split())
RANDOM: Final = frozenset({b"SRANDMEMBER", b"HRANDFIELD", b"ZRANDMEMBER", b"RANDOMKEY"})
TIME_LEFT: Final = frozenset({b"TTL", b"PTTL", b"HTTL", b"HPTTL"})
DEADLINES: Final = {b"EXPIRETIME": 1000, b"HEXPIRETIME": 1000, b"PEXPIRETIME": 1, b"HPEXPIRETIME": 1}
"""Commands that return deadlines -> ms of their unit."""


class Clocks(NamedTuple):
    """Times in ms at which the run began for the cluster, and the replay for Redis."""

    ours: int
    theirs: int

    def agree(self, operation: Operation, theirs: list[Any]) -> bool:
        """Return whether Redis's replies to the requests of an operation equal those that it got."""
        ours = operation.replies
        if not operation.is_transaction:
            return self._same(operation.parts[0], ours[0], theirs[0])
        return ours[:-1] == theirs[:-1] and self._all_same(operation.parts, ours[-1], theirs[-1])

    def _all_same(self, parts: list[Part] | list[Args], ours: Any, theirs: Any) -> bool:
        if isinstance(ours, list) and isinstance(theirs, list) and len(parts) == len(ours) == len(theirs):
            return all(map(self._same, parts, ours, theirs))
        return bool(ours == theirs)

    def _same(self, part: Part, ours: Any, theirs: Any) -> bool:
        if ours == theirs:
            return True
        if isinstance(part, Script):
            return self._all_same(part.calls, ours, theirs)
        if isinstance(part, Odd) and isinstance(ours, ErrorReply) and isinstance(theirs, ErrorReply):
            return "internal error" not in ours
        if _essence(part, ours, self.ours) == _essence(part, theirs, self.theirs):
            return True
        return any(difference.applies(part, ours, theirs) for difference in DIFFERENCES)


def _essence(args: Args, reply: Any, began_ms: int) -> Any:
    """Return what must be equal of a reply."""
    name = args[0].upper()
    if isinstance(reply, ErrorReply) or reply is None:
        return reply
    if name in RANDOM or (name in (b"SPOP", b"XADD") and args[1].startswith(b"~")):
        return len(reply) if isinstance(reply, list | set) else "one"
    if name == b"DBSIZE":
        return "a number"  # it counts expired keys until they are freed
    if name == b"JSON.NUMINCRBY" and isinstance(reply, bytes):
        return json.loads(reply)  # RESP3 has an array, and the model knows no protocol
    if name in UNORDERED:
        return sorted(reply)
    if name == b"HGETALL" and isinstance(reply, list):
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    if name in TIME_LEFT:
        return _each(reply, lambda left: min(left, 0))
    if name in DEADLINES:
        return _each(reply, lambda at: at if at < 0 else _deadline(at * DEADLINES[name], began_ms))
    if name == b"XPENDING" and all(isinstance(each, list) for each in reply):
        return [(id_, consumer, deliveries) for id_, consumer, _idle_ms, deliveries in reply]
    return reply


def _each(reply: Any, change: Callable[[int], Any]) -> Any:
    return list(map(change, reply)) if isinstance(reply, list) else change(reply)


def _deadline(at_ms: int, began_ms: int) -> tuple[str, int]:
    """Return a deadline as the client has given it."""
    if at_ms >= FAR_MS:
        return "at", at_ms
    seconds = (at_ms - began_ms) / 1000
    return ("soon", 0) if seconds < LONG_S / 2 else ("after", round(seconds / STEP_S))
