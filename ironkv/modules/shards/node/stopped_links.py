"""Stopped links: how a shard refuses a proxy's request for a slot that it does not serve at the moment.

The node sends a notice in place of the reply, and runs no further request of that connection. The proxy then
routes all its open requests again. An ordinary error would not do, for three reasons:

- A later write to the same key could still pass, because the move may be cancelled in between. The proxy
  would then repeat the earlier write behind the later one.
- The receipt of a later write would keep the error as a final reply, and the application would see it.
- A script can return any error after it has written, but it cannot send a notice.
"""

from __future__ import annotations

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
    """Return the verdict of a gate, but stop the link of a proxy in place of a refusal that may pass.

    IRONKV RESTORE gets the refusal, because it fails as a whole anyway.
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
