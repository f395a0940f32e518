"""Errors, classified by what the caller may conclude.

    CommandError     the client's mistake; the same reply on every replica
    NotAvailable     nothing was done; the client can safely send the request again
    OutcomeUnknown   a write was in flight when the leader changed; it may or may not have happened
    FatalError       this node can no longer trust its disk or state; it exits, and the quorum continues

The first three are Redis error replies: `str(error)` is the line without the leading `-`.
"""

from __future__ import annotations

import logging
from typing import Final, Self

UNKNOWN: Final = "UNKNOWN leadership moved while this write was in flight: it may or may not have happened"


class IronKVError(Exception):
    """Base class of all errors that this package raises on purpose."""


class ReplyError(IronKVError):
    """An error reply to a client: `CODE message`."""

    @property
    def wire(self) -> bytes:
        """The RESP error line. As in Redis, line breaks at its end are left out, and others become spaces."""
        text = str(self).strip("\r\n").replace("\r", " ").replace("\n", " ")
        return b"-%b\r\n" % text.encode("utf-8", "surrogateescape")

    def as_reply(self) -> Self:
        """Drop the traceback and the causes of this caught error, and return it.

        They refer to the frames that hold the reply, and that cycle would keep the request in memory.
        """
        self.__cause__ = None
        self.__context__ = None
        return self.with_traceback(None)


class CommandError(ReplyError):
    """The command cannot be executed as written, neither here nor on any replica."""


class WrongType(CommandError):
    """The key holds a value of another type than the command needs."""

    def __init__(self) -> None:
        super().__init__("WRONGTYPE Operation against a key holding the wrong kind of value")


class CommandSyntaxError(CommandError):
    """Redis's general error for invalid options."""

    def __init__(self) -> None:
        super().__init__("ERR syntax error")


class NotInteger(CommandError):
    """An argument or a stored value is not a signed 64-bit integer in canonical form."""

    def __init__(self) -> None:
        super().__init__("ERR value is not an integer or out of range")


class LimitExceeded(CommandError):
    """A write exceeds one of the leader's `WriteLimits`. It is not logged. The text names the limit."""


class NotAvailable(ReplyError):
    """The request cannot be served now or by this node. Nothing was done."""


class OutOfSpace(NotAvailable):
    """Disk or memory lack room for the request. Nothing was done, and another node must not be asked."""


class OutcomeUnknown(ReplyError):
    """The write was added to the log, and this node does not know whether it was committed."""


class FatalError(IronKVError):
    """Durability or state is in doubt, so the node must stop. The message says what to do."""


class DamagedEntry(FatalError):
    """An entry of the journal fails verification. A reader that can do without the entry may continue."""

    def __init__(self, index: int, message: str) -> None:
        super().__init__(message)
        self.index = index


LOCAL_FAILURES: Final = (MemoryError, RecursionError, ImportError)
"""Exceptions that depend on the node. Other replicas may succeed, so a node that meets one in apply stops."""

SLOT_IS_MOVING: Final = NotAvailable("TRYAGAIN the slot is moving to another shard")
LOADING: Final = NotAvailable("LOADING Redis is loading the dataset in memory")
"""Reply while the state is not loaded yet, or may differ from that of the other replicas."""
WAITING: Final = "LOADING Redis is waiting for an operator: "
"""Beginning of the reply that replaces `LOADING` if no time will end it. Proxies match its first words."""
OUT_OF_MEMORY: Final = OutOfSpace("OOM command not allowed when used memory > 'maxmemory'.")
"""Reply to commands that add data while the leader's memory is full."""
MACHINE_IS_FULL: Final = OutOfSpace("OOM command not allowed: a node has too little free memory")
"""Reply to a write that the leader could not hold, whatever `maxmemory` is."""
NO_MEMORY_FOR_QUERY: Final = (
    "OOM the node has too little free memory for this query: ask for fewer or smaller values"
)
"""Reply to a search query for which this node's machine lacks the memory."""


def internal_error(command: str, error: BaseException) -> CommandError:
    """Log an unexpected exception in a command, and return the reply for the client."""
    logging.getLogger("ironkv.state.commands").error("command %s failed", command, exc_info=error)
    return reply_for(error)


def reply_for(error: BaseException) -> CommandError:
    """Return the reply to a request that has raised an unexpected exception, and has changed nothing."""
    if isinstance(error, MemoryError):
        return CommandError("OOM the node has too little free memory for this request")
    return CommandError("ERR internal error, see the node's log")
