"""Queue of a transaction: the state of a client between MULTI and EXEC."""

from __future__ import annotations

from typing import Final

from ironkv.server.client import Client
from ironkv.server.states import Gate, Step, Verdict
from ironkv.state.commands.table import WRITE, Args, Command, Route

COMMAND_BYTES: Final = 200
ARGUMENT_BYTES: Final = 50
"""Memory in bytes per queued command and per argument, beside their contents."""


class TransactionQueue(Gate):
    """Commands of a transaction. As a gate, it passes requests to `enqueue` instead of their own step."""

    __slots__ = (
        "_enqueue",
        "bytes",
        "changes_users",
        "checked_by",
        "commands",
        "flawed",
        "has_query",
        "has_script",
        "routes",
    )

    def __init__(self, enqueue: Step, checked_by: Gate | None = None) -> None:
        self._enqueue = enqueue
        self.checked_by = checked_by
        """The client's ACL guard at MULTI.

        If the client still has this guard at EXEC, no permission has changed, and EXEC need not check again.
        """
        self.commands: list[tuple[Command, Args]] = []
        self.bytes = 0
        self.routes: set[Route] = set()
        self.has_script = False
        """Whether a queued command, such as EVAL, must run on the leader and be logged as its effects."""
        self.has_query = False
        """Whether a queued command needs the contents of a search index."""
        self.changes_users = False
        self.flawed = False
        """Whether a request was refused, so that EXEC must refuse the transaction."""

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return command if command.not_queued else self._enqueue

    def add(self, command: Command, args: Args) -> None:
        self.commands.append((command, args))
        self.bytes += COMMAND_BYTES + ARGUMENT_BYTES * len(args) + sum(map(len, args))
        self.routes.add(command.route)
        if command.runs_lua or command.runs_on_leader or (command.uses_index and command.route is WRITE):
            self.has_script = True
        if command.queries_index:
            self.has_query = True
        if command.changes_users:
            self.changes_users = True

    @property
    def flags(self) -> str:
        return "x"

    @property
    def fields(self) -> dict[str, int]:
        return {"multi": len(self.commands), "multi-mem": self.bytes}

    @property
    def memory(self) -> int:
        return self.bytes
