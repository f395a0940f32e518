"""Outages at a node: holds new writes, and drops the requests of the waiting clients that have hung up.

`request_rules.outage` has the rules. The requests themselves wait wherever they are: the leader's new writes
at a gate, those that it has accepted in their batches, reads for a ReadIndex round, and forwarded requests in
the `Forwarder`. Closing the connection drops them in all of these places, unless they are in the log.

Held writes are released in only one place, `Outages._follow_outage`, right after it has dropped those of the
clients that have left. Suppose that a client gives up while the event loop is busy applying a long script.
If the commit of that script released the writes, the client's INCR would be logged before the node had read
the end of the connection.
"""

from typing import Final

from ironkv.errors import NotAvailable
from ironkv.features.pause import WritesPaused
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.request_rules.outage import FAILOVER_S, READ_S, is_for_operators
from ironkv.server.client import Client
from ironkv.server.connection import Connection
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.state.commands.table import WRITE, Args, Command

DROPPED: Final = NotAvailable("CLUSTERDOWN the client has left during an outage, and nothing was done")
"""Outcome of a dropped write. The client has gone, so only the audit log and the statistics see it."""


class PausedForCommit(WritesPaused):
    """Gate that keeps new writes out of the log while the leader cannot commit its earlier entries."""

    def _delays(self, command: Command, args: Args) -> bool:
        return command.route is WRITE and command.name != "EXEC"


class Outages(Feature):
    """The clients whose requests wait because of an outage of the cluster, or of this node alone."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._watch = self.group.leader_watch
        self._gate = PausedForCommit(self.group)
        self._stuck_since_s: float | None = None
        """Monotonic time since which this node `_is_stuck` at `_progress`; None if it is not."""
        self._progress = 0, 0
        """Applied index, and number of finished long scripts. A script that only reads applies no entry."""
        self._dropped: set[ReplyReceiver] = set()
        """Clients whose writes were dropped in this outage, so that no batch is searched for them again."""
        self.group.cron.every(0.0, self._follow_outage)

    def _follow_outage(self) -> None:
        group = self.group
        now_s = group.cron.now_s
        # The entry that has ended an outage may itself have blocked the event loop for seconds.
        was_outage = self._stuck_since_s is not None and now_s - self._stuck_since_s >= FAILOVER_S
        progress = group.machine.applied, group.ended_pins
        if not self._is_stuck:
            self._stuck_since_s = None
        elif self._stuck_since_s is None or self._progress != progress:
            self._stuck_since_s = now_s - self._watch.commit_wait_ms / 1000
        self._progress = progress

        if was_outage or self._watch.is_outage:
            self._close_hung_up(is_last_look=not self._is_stuck)
            self._drop_unlogged()
        else:
            self._dropped.clear()
        self._hold_writes(group.leading and self._watch.writes_wait_for_commit)

    @property
    def _is_stuck(self) -> bool:
        """Whether requests wait at this node for something that may take any time.

        The cluster need not be in an outage. For example, only the disk of this follower may hang.
        """
        group = self.group
        return (
            self._watch.writes_wait_for_commit
            or group.abort_pin is not None
            or group.is_suspect
            or group.leader() is None
            or group.reads.is_behind(group.machine.applied)
        )

    def _hold_writes(self, is_held: bool) -> None:
        clients = self.server.clients
        self.group.proposals.hold(is_held)
        if is_held:
            clients.close_gate(self._gate)
        elif self._gate in clients.gates:
            clients.open_gate(self._gate)
            self.group.wake()

    def _is_waiting(self, client: Client) -> bool:
        """Return whether a client with a socket waits for the end of an outage."""
        if client.fd < 0 or is_for_operators(client.last_command):
            return False
        if not client.pending and client.waits_for in (None, self.server.reads.budget):
            return False
        return self.group.leader() is None or self.group.cron.now_s - client.last_active >= READ_S

    def _close_hung_up(self, *, is_last_look: bool) -> None:
        """Close the waiting clients that have hung up.

        The event loop reports a hang-up only after the data in front of it. So the last look before the
        requests run asks the kernel, which costs a system call for each waiting client.
        """
        clients = [each for each in self.server.clients.by_id.values() if is_last_look or each.has_hung_up]
        unlogged = self.group.proposals.waiting_origins() if clients else set()
        for client in clients:
            if not (self._is_waiting(client) and client.has_input_ended()):
                continue
            if client.is_proxied:  # after a half-close, the proxy may still want to learn the outcome
                if client in unlogged or not self._awaits_only_writes(client):
                    client.interrupt_group()
            else:
                client.close_instead()
                client.forget()  # the outage may end before the event loop reports the close

    def _awaits_only_writes(self, client: Client) -> bool:
        """Return whether a client that has ended its input waits for nothing but its submitted writes.

        If these are in the log, closing the link would stop none of them. It would only lose a reply that is
        too large to be stored, such as a job.
        """
        # At the end of the input, a blocked command is withdrawn unless it is popping.
        is_popping = client.future is not None and client.future.on_end_of_input is not None
        has_writes = bool(client.pending) or is_popping
        has_no_more = isinstance(client, Connection) and client.ending and not client.waiting_requests
        return self.group.leading and has_writes and has_no_more

    def _drop_unlogged(self) -> None:
        """Take the writes of closed connections out of the batches."""
        proposals = self.group.proposals
        origins = proposals.waiting_origins() - self._dropped
        gone = {each for each in origins if isinstance(each, Client) and each.lost}
        self._dropped |= gone
        if gone:
            proposals.drop(gone, DROPPED)

    def waiting_clients(self) -> int:
        """Return the number of applications that wait because there is no leader, or it cannot commit."""
        if self.group.loading or (self.group.leader() is not None and not self._watch.writes_wait_for_commit):
            return 0
        return sum(
            self._is_waiting(each) and not each.is_proxied for each in self.server.clients.by_id.values()
        )

    @reports("clients")
    def _info(self) -> Fields:
        yield "ironkv_clients_waiting_for_leader", self.waiting_clients()
