"""Comparison of replies to stream commands, for `compare`."""

import re
from collections.abc import Callable
from typing import Any

from tests.state.commands.wire import ErrorReply, meaning

Ask = Callable[[list[bytes]], bytes]

TOLERANCE_MS = 5_000
LONG_MS = 300_000

AFTER_8_4 = frozenset(
    b"idmp-duration idmp-maxsize pids-tracked iids-tracked iids-added iids-duplicates nacked-count".split()
)
"""Fields of XINFO STREAM for features that are newer than the reported version: IDMP and XNACK."""

DIFFERENCES: list[tuple[str, Callable[[list[bytes], Any, Any], bool]]] = [
    (
        "XINFO STREAM lacks the fields in `AFTER_8_4`.",
        lambda args, ours, theirs: args[0].upper() == b"XINFO" and _mapped(ours) == _mapped(theirs),
    ),
]


class Near(int):
    """Time in milliseconds that may differ by TOLERANCE_MS."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, int) and abs(int(self) - int(other)) <= TOLERANCE_MS

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = None  # type: ignore[assignment]


def _add(ask: Ask, args: list[bytes]) -> Any:
    """Replace `*` by a fixed time, so that both sides generate the same id."""
    return ask([b"4000000000000-*" if word == b"*" else word for word in args])


def _long(text: bytes) -> bytes:
    """Lengthen a short time, so that the duration of the test does not matter."""
    return b"%d" % (LONG_MS + int(text)) if re.fullmatch(rb"[1-9][0-9]{0,4}", text) else text


def claimed(ask: Ask, args: list[bytes]) -> bytes:
    """Return the reply to XCLAIM or XAUTOCLAIM. A high COUNT is reduced, or Redis would run out of memory."""
    if len(args) > 4:
        args = [*args[:4], _long(args[4]), *args[5:]]
    if args[0].upper() == b"XAUTOCLAIM":
        args = [b"100000" if re.fullmatch(rb"[1-9]\d{6,9}", word) else word for word in args]
    return ask(args)


def _soon(args: list[bytes]) -> list[bytes]:
    """Reduce BLOCK to one millisecond, because no other client could add an entry."""
    args = args[:]
    for place, word in enumerate(args[:-1]):
        if word.upper() == b"BLOCK" and re.fullmatch(rb"[0-9]+", args[place + 1]):
            args[place + 1] = b"1"
    return args


def _read(ask: Ask, args: list[bytes]) -> Any:
    return ask(_soon(args))


def _pending(ask: Ask, args: list[bytes]) -> Any:
    if len(args) > 4 and args[3].upper() == b"IDLE":
        args = [*args[:4], _long(args[4]), *args[5:]]
    raw = ask(args)
    reply = meaning(raw)
    if not isinstance(reply, list) or len(args) == 3:
        return raw
    return [[id_, consumer, Near(idle), deliveries] for id_, consumer, idle, deliveries in reply]


TIMES = (b"idle", b"inactive", b"seen-time", b"active-time")
CONTAINERS = (b"groups", b"consumers")


def _mapped(reply: Any) -> Any:
    """Return a description as a dict, also in RESP2, without the fields in `AFTER_8_4`."""
    if isinstance(reply, list) and reply and reply[0] in (b"length", b"name"):
        reply = dict(zip(reply[::2], reply[1::2], strict=True))
    if not isinstance(reply, dict):
        return reply
    return {
        name: list(map(_mapped, value)) if name in CONTAINERS and isinstance(value, list) else value
        for name, value in reply.items()
        if name not in AFTER_8_4
    }


def without_times(reply: Any) -> Any:
    """Return a description whose times have a tolerance."""
    reply = _mapped(reply)
    if isinstance(reply, list):
        return list(map(without_times, reply))
    if not isinstance(reply, dict):
        return reply
    described = dict(reply)
    for name, value in described.items():
        if name in TIMES and value != -1:
            described[name] = Near(value)
        elif name == b"pending" and isinstance(value, list):
            described[name] = [[*each[:-2], Near(each[-2]), each[-1]] for each in value]
        elif name in CONTAINERS and isinstance(value, list):
            described[name] = list(map(without_times, value))
    return described


def _info(ask: Ask, args: list[bytes]) -> Any:
    raw = ask(args)
    reply = meaning(raw)
    if isinstance(reply, ErrorReply) or (len(args) > 1 and args[1].upper() == b"HELP"):
        return raw
    return raw[:1] if isinstance(reply, list) else "map", without_times(reply)


MEANINGS: dict[bytes, Callable[[Ask, list[bytes]], Any]] = {
    b"XADD": _add,
    b"XCLAIM": claimed,
    b"XAUTOCLAIM": claimed,
    b"XREAD": _read,
    b"XREADGROUP": _read,
    b"XPENDING": _pending,
    b"XINFO": _info,
}
