"""Peers: the nodes as Redis Cluster and Sentinel clients expect them, one master and its replicas.

While no leader is known, the last one is shown as master. Redis does the same until a failover has ended.
Clients that find no owner of the slots give up. Clients that cannot reach the owner retry.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, NamedTuple

from ironkv.features.cluster.status import is_master, raft_status
from ironkv.replication.group import Group

if TYPE_CHECKING:
    from ironkv.config.settings import Settings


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


def id_of(settings: Settings, name: str) -> bytes:
    """Return a node's id in Redis's form: 40 hex digits."""
    return hashlib.sha1(f"{settings.cluster.name}/{name}".encode()).hexdigest().encode()


def shard_id(settings: Settings) -> bytes:
    return hashlib.sha1(settings.cluster.name.encode()).hexdigest().encode()


def peers(group: Group) -> list[Peer]:
    """Return all nodes, with the master first if there ever was one."""
    settings, raft = group.settings, raft_status(group)
    me = settings.node.id
    master = me if is_master(group) else raft.leader or raft.last_leader
    found = [
        Peer(
            member.id,
            id_of(settings, member.id),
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
