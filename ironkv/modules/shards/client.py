"""Client-side helpers for tools that manage shards: finding leaders, and enabling or disabling sharding.

The *first shard* is the one with which the cluster began, and keeps the slot map. Every operation here is
safe to repeat, even after it was interrupted.
"""

import re
import secrets
import time
from contextlib import suppress
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import PATIENCE_S, PAUSE_S, ClusterClient, NoLeader
from ironkv.admin.client.connection import ErrorReply, Reply, info
from ironkv.admin.client.shard_status import (
    ShardInfo,
    ShardingStatus,
    status_of,
)
from ironkv.message_pack import unpacker_of
from ironkv.modules.shards.state.shard_map import ShardMap

ELECTION_S: Final = 15.0
"""Seconds after which a shard without a leader counts as down."""
SPREAD_S: Final = 5.0
"""Maximum seconds for which `wait_until_known` waits."""
PROXIES_S: Final = 15.0
"""Maximum seconds for which a tool waits for proxies. This exceeds their default failover timeout."""
POLLED_S: Final = 1.0
"""Seconds after its last poll for which a proxy counts as using a shard. It polls the leader every 0.1 s."""
_PROXY_REPORT: Final = re.compile(r"id=(\w+),.*,silent_seconds=([\d.]+)")


def current_status(leader: ClusterClient) -> ShardingStatus | None:
    """Return a status with all that this shard has committed. At the first shard, its map is the newest."""
    leader.call("DBSIZE")  # a new leader answers a read once it has applied the earlier entries
    return status_of(leader)


def leader_of(shard: ShardInfo, access: Access, patience_s: float = PATIENCE_S) -> ClusterClient:
    """Return the leader of a shard, with the login of `access`. It connects at its first call."""
    if not shard.members:
        raise NoLeader(f"the nodes of {shard.name} are not known yet: try again when that shard has a leader")
    members = [access.for_node(each.host, each.port, each.id) for each in shard.members]
    return ClusterClient(access, members, shard.name, patience_s)


def first_leader(access: Access) -> ClusterClient:
    """Return the leader of the first shard, or of the cluster if it has no shards. Raises Unreachable."""
    with access.connect() as client:
        status = status_of(client)
    if status is None or status.shard == status.shards[0].name:
        return ClusterClient(access, patience_s=PATIENCE_S)
    return leader_of(status.shards[0], access)


def found(first: ClusterClient) -> ShardingStatus:
    """Make a cluster the first shard, unless it is a shard. Raises Unreachable, ErrorReply."""
    return _become_shard(first, "INIT")


def join(first: ClusterClient, new: ClusterClient) -> ShardingStatus:
    """Add the empty cluster `new` as a shard without slots, enabling sharding on `first` if necessary.

    Waits until the new shard sends heartbeats and has the current slot map, and returns the first shard's
    status. Raises Unreachable or ErrorReply.
    """
    deadline = time.monotonic() + first.patience_s

    def wait(reason: str) -> None:
        if time.monotonic() > deadline:
            raise NoLeader(f"{reason} after {first.patience_s:g} s")
        time.sleep(PAUSE_S)

    found(first)
    while (known := first.call("SHARDS", "MAP")) and not _names_members(known):
        wait(f"the slot map still does not list the nodes of {first.name}")
    assert isinstance(known, bytes)
    own = _become_shard(new, "JOIN", known)
    if not belong_together(first, new):
        raise ErrorReply(f"ERR {own.shard} is a shard of another cluster")
    first.call("SHARDS", "ADD", own.shard, own.token)
    while True:
        status = current_status(first)
        assert status is not None
        shard = status.named(own.shard)
        if shard is not None and shard.up and shard.version >= status.version:
            return status
        wait(
            f"{own.shard} was added, but the shards must share the cluster secret and reach each other's "
            f"cluster ports: {first.name} has received no heartbeat from {own.shard}"
        )


