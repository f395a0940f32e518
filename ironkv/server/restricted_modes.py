"""Restricted modes: serve only some commands to subscribers, and to all clients while the node is loading."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ironkv.commands.table import LOCAL, Command, find
from ironkv.commands.transactions import ABORTED
from ironkv.errors import LOADING, CommandError, NotAvailable, ReplyError
from ironkv.resp.parser import Request

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch

_NOT_BEFORE_USERS: Final = frozenset({"transaction", "pubsub"})
"""ACL categories of commands that change a connection's state, which would outlast the authentication."""


def run_subscriber(dispatch: Dispatch, connection: ClientState, requests: list[Request]) -> None:
    """Run requests of a RESP2 connection that has subscriptions."""
    rest = iter(requests)
    for args in rest:
        try:
            row = find(args)
        except CommandError as error:
            connection.answer(error)
            continue
        if row.for_subscribers:
            dispatch.answer_local(connection, row, args)
        else:
            if row.name == "EXEC":
                connection.discard()
            connection.answer(_not_for_subscribers(row))
        if connection.closing:
            return
        if connection.subscriptions is None:
            if following := list(rest):
                dispatch.run(connection, following)
            return


def run_loading(dispatch: Dispatch, connection: ClientState, requests: list[Request]) -> None:
    """Run the requests that do not need the state, while it must not be used. Reject the others.

    The state may be back before the client's next request. So a transaction stays open and fails as a whole:
    otherwise its remaining commands would run one by one.
    """
    if connection.pending:  # some commands change the format of replies
        connection.backlog.extendleft(reversed(requests))
        return
    rest = iter(requests)
    for args in rest:
        try:
            row = find(args)
        except CommandError as error:
            _reject(connection, error)
            continue
        if connection.transaction is not None and row.name == "EXEC":
            connection.discard()
            connection.answer(NotAvailable(f"{ABORTED}: {LOADING}"))
        elif _is_served(connection, row):
            guard = connection.guard
            dispatch.answer_local(connection, row, args)
            if connection.guard is not guard:
                if following := list(rest):
                    dispatch.run(connection, following)
                return
            if connection.closing:
                return
        else:
            _reject(connection, LOADING)


def _reject(connection: ClientState, error: ReplyError) -> None:
    if connection.transaction is not None:
        connection.transaction.flawed = True
    connection.answer(error)


def _is_served(connection: ClientState, row: Command) -> bool:
    if connection.transaction is not None:
        return row.aborts_multi
    return row.name == "MULTI" or _is_for_anybody(row)


def _is_for_anybody(row: Command) -> bool:
    """Return whether a command is served before the users are recovered.

    Until then every client is the default user, which may turn out to have a password. So the command must
    not change the node, watch other clients (MONITOR) or report more than the node's own state.
    """
    if row.route is not LOCAL or "loading" not in row.flags or row.acl_categories & _NOT_BEFORE_USERS:
        return False
    return "admin" not in row.flags or row.reports_roles


def _not_for_subscribers(row: Command) -> CommandError:
    begin = "EXECABORT Transaction discarded because of:" if row.name == "EXEC" else "ERR"
    return CommandError(
        f"{begin} Can't execute '{row.lower_name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
        "RESET are allowed in this context"
    )
