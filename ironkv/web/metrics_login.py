"""The login of `/metrics`, which adds the names of queues to the page.

The page shows whether a password is right. So a login counts against the same rate limit as AUTH, and a wrong
one is entered into ACL LOG.
"""

from typing import TYPE_CHECKING

from ironkv.state.commands.acl.permissions import Reason, permissions_of
from ironkv.state.commands.table import find
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.node.node import Node


def may_see_names(node: Node, user: bytes, password: bytes, client: str) -> bool:
    """Return whether this is the password of a user who may run INFO. `client` is from `client_address`."""
    if node.group.loading or node.server.catch_up.may_lack_password:
        return False
    if not node.features.rate_limits.admits_login(client.partition(":")[2]):
        return False
    accounts = node.features.authorizer.accounts
    account = accounts.user(user)
    if account is None or not node.features.authorizer.accepts(user, password):
        line = f"addr={client} cmd=/metrics".encode()
        accounts.log.add(Reason.AUTH, b"toplevel", b"AUTH", user, line, int(clock.wall_ms()))
        node.features.audit.record_refusal(user, client, "HTTP", "WRONGPASS")
        return False
    # A user without a password may rely on protected mode, on `server.bind` or on client certificates, and
    # none of these guards the HTTP port.
    return not account.nopass and permissions_of(account).denial(find([b"INFO"]), [b"INFO"]) is None
