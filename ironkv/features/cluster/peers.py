"""Presents the Raft members as one master and its replicas, as clients of Redis Cluster and Sentinel expect.

During an election, the previous leader is still shown as the master, as Redis does until a failover has
completed. This matters because clients retry if they cannot reach the owner of a slot, but give up if the
slot has no owner.

The structs in this file are sent to other nodes (see `topology`), which may run another version. So add a new
field only at the end, and give it a default.
"""

import hashlib

from msgspec import Struct

from ironkv.features.cluster.status import is_master, raft_status
from ironkv.replication.group import Group
from ironkv.replication.members.address_book import ClientPorts
from ironkv.replication.members.member_health import Health
from ironkv.server.client import Client
from ironkv.server.server import Server
from ironkv.state.slot_ranges import ALL_SLOTS, Ranges


class Peer(Struct, frozen=True, array_like=True):
    """Node of the cluster, as this node sees it."""

    name: str
    id: bytes
    """Permanent identifier, the same on all nodes: 40 hex digits."""
    host: str
    ports: ClientPorts
    cluster_port: int
    is_me: bool
    is_master: bool
    votes: bool
    health: Health
    offset: int
    """Index of the newest log entry that the node is known to have, 0 if unknown."""
    lag_ms: int

    @property
    def is_online(self) -> bool:
        """Whether clients should be sent to the node."""
        return self.health is Health.ONLINE

    @property
    def has_failed(self) -> bool:
        return self.health is Health.FAILED

    def port_for(self, client: Client) -> int:
        """Return the node's TLS port for a client that uses TLS, and its plain port for any other."""
        return self.ports.of_kind(client.is_tls)


class ShardView(Struct, frozen=True, array_like=True):
    """A shard as this node sees it. A cluster without shards appears as one shard that owns all slots."""

    name: str
    slots: Ranges
    term: int
    peers: list[Peer]
    """The nodes of the shard. The master comes first, unless the shard has never had a leader."""
    is_up: bool
    """Whether the shard is known to have a leader now."""
    map_version: int = 0
    """Version of the map from which `slots` comes; 0 if the cluster has never had shards."""

    @property
    def epoch(self) -> int:
        """The shard's configuration epoch, which rises with each election and each change of the slot map.

        It must rise when slots move, because the client library valkey-glide compares it before and after it
        runs SCAN on a node. If the epoch is unchanged, the library considers all of the node's current slots
        scanned, and would miss the keys of slots that arrived during the scan.
        """
        return self.term + self.map_version

    @property
    def master(self) -> Peer | None:
        return self.peers[0] if self.peers and self.peers[0].is_master else None


def node_id(cluster: str, name: str) -> bytes:
    """Return a node's id in Redis's form: 40 hex digits."""
    return hashlib.sha1(f"{cluster}/{name}".encode()).hexdigest().encode()


def shard_id(cluster: str) -> bytes:
    return hashlib.sha1(cluster.encode()).hexdigest().encode()


def own_view(server: Server) -> ShardView:
    """Return this node's own cluster as a shard that owns all slots."""
    group = server.group
    term = raft_status(group).term
    return ShardView(group.settings.cluster.name, ALL_SLOTS, term, peers(server), has_leader(group))


def peers(server: Server) -> list[Peer]:
    """Return the nodes of this cluster. The master comes first, unless no leader was ever known."""
    group = server.group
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
            ports=group.address_book.ports(member.id),
            cluster_port=member.cluster_port,
            is_me=member.id == me,
            is_master=member.id == master,
            votes=member.vote == "voter",
            health=server.member_health.health(member.id),
            offset=raft.applied
            if member.id == me
            else (member.match or server.member_health.applied(member.id)),
            lag_ms=member.lag_ms or 0,
        )
        for member in raft.nodes
    ]
    return sorted(found, key=lambda peer: not peer.is_master)


def has_leader(group: Group) -> bool:
    """Return whether a leader is currently known."""
    return is_master(group) or raft_status(group).leader is not None
