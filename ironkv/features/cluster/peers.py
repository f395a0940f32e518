"""Peers: the nodes as clients of Redis Cluster and Sentinel expect them, one master and its replicas.

During an election, the previous leader is still shown as master, as Redis does until a failover has ended.
This matters to clients: they retry if they cannot reach the owner of a slot, but give up if it has no owner.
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

    @property
    def is_reachable(self) -> bool:
        """Whether the node is this one, or is known to be online."""
        return self.online or self.is_me


class ShardView(NamedTuple):
    """A shard as this node sees it. A cluster without shards appears as one shard that owns all slots."""

    name: str
    slots: Ranges
    term: int
    peers: list[Peer]
    """The nodes of the shard. The master comes first, unless the shard has never had a leader."""
    is_up: bool
    """Whether the shard is known to have a leader now."""

    @property
    def master(self) -> Peer | None:
        return self.peers[0] if self.peers and self.peers[0].is_master else None


def node_id(cluster: str, name: str) -> bytes:
    """Return a node's id in Redis's form: 40 hex digits."""
    return hashlib.sha1(f"{cluster}/{name}".encode()).hexdigest().encode()


def shard_id(cluster: str) -> bytes:
    return hashlib.sha1(cluster.encode()).hexdigest().encode()


def own_view(group: Group) -> ShardView:
    """Return this node's own cluster as a shard that owns all slots."""
    term = raft_status(group).term
    return ShardView(group.settings.cluster.name, ALL_SLOTS, term, peers(group), has_leader(group))


def peers(group: Group) -> list[Peer]:
    """Return the nodes of this cluster. The master comes first, unless no leader was ever known."""
    settings = group.settings
    raft = raft_status(group)
    me = settings.node.id
    if is_master(group):
        master: str | None = me
    else:
        master = raft.leader or raft.last_leader
    found = [
        Peer(
            name=member.id,
            id=node_id(settings.cluster.name, member.id),
            host=member.host,
            port=member.port,
            cluster_port=member.cluster_port,
            is_me=member.id == me,
            is_master=member.id == master,
            votes=member.vote == "voter",
            online=member.online,
            offset=raft.applied if member.id == me else (member.match or 0),
            lag_ms=member.lag_ms or 0,
        )
        for member in raft.nodes
    ]
    return sorted(found, key=lambda peer: not peer.is_master)


def has_leader(group: Group) -> bool:
    """Return whether a leader is currently known."""
    return is_master(group) or raft_status(group).leader is not None
