"""Outages at a node: holds new writes, and closes the waiting clients that have hung up.

`request_rules.outage` has the rules. The requests themselves wait wherever they are: the leader's new writes
at a gate, reads for a ReadIndex round, forwarded requests in the `Forwarder`, and a former leader's own
writes in their batches. Closing the connection drops them in all of these places, unless a batch commits.
"""

from __future__ import annotations

from ironkv.features.pause import WritesPaused
from ironkv.request_rules.outage import READ_S, is_for_operators
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.state.commands.table import WRITE, Args, Command


class PausedForCommit(WritesPaused):
    """Gate that keeps new writes out of the log while the leader cannot commit its earlier entries."""

    def _delays(self, command: Command, args: Args) -> bool:
        return command.route is WRITE and command.name != "EXEC"


class Outages(Feature):
    """The clients whose requests wait because this node knows no leader, or the leader cannot commit."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._watch = self.group.leader_watch
        self._gate = PausedForCommit(self.group)
        self.group.cron.every(0.0, self._follow_outage)

    def _follow_outage(self) -> None:
        if self.group.leading and self._watch.writes_wait_for_commit:
            self.server.clients.close_gate(self._gate)
        else:
            self.server.clients.open_gate(self._gate)
        if self._watch.is_outage:
            self._close_hung_up()

    def _is_waiting(self, client: Client) -> bool:
        """Return whether an application waits for the end of an outage. A proxy drops its clients itself."""
        if client.fd < 0 or client.is_proxied or is_for_operators(client.last_command):
            return False
        if not client.pending and client.waits_for in (None, self.server.reads.budget):
            return False
        return self.group.leader() is None or self.group.cron.now_s - client.last_active >= READ_S

    def _close_hung_up(self) -> None:
        for client in [each for each in self.server.clients.by_id.values() if each.has_hung_up]:
            if self._is_waiting(client):
                client.close_instead()
                client.forget()  # the outage may end before the event loop reports the close

    def waiting_clients(self) -> int:
        """Return the number of clients that wait because there is no leader, or it cannot commit."""
        if self.group.loading or (self.group.leader() is not None and not self._watch.writes_wait_for_commit):
            return 0
        return sum(map(self._is_waiting, self.server.clients.by_id.values()))

    @reports("clients")
    def _info(self) -> Fields:
        yield "ironkv_clients_waiting_for_leader", self.waiting_clients()