def disable(first: ClusterClient) -> None:
    """Turn the only remaining shard into an unsharded cluster, unless it already is one.

    Then wait up to `SPREAD_S` seconds for all reachable nodes to apply the change. Raises Unreachable or
    ErrorReply.
    """
    before = current_status(first)
    first.call("SHARDS", "DISABLE", info(first.call("INFO", "raft"))["raft_cluster_id"])
    deadline = time.monotonic() + SPREAD_S
    online = [] if before is None else [each for each in before.shards[0].members if each.online]
    for node in online:
        with (
            suppress(OSError, ErrorReply),
            first.access.connect(node.host, node.port, node.id, SPREAD_S) as client,
        ):
            while status_of(client) is not None and time.monotonic() < deadline:
                time.sleep(PAUSE_S)


def last_map_version(leader: ClusterClient) -> int:
    """Return the slot map's version at SHARDS DISABLE; 0 if the cluster is sharded now, or never was."""
    return int(info(leader.call("INFO", "cluster")).get("shard_last_map_version", 0))


def belong_together(one: ClusterClient, other: ClusterClient) -> bool:
    """Return whether two shards have the map of the same cluster. Raises Unreachable, ErrorReply."""
    return _decoded(one.call("SHARDS", "MAP")).id == _decoded(other.call("SHARDS", "MAP")).id


def wait_until_known(newest: ShardingStatus, access: Access) -> None:
    """Wait a few seconds at most until each node that answers has this map, and knows the leaders."""
    deadline = time.monotonic() + SPREAD_S
    up = {shard.name for shard in newest.shards if shard.up}
    for node in (each for shard in newest.shards if shard.up for each in shard.members if each.online):
        if time.monotonic() > deadline:
            return
        with suppress(OSError, ErrorReply), access.connect(node.host, node.port, node.id, SPREAD_S) as client:
            while time.monotonic() < deadline:
                status = status_of(client)
                if (
                    status
                    and status.version >= newest.version
                    and up <= {s.name for s in status.shards if s.up}
                ):
                    break
                time.sleep(PAUSE_S)


def wait_for_proxies_to_join(status: ShardingStatus, name: str, access: Access) -> None:
    """Wait a few seconds at most until all proxies have discovered the new shard `name`.

    Call this before moving slots to that shard. A proxy must subscribe at every shard on behalf of its
    pub/sub clients, and it disconnects a client whose subscriptions are not in place when a shard gets its
    first slot.
    """
    new = status.named(name)
    proxies = _proxies_at(status.shards[0], access)
    if new is None or not proxies:
        return
    deadline = time.monotonic() + SPREAD_S
    while time.monotonic() < deadline and not proxies <= _proxies_at(new, access):
        time.sleep(PAUSE_S)
    time.sleep(POLLED_S)  # subscribing takes a few round trips


def wait_for_proxies_to_leave(removed: ShardInfo, access: Access) -> None:
    """Wait up to `PROXIES_S` seconds until no proxy uses a removed shard, so that it can be shut down.

    A proxy that lost its connection during a write may still need to ask that shard whether the write was
    applied.
    """
    deadline = time.monotonic() + PROXIES_S
    while time.monotonic() < deadline and _proxies_at(removed, access):
        time.sleep(PAUSE_S)


def _proxies_at(shard: ShardInfo, access: Access) -> set[str]:
    """Return the ids of the proxies that poll any node of a shard."""
    proxies = set()
    for node in shard.members:
        with suppress(OSError, ErrorReply), access.connect(node.host, node.port, node.id, SPREAD_S) as client:
            found = map(_PROXY_REPORT.match, info(client.call("INFO", "health")).values())
            proxies |= {each[1] for each in found if each is not None and float(each[2]) < POLLED_S}
    return proxies


def _decoded(reply: Reply) -> ShardMap:
    assert isinstance(reply, bytes)
    return unpacker_of(ShardMap)(reply)


def _names_members(reply: Reply) -> bool:
    return bool(_decoded(reply).shards[0].members)


def _become_shard(leader: ClusterClient, how: str, *more: bytes) -> ShardingStatus:
    if (status := current_status(leader)) is None:
        try:
            leader.call("SHARDS", how, leader.name, secrets.token_hex(16), *more)
        except ErrorReply:
            if current_status(leader) is None:  # else the command ran twice, because a reply was lost
                raise
        status = current_status(leader)
    assert status is not None
    return status
