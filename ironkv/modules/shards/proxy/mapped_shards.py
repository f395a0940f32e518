"""Keeps the proxy's copy of the slot map up to date, with a `ProxyShard` for each shard in the map.

The proxy polls all nodes, and a node's answer includes its map if that is newer than the proxy's. So the
proxy does not depend on any particular node. A cluster without shards has no map, and is treated as a single
shard, the *first shard*. In a sharded cluster, the first shard is the one that manages the map.

The map is only a hint. Each shard checks every request itself, and stops the connection if the proxy has sent
a request to the wrong shard (`modules.shards.node.gate`). So an outdated map costs time, but never lets a
request run in the wrong place.
"""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from ironkv.message_pack import Mismatch, unpacker_of
from ironkv.modules.shards.proxy.routing_table import RoutingTable
from ironkv.modules.shards.state.shard_map import Shard, ShardMap
from ironkv.proxy.cluster.known_shards import KnownShards
from ironkv.proxy.cluster.leader_tracker import MapReport
from ironkv.proxy.cluster.link import NodeAddress, ProxyNetwork
from ironkv.proxy.cluster.shard import ProxyShard
from ironkv.state.slots import SLOTS

log = logging.getLogger(__name__)

ASK_AGAIN_S: Final = 1.0
"""Seconds between two requests for the same map while no node of some shard answers.

A node may have named the wrong port, because it learns the TLS ports of other shards later than the map.
"""
_decode_map: Final = unpacker_of(ShardMap)


class MappedShards(KnownShards):
    """The shards of the newest slot map that the proxy has seen."""

    def __init__(
        self,
        network: ProxyNetwork,
        seeds: Iterable[NodeAddress],
        failover_timeout_s: float,
        on_leader_change: Callable[[], None],
        on_confirmed: Callable[[], None],
        on_shards_change: Callable[[], None],
    ) -> None:
        super().__init__(network, seeds, failover_timeout_s, on_leader_change, on_confirmed, on_shards_change)
        self._without_map = RoutingTable(b"", [self.first], [self.first] * SLOTS)
        self.table = self._without_map
        """The newest map. Each version is a new object."""
        self.generation = 0
        """Number of times that `all` has changed."""
        self._map: ShardMap | None = None
        self._removed: list[ProxyShard] = []
        """Shards that have left the map. They are polled until no client has a request group open there."""
        self._first_cluster = 0
        self._first_applied = 0
        """Id and highest applied index of the first shard's cluster, as its nodes have reported them."""
        self._now = 0.0
        self._ask_again_at = 0.0

    def tick(self, now: float, describe: Callable[[], bytes]) -> None:
        """Poll the nodes if it is time, and let go of removed shards that nobody needs any more."""
        self._now = now
        label = self.label
        if label and now >= self._ask_again_at and not all(shard.tracker.nodes() for shard in self.all):
            label = b""  # so the nodes send the map again
        for shard in [*self._removed]:
            if not shard.is_used:
                shard.close()
                self._removed.remove(shard)
        for shard in [*self.all, *self._removed]:
            shard.tick(now, describe, label)

    def close(self) -> None:
        for shard in [*self.all, *self._removed]:
            shard.close()

    # -- following the map

    def _on_report(self, report: MapReport) -> None:
        """Adopt the slot map from a node's answer to a poll, unless the proxy already has a newer one.

        Normally the map with the higher version is newer. But sharding can be turned off and on again, which
        removes the map and then creates one with a new id. Versions cannot tell which of two maps with
        different ids is newer, or whether a map was removed. For these decisions, the proxy believes the node
        of the first shard that has reported the highest applied log index.
        """
        is_newest = False
        if report.is_first and report.applied:
            if report.cluster == self._first_cluster:
                is_newest = report.applied >= self._first_applied
            else:
                # An empty cluster at the addresses of a lost first shard must not disable routing. It would
                # get the keys of all shards.
                is_newest = self._map is None or bool(report.shard)
            if is_newest:
                self._first_cluster = report.cluster
                self._first_applied = report.applied
        if not report.shard:
            if is_newest and self._map is not None:
                self._adopt(None)
            return
        if not report.encoded_map:
            return
        try:
            offered = _decode_map(report.encoded_map)
        except ValueError, Mismatch:
            return
        known = self._map
        if known is None or known.id != offered.id:
            # If all seeds belong to other shards, only their map leads to the first one.
            if is_newest or (known is None and not self._first_applied):
                self._adopt(offered)
        elif offered.version > known.version:
            self._adopt(offered)
        elif offered.version == known.version:
            self._ask_again_at = self._now + ASK_AGAIN_S
            self._suggest_members(offered)

    def _adopt(self, shard_map: ShardMap | None) -> None:
        before = self.table
        self._map = shard_map
        self._ask_again_at = self._now + ASK_AGAIN_S
        if shard_map is None:
            self._use(self._without_map)
            log.info("the cluster is no longer sharded")
        else:
            self._use(self._table_of(shard_map))
            self._suggest_members(shard_map)
            if self.all != before.shards or not before.label:
                log.info("the shards are %s", ", ".join(shard.name for shard in shard_map.shards))
        if self.all != before.shards:
            self._removed = [shard for shard in [*self._removed, *before.shards] if shard not in self.all]
            self.generation += 1
        if self.all != before.shards or not before.label:
            self._on_shards_change()

    def _use(self, table: RoutingTable) -> None:
        self.table = table
        self.all = table.shards
        self.label = table.label

    def _shard_for(self, listed: Shard) -> ProxyShard:
        for shard in [*self.all, *self._removed]:
            if shard.key == listed.token:
                return shard
        shard = self._make_shard((), listed.token)
        shard.tracker.begin_at(self._now)
        return shard

    def _table_of(self, shard_map: ShardMap) -> RoutingTable:
        shards = [self.first, *map(self._shard_for, shard_map.shards[1:])]
        owners = [self.first] * SLOTS
        for shard, listed in zip(shards, shard_map.shards, strict=True):
            for first, last in listed.slots:
                owners[first : last + 1] = [shard] * (last + 1 - first)
        label = b"%b:%d" % (shard_map.id, shard_map.version)
        return RoutingTable(label, shards, owners, shard_map.moves)

    def _suggest_members(self, shard_map: ShardMap) -> None:
        for shard, listed in zip(self.all, shard_map.shards, strict=True):
            # The first shard needs these addresses only if the seeds belong to other shards.
            if shard is not self.first or not shard.tracker.nodes():
                shard.tracker.suggest(NodeAddress(each.host, each.port, each.id) for each in listed.members)
