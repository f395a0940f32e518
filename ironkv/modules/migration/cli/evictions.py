"""Detects whether the cluster has evicted keys during `ironkv import` or `ironkv migrate --mode scan`.

A cluster that is at `maxmemory` answers each RESTORE with OK, but evicts other keys, so the copy would be
incomplete without any error. Every node counts evictions in INFO, but a restart resets its count to 0. So all
nodes are asked, and an eviction is detected as long as one node of its shard has not restarted.
"""

import contextlib
from collections.abc import Iterable

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import STATUS_S, ClusterClient, HostAndPort
from ironkv.admin.client.connection import ErrorReply, InvalidReply, info, maps
from ironkv.admin.client.shard_status import ShardingStatus
from ironkv.modules.migration.cli.import_target import run_batch


class EvictionWatch:
    """The counts of evicted keys at the beginning of a copy. The constructor raises Refused."""

    def __init__(self, cluster: ClusterClient) -> None:
        self._cluster = cluster
        members = _members(cluster)
        self._before = _counts([*members, cluster.access])
        self._reached = [node for node in members if (node.host, node.port) in self._before]

    def has_evicted(self, *, asks_all: bool = True) -> bool:
        """Return whether the cluster has evicted keys since this object was created.

        If `asks_all` is False, only the currently connected node is asked. That avoids waiting for an
        unreachable node while the application's writes are paused.
        """
        counts = _counts([*(self._reached if asks_all else ()), self._cluster.access])
        # A node that has restarted counts from 0 again, so a lower count also stands for evictions.
        return any(count not in (0, self._before.get(address)) for address, count in counts.items())


def _counts(nodes: Iterable[Access]) -> dict[HostAndPort, int]:
    """Return `evicted_keys` of the nodes that answer."""
    counts = {}
    for node in nodes:
        with (
            contextlib.suppress(OSError, ErrorReply, InvalidReply),
            node.connect(timeout=STATUS_S) as client,
        ):
            counts[node.host, node.port] = int(info(client.call("INFO", "stats")).get("evicted_keys", 0))
    return counts


def _members(cluster: ClusterClient) -> list[Access]:
    """Return the nodes of all shards; none if the user may not ask."""
    shards, members = run_batch(cluster, 0, [[b"SHARDS", b"STATUS"], [b"RAFT", b"MEMBERS"]])
    login = cluster.access
    if not isinstance(shards, ErrorReply):
        found = ShardingStatus.of(shards).shards
        return [login.for_node(each.host, each.port, each.id) for shard in found for each in shard.members]
    if not isinstance(members, ErrorReply):
        return [login.for_node(each["host"], each["port"], each["id"]) for each in maps(members)]
    return []
