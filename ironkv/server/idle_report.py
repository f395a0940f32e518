"""Tells the Raft core whether this node serves any client.

A subscriber, a tracking client or a READONLY reader of a follower waits for what that follower applies. A
follower without clients may get and apply its entries in batches instead, which takes far less CPU time
(`raft.spares`). Any connection counts as a client, unless it only carries the polls of a proxy.
"""

from ironkv.server.client import Client
from ironkv.server.clients import Clients


class IdleReport:
    """Keeps `RaftCore.set_idle` up to date."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._group = clients.group
        clients.connected.subscribe(self._on_connect)
        clients.group.cron.every(0.0, self._update)

    def _on_connect(self, client: Client) -> None:
        if not self._group.loading:
            self._group.driver.core.set_idle(False)
            self._group.wake()

    def _update(self) -> None:
        self._group.driver.core.set_idle(all(map(_only_polls, self._clients.by_id.values())))


def _only_polls(client: Client) -> bool:
    return client.last_command is not None and client.last_command.is_poll
