"""SLOWLOG and COMMANDLOG: the commands with a long execution time, and those with a large request or reply.

Waiting for the log or the disk does not count as execution time.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from ironkv.commands.arguments import INT64_MAX
from ironkv.commands.containers import container
from ironkv.commands.numkeys import number_between
from ironkv.commands.session import Session
from ironkv.commands.table import TABLE, Args, Route, command
from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply

ARGUMENTS_MAX: Final = 32
BYTES_MAX: Final = 128
"""Maximum bytes kept of each argument (slowlog.h)."""
NEVER: Final = 1 << 62
REDACTED: Final = b"(redacted)"
_SECRET_SETTINGS: Final = frozenset({b"REQUIREPASS", b"MASTERAUTH", b"MASTERUSER"})


class Logged(NamedTuple):
    """An entry of a `CommandLog`."""

    number: int
    at_s: int
    """Unix time in seconds."""
    amount: int
    """Execution time in microseconds, or size in bytes."""
    args: list[bytes]
    address: str
    name: bytes


class CommandLog:
    """The newest commands of one kind. The settings in the section `slowlog` apply."""

    def __init__(self) -> None:
        self.minimum = NEVER
        """Minimum execution time in nanoseconds, or minimum size in bytes."""
        self.entries: deque[Logged] = deque(maxlen=128)
        """Newest first."""
        self._next = 0

    def bound(self, minimum: int, maximum: int) -> None:
        """Set `minimum` and the number of entries. If `minimum` is negative, the log takes no command."""
        self.minimum = minimum if minimum >= 0 else NEVER
        if maximum != self.entries.maxlen:
            self.entries = deque(islice(self.entries, maximum), maxlen=maximum)

    def note(self, args: Args, amount: int, at_s: float, address: str = "", name: bytes = b"") -> None:
        """Add a command. `at_s` is the Unix time."""
        self.entries.appendleft(Logged(self._next, int(at_s), amount, shortened(args), address, name))
        self._next += 1


def shortened(args: Args) -> list[bytes]:
    """Return a request as the slow log stores it: truncated and without secrets."""
    args = without_secrets(args)
    kept = args if len(args) <= ARGUMENTS_MAX else args[: ARGUMENTS_MAX - 1]
    shown = [
        arg if len(arg) <= BYTES_MAX else arg[:BYTES_MAX] + b"... (%d more bytes)" % (len(arg) - BYTES_MAX)
        for arg in kept
    ]
    if len(args) > ARGUMENTS_MAX:
        shown.append(b"... (%d more arguments)" % (len(args) - ARGUMENTS_MAX + 1))
    return shown


def without_secrets(args: Args) -> Args:
    """Return a request with its passwords replaced by `(redacted)`."""
    row = TABLE.get(args[0].upper())
    if row is None:
        return args
    sub = row.subcommands.get(args[1].upper(), row) if len(args) > 1 else row
    if first := sub.secrets_from or row.secrets_from:
        return [*args[:first], *(REDACTED for _ in args[first:])]
    if row.name == "CONFIG" and any(arg.upper() in _SECRET_SETTINGS for arg in args[2::2]):
        return [*args[:2], *(REDACTED if place % 2 else arg for place, arg in enumerate(args[2:]))]
    return args


container(
    "SLOWLOG",
    """
GET [<count>]
    Return top <count> entries from the slowlog (default: 10, -1 mean all).
    Entries are made of:
    id, timestamp, time in microseconds, arguments array, client IP and port,
    client name
LEN
    Return the length of the slowlog.
RESET
    Reset the slowlog.
""",
)


@command("SLOWLOG|GET", -2, Route.LOCAL, "admin loading stale +harmless")
def slowlog_get(session: Session, args: Args) -> Reply:
    """Return the newest entries first: SLOWLOG GET [count]."""
    if len(args) > 3:
        raise CommandError("ERR wrong number of arguments for 'slowlog|get' command")
    return _newest(session.node.slow_log, args[2] if len(args) == 3 else b"10")


def _newest(log: CommandLog, text: bytes) -> Reply:
    """Return the newest entries. `text` is their number, -1 for all. Raises CommandError."""
    count = number_between(text, -1, INT64_MAX, "ERR count should be greater than or equal to -1")
    return [
        [each.number, each.at_s, each.amount, list(each.args), each.address.encode(), each.name]
        for each in islice(log.entries, len(log.entries) if count == -1 else count)
    ]


@command("SLOWLOG|LEN", 2, Route.LOCAL, "admin loading stale +harmless")
def slowlog_len(session: Session, args: Args) -> Reply:
    """Return the number of entries."""
    return len(session.node.slow_log.entries)


@command("SLOWLOG|RESET", 2, Route.LOCAL, "admin loading stale")
def slowlog_reset(session: Session, args: Args) -> Reply:
    """Remove all entries."""
    session.node.slow_log.entries.clear()
    return OK


# -- COMMANDLOG

SLOW: Final = b"SLOW"
LARGE_REQUEST: Final = b"LARGE-REQUEST"
LARGE_REPLY: Final = b"LARGE-REPLY"


def _log_of(session: Session, kind: bytes) -> CommandLog:
    log = session.node.command_logs.get(kind.upper())
    if log is None:
        raise CommandError("ERR type should be one of the following: slow, large-request, large-reply")
    return log


container(
    "COMMANDLOG",
    """
GET <count> <type>
    Return the newest <count> entries of a type (-1 for all).
    The types are slow, large-request and large-reply.
    Entries are made of:
    id, timestamp, time in microseconds or size in bytes, arguments array,
    client IP and port, client name
LEN <type>
    Return the number of entries of a type.
RESET <type>
    Remove the entries of a type.
""",
)


@command("COMMANDLOG|GET", 4, Route.LOCAL, "admin loading stale")
def commandlog_get(session: Session, args: Args) -> Reply:
    """Return the newest entries first: COMMANDLOG GET count (SLOW | LARGE-REQUEST | LARGE-REPLY)."""
    return _newest(_log_of(session, args[3]), args[2])


@command("COMMANDLOG|LEN", 3, Route.LOCAL, "admin loading stale")
def commandlog_len(session: Session, args: Args) -> Reply:
    """Return the number of entries: COMMANDLOG LEN (SLOW | LARGE-REQUEST | LARGE-REPLY)."""
    return len(_log_of(session, args[2]).entries)


@command("COMMANDLOG|RESET", 3, Route.LOCAL, "admin loading stale")
def commandlog_reset(session: Session, args: Args) -> Reply:
    """Remove all entries: COMMANDLOG RESET (SLOW | LARGE-REQUEST | LARGE-REPLY)."""
    _log_of(session, args[2]).entries.clear()
    return OK
