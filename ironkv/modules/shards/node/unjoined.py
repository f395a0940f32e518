"""Makes an empty cluster with `cluster.sharded` reject requests for keys until it has become a shard.

If all nodes of a shard lose their disks, they start as a new, empty cluster at the same addresses, and
clients keep sending them that shard's requests. Without this check, clients would read nil for keys that
should exist, and write to a cluster that no other shard knows. The setting is the only sign that the cluster
should be a shard, because it alone survives the loss of the disks. A new Redis Cluster node without slots
rejects requests in the same way.
"""

import logging
from typing import Final

from ironkv.features.cluster.topology import SHOWS_TOPOLOGY
from ironkv.modules.shards.node.gate import needs_slots
from ironkv.modules.shards.node.stopped_links import stop_if_routed
from ironkv.modules.shards.state.former_sharding import FORMER_SHARDING
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.slot_checks import NO_OWNER
from ironkv.state.commands.table import Args, Command

log = logging.getLogger(__name__)

LOOK_S: Final = 1.0
"""Interval at which a node behind this gate looks for keys."""


class Unjoined(Gate):
    """Request check that answers CLUSTERDOWN while the cluster is empty and is not a shard.

    A cluster that has keys is exempt. So an operator can set `cluster.sharded` on a cluster that is in use,
    before making it the first shard. A cluster that has run SHARDS DISABLE is exempt too, even if it is
    empty, because its record of that command proves that it has not lost its disks.
    """

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._group = clients.group
        self._has_reported = False
        if self._group.settings.cluster.sharded:
            clients.close_gate(self)
            self._group.cron.every(LOOK_S, self.follow)

    @property
    def refuses(self) -> bool:
        """Whether this gate currently refuses requests for keys."""
        keyspace = self._group.keyspace
        if SHARDING.of(keyspace) is not None or FORMER_SHARDING.of(keyspace) is not None:
            return False
        return self in self._clients.gates and not any(map(len, keyspace.used()))

    def follow(self) -> None:
        """Remove the gate once it is no longer needed. Until then, let the leader log one warning."""
        if not self.refuses:
            self._clients.open_gate(self)
        elif self._group.leading and self._group.driver.settled and not self._has_reported:
            self._has_reported = True
            log.warning(
                "cluster.sharded is set, but this cluster is not a shard, so it serves no keys. If it is "
                "new, add it with `ironkv shards add ADDRESS --host FIRST_SHARD`. If it has lost its disks, "
                "restore it"
            )

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if (
            SHOWS_TOPOLOGY in command.own_traits
        ):  # another member may have sent a map. Without one, the handler refuses
            return command
        if needs_slots(command, args) and self.refuses:
            return stop_if_routed(client, NO_OWNER)
        return command
