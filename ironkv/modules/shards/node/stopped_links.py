"""How a shard rejects a proxy's request for a hash slot that the shard does not currently serve.

Instead of replying with MOVED, the node *stops the link*: it sends a special notice, and runs no further
requests from that connection. The proxy then routes all its unanswered requests again. An ordinary error
reply would be wrong for three reasons:

- Suppose that `SET k 1` gets an error because its slot is moving, and that the move is then cancelled. The
  next request in the pipeline, `SET k 2`, could succeed. The proxy would then retry `SET k 1`, and so reverse
  the order of the writes.
- With each write of a proxy, the node also logs the replies to the requests before it, so that the proxy can
  fetch them after a failover. If a write followed the rejected request, the MOVED would be logged in this
  way. After a failover, the proxy could pass it on to the application as that request's result.
- A Lua script can return any error, even after it has written data, so the proxy could not trust an error to
  mean that nothing happened. A script cannot send the notice.
"""

from functools import partial
from typing import Final

from ironkv.errors import NotAvailable
from ironkv.features.connection_restore import Restoring
from ironkv.features.proxied_clients import is_routed
from ironkv.resp.proxy_notices import STOP_NOTICE
from ironkv.server.client import Client
from ironkv.server.states import Verdict
from ironkv.state.commands.table import Args, Command

CLOSE_AFTER_S: Final = 2.0
"""Seconds after which a stopped link is closed, if the proxy has not done so.

Closing it at once would reset a connection on which the proxy is still sending, and could destroy the notice.
"""


def stop_if_routed(client: Client, verdict: Verdict) -> Verdict:
    """Return `verdict`, or an action that stops the link if `verdict` is a temporary error for a proxy.

    `verdict` is the result of checking a request's slots, and temporary errors are those such as MOVED and
    TRYAGAIN. IRONKV RESTORE, by which a proxy sets up the state of a connection, never stops the link. It
    gets the plain error, because that command fails as a whole anyway.
    """
    if isinstance(verdict, NotAvailable) and is_routed(client) and client.state(Restoring) is None:
        return stop_link
    return verdict


def stop_link(client: Client, command: Command, args: Args) -> bool:
    """Tell the proxy, behind all earlier replies, that no further request runs. This is an `Executor`."""
    if not client.pending:
        client.push(STOP_NOTICE)
        client.push_own()
        client.suspend("stopped link")
        client.clients.group.scheduler.call_later(CLOSE_AFTER_S, partial(_close, client))
    return False


def _close(client: Client) -> None:
    if not client.lost:
        client.close_after_replies()
