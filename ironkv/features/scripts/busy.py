"""Makes other clients wait while a slow script runs in a thread.

They wait as in any other outage (`request_rules.outage`). If `busy-reply-threshold` is set, they get the
error BUSY once the script has run for that many milliseconds.

Commands with the flag `allow_busy`, such as SCRIPT KILL, are always served. Unlike in Redis, INFO is served
too, so that an operator can see what the node is doing. And a library sends commands such as CLIENT SETINFO,
SELECT or PING on each new connection. If these waited, the SCRIPT KILL behind them would never be sent.
"""

import hashlib
from typing import Final

from ironkv.errors import CommandError
from ironkv.server.client import Client
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.scripting.call_stats import CallStats
from ironkv.state.commands.scripting.redis_call import Abandoned, Context
from ironkv.state.commands.table import LOCAL, Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.system import clock

IN_HANDSHAKE: Final = OwnTrait("in_handshake")
"""Marks a local command by which a library finds out what it has connected to, such as ROLE."""


def _is_part_of_handshake(command: Command) -> bool:
    """Return whether a library may send this command on a new connection. None of them needs a key."""
    if command.route is LOCAL and "connection" in command.acl_categories:
        return command.flags.isdisjoint(("admin", "blocking"))
    return IN_HANDSHAKE in command.own_traits


class BusyScript(Gate):
    """Script call that runs in a thread, and the gate that holds back all clients until the call returns."""

    def __init__(self, command: Command, args: Args) -> None:
        # The command itself may refer to its client, which refers to this gate: a lasting cycle.
        self.is_function = command.name.startswith("F")
        """Whether FUNCTION KILL aborts the call. Otherwise SCRIPT KILL does."""
        self._is_eval = command.name == "EVAL"
        self._subject = args[1] if command.runs_lua else command.wire_name
        """The script of EVAL, or else the name of the call."""
        self.args = args
        """Request as the client has sent it, for FUNCTION STATS."""
        self.began_ns = clock.stopwatch_ns()
        self.calls = CallStats()
        self.context: Context | None = None
        self.end: Abandoned | None = None
        """Exception with which the next `poll` aborts the script in its thread, or None."""
        self.thread = 0
        """Identifier of the thread, once the call has begun there."""
        self.looks = 0
        """Number of times that the event loop has checked on the thread (`Runner._watch`)."""
        self.process_bytes = 0
        """Size of the process when the call began, or when the free memory was last checked."""
        self.refuses = False
        """Whether `busy-reply-threshold` has passed, so that clients get BUSY instead of waiting."""

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if "allow_busy" in command.flags or command.name == "INFO":
            return command
        if self.refuses:
            return CommandError(self.busy_error)
        return command if _is_part_of_handshake(command) else None

    @property
    def busy_error(self) -> str:
        """Error for other clients while the script runs for too long."""
        kind = "FUNCTION" if self.is_function else "SCRIPT"
        return f"BUSY Redis is busy running a script. You can only call {kind} KILL or SHUTDOWN NOSAVE."

    @property
    def name(self) -> bytes:
        """The function's name, or the script's SHA-1 digest."""
        if self._is_eval:
            return hashlib.sha1(self._subject, usedforsecurity=False).hexdigest().encode()
        return self._subject

    @property
    def has_written(self) -> bool:
        return self.context is not None and self.context.has_written

    @property
    def took_ms(self) -> int:
        return (clock.stopwatch_ns() - self.began_ns) // 1_000_000

    def poll(self) -> None:
        """Raise `end` if somebody has asked to abort the call. The script's thread calls this regularly."""
        self.calls.compact()
        if self.end is not None:
            raise self.end
