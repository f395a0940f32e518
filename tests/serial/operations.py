"""What a client has sent, and what it was told."""

import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import Any, Final, NamedTuple

from tests.serial.grammar import Args
from tests.state.commands.wire import ErrorReply

_BODY: Final = (
    b"local out, at = {}, 2 while at <= #ARGV do local size = tonumber(ARGV[at]) "
    b"out[#out + 1] = redis[ARGV[1]](unpack(ARGV, at + 1, at + size)) at = at + size + 1 end return out"
)
SCRIPT: Final = _BODY
"""Script that runs the commands in its arguments, and returns their replies."""
SHA: Final = hashlib.sha1(SCRIPT, usedforsecurity=False).hexdigest().encode()
READING_SCRIPT: Final = b"#!lua flags=no-writes\n" + _BODY
LIBRARY: Final = (
    b"#!lua name=serial\nlocal function run(KEYS, ARGV) %b end redis.register_function('run', run) "
    b"redis.register_function{function_name='look', callback=run, flags={'no-writes'}}" % _BODY
)
MARK_KEY: Final = b"mark"
"""Key to which each transaction or script that writes assigns its own number, so that the log names it."""

NOT_DONE: Final = (
    "NOTLEADER", "CLUSTERDOWN", "LOADING", "TRYAGAIN", "UNBLOCKED", "BUSY ", "NOSCRIPT", "MASTERDOWN",
    "ERR Function not found", "ERR Error running script: Script killed", "ERR write aborted",
    "OOM command not allowed: a node has too little",
    "OOM this reply exceeds maxmemory-clients, and nothing was done",
)  # fmt: skip
"""Errors that promise that nothing was done, and that do not depend on the keys."""
_ABORTED: Final = "EXECABORT Transaction discarded because of: "


class Script(NamedTuple):
    """Call of `SCRIPT`, or of a function with the same code."""

    head: Args
    """Command and its first argument, such as EVALSHA and the digest."""
    how: bytes
    """`call` or `pcall`."""
    calls: list[Args]


type Part = Args | Script


class Kind(Enum):
    """How an operation appears in the log."""

    READ = auto()
    """Not at all."""
    WRITE = auto()
    """As it was sent, unless it is invalid or changes nothing."""
    MARKED = auto()
    """As a transaction or as effects, among which is the assignment to `MARK_KEY`."""
    BLOCKING = auto()
    """As any number of attempts, of which the last may also be that of another client."""
    WATCH = auto()


class Outcome(Enum):
    """What the replies say about an operation."""

    ANSWERED = auto()
    UNKNOWN = auto()
    NOT_DONE = auto()
    READ_ONLY = auto()
    """Its writes were refused because of a migration, perhaps only when they were applied."""


@dataclass(eq=False)
class Session:
    """One connection. Its database and its protocol do not change."""

    name: str
    database: int
    proto: int
    watch: Operation | None = None
    """WATCH that the next transaction will obey."""


@dataclass(eq=False)
class Operation:
    """One command, script or transaction. Its times are ticks of a counter that all clients share."""

    session: Session
    kind: Kind
    parts: list[Part]
    is_transaction: bool = False
    mark: bytes = b""
    watch: Operation | None = None
    began: float = inf
    ended: float = inf
    replies: list[Any] = field(default_factory=list)
    outcome: Outcome = Outcome.UNKNOWN

    @property
    def args(self) -> Args:
        """The command of an operation that is neither a script nor a transaction."""
        assert isinstance(self.parts[0], list)
        return self.parts[0]

    def commands(self, change: Callable[[Args], Args] = lambda args: args) -> list[Args]:
        """Return the requests. `change` rewrites each command, also within scripts."""
        requests = [_request(part, change) for part in self.parts]
        return [[b"MULTI"], *requests, [b"EXEC"]] if self.is_transaction else requests

    def answer(self, replies: list[Any], now: float) -> None:
        """Record the replies to all its requests."""
        self.replies = replies = plain(replies)
        last = replies[-1]
        if isinstance(last, ErrorReply) and last.startswith("UNKNOWN"):
            return
        self.ended = now
        self.outcome = Outcome.ANSWERED
        if isinstance(last, ErrorReply) and any(map(_is_refusal, replies)):
            self.outcome = Outcome.NOT_DONE
        elif any(error.startswith("READONLY") for error in _errors(replies)):
            self.outcome = Outcome.READ_ONLY

    def __str__(self) -> str:
        session = self.session
        sent = "; ".join(map(shown, self.commands()))
        told = self.replies[-1] if self.replies else "no reply"
        return f"{session.name} (database {session.database}, RESP{session.proto}): {sent} → {told!r}"


def _request(part: Part, change: Callable[[Args], Args]) -> Args:
    if isinstance(part, list):
        return change(part)
    return [
        *part.head,
        b"0",
        part.how,
        *(w for args in part.calls for w in (b"%d" % len(args), *change(args))),
    ]


def _is_refusal(reply: Any) -> bool:
    return isinstance(reply, ErrorReply) and reply.removeprefix(_ABORTED).startswith(NOT_DONE)


def _errors(reply: Any) -> Iterator[ErrorReply]:
    if isinstance(reply, ErrorReply):
        yield reply
    elif isinstance(reply, list):
        for each in reply:
            yield from _errors(each)


def plain(reply: Any) -> Any:
    """Return a reply of hiredis with each exception as an `ErrorReply`."""
    if isinstance(reply, list):
        return [plain(each) for each in reply]
    return ErrorReply(reply) if isinstance(reply, Exception) else reply


def shown(args: Args) -> str:
    """Return a command for a message."""
    return " ".join("<script>" if _BODY in word else word.decode(errors="replace") or '""' for word in args)
