"""Loading: rejects most commands with LOADING while this node's data cannot be used.

The check is a *gate*, which every request must pass before it runs. The gate is active in three cases:

- The node is recovering its data from disk.
- The node suspects that its data differs from that of the other replicas. Comparing them usually takes a
  moment, so until then, the requests of applications wait instead, unless another node could serve them.
- The node has just started, and may not yet have applied the log entry that sets a password
  (`startup_catch_up`). After a power failure, for example, the first node to restart cannot apply its last
  entries until a majority is back. Without the gate, it would serve any client without a password in that
  time. The same holds for a node that has just joined, until it has received the cluster's users.
"""

from typing import Final

from ironkv.errors import LOADING, WAITING, NotAvailable
from ironkv.replication.reads.startup_catch_up import StartupCatchUp
from ironkv.request_rules.outage import is_for_operators
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import LOCAL, Args, Command
from ironkv.state.commands.traits import OwnTrait

_NOT_BEFORE_USERS: Final = frozenset({"transaction", "pubsub"})
"""ACL categories of commands that change a connection's state, which would outlast the authentication."""

REPORTS_ROLES: Final = OwnTrait("reports_roles")
"""Whether a loading node serves this administrative command, because INFO reports the same."""


class LoadingGate(Gate):
    """Gate that passes only the requests that do not need the state."""

    def __init__(self, clients: Clients, catch_up: StartupCatchUp) -> None:
        self._clients = clients
        self._catch_up = catch_up
        catch_up.ended.subscribe(self._follow)
        clients.group.events.serving_changed.subscribe(self._follow)
        clients.group.events.role_changed.subscribe(self._follow)
        self._follow()

    def _follow(self) -> None:
        clients = self._clients
        if clients.group.is_serving and not self._catch_up.may_lack_password:
            clients.open_gate(self)
        else:
            clients.close_gate(self)
            clients.release(self)  # those that have waited for a comparison may now get LOADING

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        # The state may be back before the client's next request. So MULTI passes, and the transaction fails
        # as a whole. Otherwise its remaining commands would run one by one.
        is_served = command.name == "MULTI" or command.aborts_multi or _is_for_anybody(command)
        if is_served:
            return command
        group = self._clients.group
        may_wait = group.leading or group.settings.forwards
        if may_wait and group.awaits_comparison and not (command.is_poll or is_for_operators(command)):
            return None
        reason = group.waits_for_operator
        return NotAvailable(WAITING + reason) if reason else LOADING


def _is_for_anybody(command: Command) -> bool:
    """Return whether a command is safe to serve while the ACL users are not loaded yet.

    Until they are loaded, every client counts as the default user, although that user may turn out to need a
    password. So the command must not change the node, watch other clients (MONITOR), or report more than the
    node's own status.
    """
    if command.route is not LOCAL or "loading" not in command.flags:
        return False
    if command.acl_categories & _NOT_BEFORE_USERS:
        return False
    if command.name == "CLIENT|TRACKING":  # with BCAST, the client would get the names of all keys for good
        return False
    return "admin" not in command.flags or REPORTS_ROLES in command.own_traits
