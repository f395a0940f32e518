"""Peers: the nodes as Redis Cluster and Sentinel clients expect them, one master and its replicas.

While no leader is known, the last one is shown as master. Redis does the same until a failover has ended.
Clients that find no owner of the slots give up. Clients that cannot reach the owner retry.
"""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from ironkv.features.cluster.status import is_master, raft_status
from ironkv.replication.group import Group
from ironkv.state.tables.shard_map import ALL_SLOTS, Ranges


class Peer(NamedTuple):
    """Node of the cluster, as this node sees it."""

    name: str
    id: bytes
    """Permanent identifier, the same on all nodes: 40 hex digits."""
    host: str
    port: int
    cluster_port: int
    is_me: bool
    is_master: bool
    votes: bool
    online: bool
    offset: int
    """Index of the newest log entry that the node is known to have, 0 if unknown."""
    lag_ms: int


class ShardView(NamedTuple):
    """Shard as this node sees it. A cluster without shards is one that owns all slots."""

    name: str
    slots: Ranges
    term: int
    peers: list[Peer]
    """Its nodes, with the master first if there ever was one."""
    is_up: bool
    """Whether it is known to have a leader."""

    @property
    def master(self) -> Peer | None:
        return self.peers[0] if self.peers and self.peers[0].is_master else None


def node_id(cluster: str, name: str) -> bytes:
    """Return a node's id in Redis's form: 40 hex digits."""
    return hashlib.sha1(f"{cluster}/{name}".encode()).hexdigest().encode()


def shard_id(cluster: str) -> bytes:
    return hashlib.sha1(cluster.encode()).hexdigest().encode()


def own_view(group: Group) -> ShardView:
    """Return this node's own cluster."""
    term = raft_status(group).term
    return ShardView(group.settings.cluster.name, ALL_SLOTS, term, peers(group), has_leader(group))


def peers(group: Group) -> list[Peer]:
    """Return all nodes, with the master first if there ever was one."""
    settings = group.settings
    raft = raft_status(group)
    me = settings.node.id
    master = me if is_master(group) else raft.leader or raft.last_leader
    found = [
        Peer(
            member.id,
            node_id(settings.cluster.name, member.id),
            member.host,
            member.port,
            member.cluster_port,
            member.id == me,
            member.id == master,
            member.vote == "voter",
            member.online,
            raft.applied if member.id == me else member.match or 0,
            member.lag_ms or 0,
        )
        for member in raft.nodes
    ]
    return sorted(found, key=lambda peer: not peer.is_master)


def has_leader(group: Group) -> bool:
    """Return whether a leader is currently known."""
    return is_master(group) or raft_status(group).leader is not None
