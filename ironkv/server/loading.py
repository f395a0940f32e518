"""Loading: the gate in front of all clients while the state is being recovered, or is suspect."""

from __future__ import annotations

from typing import Final

from ironkv.commands.table import LOCAL, Args, Command
from ironkv.errors import LOADING
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.states import Gate, Verdict

_NOT_BEFORE_USERS: Final = frozenset({"transaction", "pubsub"})
"""ACL categories of commands that change a connection's state, which would outlast the authentication."""


class Loading(Gate):
    """Gate that passes only the requests that do not need the state."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        clients.group.events.serving_changed.subscribe(self._follow)
        self._follow()

    def _follow(self) -> None:
        clients = self._clients
        (clients.open_gate if clients.group.is_serving else clients.close_gate)(self)

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        # The state may be back before the client's next request. So MULTI passes, and the transaction fails
        # as a whole. Otherwise its remaining commands would run one by one.
        is_served = command.name == "MULTI" or command.aborts_multi or _is_for_anybody(command)
        return command if is_served else LOADING


def _is_for_anybody(command: Command) -> bool:
    """Return whether a command is served before the users are recovered.

    Until then every client is the default user, which may turn out to have a password. So the command must
    not change the node, watch other clients (MONITOR) or report more than the node's own state.
    """
    if command.route is not LOCAL or "loading" not in command.flags:
        return False
    if command.acl_categories & _NOT_BEFORE_USERS:
        return False
    return "admin" not in command.flags or command.reports_roles
