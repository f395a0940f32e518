"""Outages at a node: counts the clients that wait for a leader, and closes those that have hung up.

`request_rules.outage` has the rule. The requests themselves wait wherever they are: reads for a ReadIndex
round, forwarded requests in the `Forwarder`, and a former leader's own writes in their batches. Closing the
connection drops them in all of these places.
"""

from __future__ import annotations

from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server


class Outages(Feature):
    """The clients whose requests wait because this node knows no leader."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.group.cron.every(0.0, self._close_hung_up)

    def _is_waiting(self, client: Client) -> bool:
        is_suspended = client.waits_for not in (None, self.server.reads.budget)
        return bool(client.pending or is_suspended) and client.waits_in_outage(client.last_command)

    def _close_hung_up(self) -> None:
        if not self.group.leader_watch.is_outage:
            return
        for client in [each for each in self.server.clients.by_id.values() if each.has_hung_up]:
            if self._is_waiting(client):
                client.close_instead()
                client.forget()  # a leader may appear before the event loop reports the close

    def waiting_clients(self) -> int:
        """Return the number of clients that wait because this node knows no leader."""
        if self.group.loading or self.group.leader() is not None:
            return 0
        return sum(map(self._is_waiting, self.server.clients.by_id.values()))

    @reports("clients")
    def _info(self) -> Fields:
        yield "ironkv_clients_waiting_for_leader", self.waiting_clients()
