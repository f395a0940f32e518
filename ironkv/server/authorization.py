"""Authorization: checks the requests of clients that are unauthenticated or have a restricted user.

Other connections have no guard (`ClientState.guard` is None) and pay nothing for these checks. A rejected
request is replaced by a request that stands for its error (`commands.table.Refused`). So every reply keeps
its order, also in transactions and behind writes.

A request is checked when its turn comes, against the users that this node has applied by then. A transaction
is checked again at EXEC. A script's commands are checked when it calls them (`rights_of`).
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

from ironkv.commands.acl.permissions import Denial, Permissions, Reason, permissions_of
from ironkv.commands.client.client_list import line_of
from ironkv.commands.subscriptions import Kind
from ironkv.commands.table import Args, Command, Refused, find
from ironkv.errors import CommandError
from ironkv.keyspace.users import DEFAULT_NAME, User
from ironkv.resp.parser import Request
from ironkv.resp.quoting import decode_text

if TYPE_CHECKING:
    from ironkv.commands.acl.users import Accounts
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch

log = logging.getLogger(__name__)

NOAUTH: Final = "NOAUTH Authentication required."
NO_DEBUGGER: Final = (
    "ERR the script was not run, because SCRIPT DEBUG is not supported. Send SCRIPT DEBUG NO to run scripts "
    "without a debugger"
)
_CHANGED_MEANWHILE: Final = (
    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This "
    "command is no longer allowed for the following reason: "
)
_WHY: Final = {
    Reason.COMMAND: "no permission to execute the command or subcommand",
    Reason.KEY: "no permission to touch the specified keys",
    Reason.CHANNEL: "no permission to access one of the channels used as arguments to the command",
}


class AccessPolicy(Protocol):
    """Policy that decides which requests are allowed."""

    def allows_all(self, requests: Sequence[Args]) -> bool:
        """Return True if a quick check shows that all requests are allowed."""

    def refusal(self, row: Command, args: Args) -> tuple[CommandError, Denial | None] | None:
        """Return None if allowed, otherwise the error for the client and the details for ACL LOG."""


class _Unauthenticated:
    """Policy for a connection that has not authenticated."""

    def allows_all(self, requests: Sequence[Args]) -> bool:
        return False

    def refusal(self, row: Command, args: Args) -> tuple[CommandError, Denial | None] | None:
        return None if "no_auth" in row.flags else (CommandError(NOAUTH), None)


UNAUTHENTICATED: Final = _Unauthenticated()


class _WithoutScripts:
    """Policy for a connection that has asked to debug its scripts, and expects a dry run."""

    def __init__(self, of_user: AccessPolicy | None) -> None:
        self._of_user = of_user

    def allows_all(self, requests: Sequence[Args]) -> bool:
        return False

    def refusal(self, row: Command, args: Args) -> tuple[CommandError, Denial | None] | None:
        refusal = None if self._of_user is None else self._of_user.refusal(row, args)
        if refusal is None and row.runs_lua:
            return CommandError(NO_DEBUGGER), None
        return refusal


class Authorizer:
    """Authorizer: sets the user of each connection and rejects requests that the user may not send."""

    def __init__(self, dispatch: Dispatch, accounts: Accounts) -> None:
        self._dispatch = dispatch
        self.accounts = accounts

    # -- users

    def reset_user(self, connection: ClientState) -> None:
        """Make a new or reset connection the default user's, if that needs no password."""
        connection.password_given = False
        self._become(connection, DEFAULT_NAME, self.accounts.open)

    def authenticate(self, connection: ClientState, name: bytes, password: bytes) -> bool:
        accepted = self.accounts.accepts(name, password)
        if self._dispatch.server.loading:  # the users replayed so far may be out of date
            accepted = accepted and name == DEFAULT_NAME and self.accounts.is_setting(password)
        if accepted:
            connection.password_given = True
            self._become(connection, name, True)
        else:
            context = b"multi" if connection.in_exec else b"toplevel"
            self._log_denial(connection, Reason.AUTH, context, b"AUTH", name)
        return accepted

    def _become(self, connection: ClientState, name: bytes, authenticated: bool) -> None:
        connection.user, connection.authenticated = name, authenticated
        connection.advanced_commands = connection.advanced_bytes = 0
        connection.parser.trusted = authenticated
        self.renew_guard(connection)

    def renew_guard(self, connection: ClientState) -> None:
        """Give a connection the policy that follows from its state."""
        guard = self.guard_of(connection.user) if connection.authenticated else UNAUTHENTICATED
        connection.guard = _WithoutScripts(guard) if connection.wants_debugger else guard
        connection.is_plain = False

    def guard_of(self, name: bytes) -> AccessPolicy | None:
        """Return the current policy for a user; None if everything is allowed."""
        user = self.accounts.user(name)
        if user is None:
            return UNAUTHENTICATED
        return None if user.unrestricted else permissions_of(user)

    def users_changed(self) -> None:
        """Apply changed users to all connections, after a log entry or a snapshot."""
        for connection in [*self._dispatch.connections.values()]:
            if self.accounts.user(connection.user) is None:
                self._disconnect(connection)
            else:
                self._become(connection, connection.user, connection.authenticated)
                if connection.subscriptions is not None and not self._may_listen(connection):
                    self._disconnect(connection)

    def recovered(self) -> None:
        """Check all connections once the state is recovered.

        Only now is it known whether the default user needs a password, and whether that is the configured
        one.
        """
        for connection in [*self._dispatch.connections.values()]:
            if not (connection.password_given and self.accounts.setting_counts):
                self.reset_user(connection)
        self.users_changed()

    def _may_listen(self, connection: ClientState) -> bool:
        user = self.accounts.user(connection.user)
        if user is None or connection.subscriptions is None:
            return False
        permissions = permissions_of(user)
        return all(
            permissions.may_subscribe([channel], patterns=kind is Kind.PATTERN)
            for kind, channels in connection.subscriptions.items()
            for channel in channels
        )

    def _disconnect(self, connection: ClientState) -> None:
        """Close a connection, after the reply that it is owed.

        This may be the reply to its user's deletion.
        """
        log.info(
            "closing %s: user %s was deleted or may no longer use its subscriptions",
            connection.address,
            decode_text(connection.user),
        )
        self._become(connection, DEFAULT_NAME, False)
        future = connection.future
        if connection.pending or (future is not None and not future.waits):
            connection.closing = True
        else:
            connection.kill()

    # -- requests

    def run(self, connection: ClientState, requests: list[Request], readable: bool) -> None:
        """Run requests as `Dispatch.run` does, with errors in place of those that are not allowed."""
        later = len(connection.backlog)
        rest = deque(requests)
        while rest:
            if connection.guard is None:
                taken = list(rest)
                rest.clear()
            else:
                taken = self._checked(connection, connection.guard, rest)
            self._dispatch.run_allowed(connection, taken, readable)
            if connection.postpone_if_waiting(rest, later):
                return

    def _checked(self, connection: ClientState, guard: AccessPolicy, rest: deque[Request]) -> list[Request]:
        """Remove and return the first requests, up to one that may change the connection's guard."""
        taken: list[Request] = []
        while rest:
            args = rest.popleft()
            try:
                row = find(args)
            except CommandError:
                taken.append(args)  # the dispatcher rejects an invalid command itself
                continue
            refusal = guard.refusal(row, args)
            if refusal is not None:
                self._refused(connection, refusal[1])
                taken.append(Refused.because(refusal[0]))
                continue
            taken.append(args)
            if row.changes_guard:
                break
        return taken

    def refusal_at_exec(self, connection: ClientState, row: Command, args: Args) -> CommandError | None:
        """Return why a command of a transaction is no longer allowed, or None."""
        if connection.guard is None:
            return None
        refusal = connection.guard.refusal(row, args)
        if refusal is None:
            return None
        error, denial = refusal
        self._refused(connection, denial)
        return error if denial is None else CommandError(_CHANGED_MEANWHILE + _WHY[denial.reason])

    def rights_of(self, connection: ClientState) -> Permissions | None:
        """Return the current permissions for a client's scripts; None if everything is allowed."""
        if connection.guard is None:
            return None
        user = self.accounts.user(connection.user)
        if user is not None and user.unrestricted:
            return None
        return permissions_of(user or User(connection.user))

    def refusal_on_waking(self, connection: ClientState, row: Command, args: Args) -> CommandError | None:
        """Return why a command that has waited is no longer allowed, or None.

        A client of another node has its guard there, which allowed the command before it had to wait here.
        """
        guard = self.guard_of(connection.user)
        refusal = None if guard is None else guard.refusal(row, args)
        if refusal is None:
            return None
        self._refused(connection, refusal[1])
        return refusal[0]

    def _refused(self, connection: ClientState, denial: Denial | None) -> None:
        if denial is not None:
            context = b"multi" if connection.transaction is not None else b"toplevel"
            self._log_denial(connection, denial.reason, context, denial.object, denial.user)

    def _log_denial(
        self, connection: ClientState, reason: Reason, context: bytes, what: bytes, user: bytes
    ) -> None:
        now_ms = time.time_ns() // 1_000_000
        self.accounts.log.add(reason, context, what, user, line_of(connection), now_ms)
