"""Queue of a transaction: the state of a client between MULTI and EXEC."""

from typing import Final

from ironkv.errors import LimitExceeded
from ironkv.request_rules.refusals import is_relied_on
from ironkv.server.client import Client
from ironkv.server.states import Executor, Gate, Verdict
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command, Route

COMMAND_BYTES: Final = 200
ARGUMENT_BYTES: Final = 50
"""Memory in bytes per queued command and per argument, beside their contents."""


class TransactionQueue(Gate):
    """The commands that a client has queued since MULTI.

    The queue is also a *gate*, a check that sees each of the client's requests before it runs. It has each
    request queued instead of run, except for commands such as EXEC and DISCARD.
    """

    __slots__ = (
        "_enqueue",
        "bytes",
        "changes_users",
        "checked_by",
        "commands",
        "exceeded",
        "flaw",
        "has_local",
        "has_query",
        "has_script",
        "is_relied_on",
        "routes",
    )

    def __init__(self, enqueue: Executor, checked_by: Gate | None = None) -> None:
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
        self.has_local = False
        """Whether a queued command may change the connection state: any local one that does not publish."""
        self.has_query = False
        """Whether a queued command needs the contents of a search index."""
        self.changes_users = False
        self.is_relied_on = False
        """Whether the requests behind EXEC depend on a queued command, such as SELECT."""
        self.flaw = b""
        """Encoded error of the first rejected request, which makes EXEC fail. Empty if there is none."""
        self.exceeded: LimitExceeded | None = None
        """Limit for which the queued commands were dropped. EXEC names it."""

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
        if command.route is LOCAL and not command.publishes:
            self.has_local = True
            self.is_relied_on |= is_relied_on(command)

    def fail(self, error: bytes) -> None:
        """Make EXEC refuse the transaction, because a request has got this encoded error."""
        self.flaw = self.flaw or error

    def drop(self, reason: str) -> None:
        """Free the queued commands, and make EXEC refuse the transaction for this reason."""
        self.exceeded = LimitExceeded(reason)
        self.fail(self.exceeded.wire)
        self.commands = []
        self.bytes = 0

    @property
    def flags(self) -> str:
        return "x"

    @property
    def fields(self) -> dict[str, int]:
        return {"multi": len(self.commands), "multi-mem": self.bytes}

    @property
    def memory(self) -> int:
        return self.bytes
