"""Rejects reads during a migration from Redis, while the keys are incomplete or may be out of date.

`MigrationReadGate` is a *gate*: a check that every request must pass before it runs.

- During a full sync, reads get LOADING, because a key that has not arrived yet would look deleted.
- If the Redis server is unreachable or the migration has stopped, reads get MASTERDOWN, unless the client has
  accepted stale reads with READONLY.

A Redis replica gives the same two errors, the second with `replica-serve-stale-data no`. Both conditions are
part of the replicated state. A lagging node does not reject a read immediately, but first catches up and
checks again, so all nodes give the same answer. See DESIGN.md.
"""

from collections.abc import Callable
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.modules.migration.state.migration import MIGRATION, Phase
from ironkv.server.client import Client
from ironkv.server.server import Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import READ, Args, Command
from ironkv.state.keyspace.observers import Observer
from ironkv.state.tables.table import Table

COPYING: Final = "LOADING the cluster is copying the keys of a Redis server: see INFO migration"
"""The text is not that of a node which loads its state, so the proxy does not look for another node."""
SOURCE_LOST: Final = (
    "MASTERDOWN the cluster has lost the Redis server that it follows, so its keys may be out of date: "
    "see INFO migration"
)
STOPPED: Final = "MASTERDOWN the migration has stopped, so the keys may be out of date: see INFO migration"


class MigrationReadGate(Gate, Observer):
    """Gate in front of all clients, for as long as there is a migration."""

    def __init__(self, server: Server, transfer_begins: Callable[[], bool]) -> None:
        """Create the gate, which is active whenever the cluster is migrating.

        `transfer_begins` returns whether this node is about to start a full sync, which first deletes all
        keys. Reads are rejected from that moment on, even before the deletion is applied. That is because a
        script, or a read that is pipelined after a write, runs some time after it has passed the gate, and
        might by then find the keys gone.
        """
        self._clients = server.clients
        self._reads = server.reads
        self._group = server.group
        self._transfer_begins = transfer_begins
        self._group.keyspace.observers.add(self, tables=[MIGRATION])
        self.table_changed(MIGRATION)

    def table_changed(self, table: Table[Any]) -> None:
        if MIGRATION.of(self._group.keyspace) is None:
            self._clients.open_gate(self)
        else:
            self._clients.close_gate(self)

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if self._refusal(client) and _reads_keys(command):
            return self._refuse
        return command

    def _refuse(self, client: Client, command: Command, args: Args) -> bool:
        """Reject a read, but only after confirming that this node has applied all committed entries.

        A lagging follower may not know yet that the migration has finished, and would reject a read that the
        client has sent after the migration. Returns True once the read is rejected. Returns False if the read
        must wait, and it then passes the gate again.
        """
        if client.pending:
            return False
        may_wait = command.route is READ or command.needs_current_state
        if may_wait and not self._reads.is_current_for(client):
            return False
        refusal = self._refusal(client) or COPYING  # the link's thread may have just finished a transfer
        client.refuse(command, args, CommandError(refusal))
        return True

    def _refusal(self, client: Client) -> str:
        """Return the error for this client's reads; empty if the client may read."""
        state = MIGRATION.of(self._group.keyspace)
        if state is None:
            return ""
        if state.phase in (Phase.CONNECTING, Phase.TRANSFER) or self._transfer_begins():
            return COPYING
        if client.readonly:
            return ""
        if state.phase is Phase.STOPPED:
            return STOPPED
        return SOURCE_LOST if state.lost_at_ms else ""


def _reads_keys(command: Command) -> bool:
    if command.name == "DBSIZE":  # operators watch a transfer with it
        return False
    return command.runs_lua or (command.route is READ and "readonly" in command.flags)
