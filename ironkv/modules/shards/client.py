"""Shards from outside: their leaders, and the steps that make a cluster a shard and back.

Each step may be repeated, also after it was interrupted.
"""

from __future__ import annotations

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
"""Seconds after its last poll for which a proxy counts as using a shard. It polls ten times a second."""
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


def first_leader(access: Access, patience_s: float = PATIENCE_S) -> ClusterClient:
    """Return the leader of the first shard, or of the cluster if it has no shards. Raises Unreachable."""
    with access.connect() as client:
        status = status_of(client)
    if status is None or status.shard == status.shards[0].name:
        return ClusterClient(access, patience_s=patience_s)
    return leader_of(status.shards[0], access, patience_s)


def found(first: ClusterClient) -> ShardingStatus:
    """Make a cluster the first shard, unless it is a shard. Raises Unreachable, ErrorReply."""
    return _become_shard(first, "INIT")


def join(first: ClusterClient, new: ClusterClient) -> ShardingStatus:
    """Make an empty cluster a further shard, without slots. Return the status once the map has its nodes.

    Raises Unreachable, ErrorReply.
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
    """Make the only shard a cluster without shards, unless that has happened. Raises Unreachable, ErrorReply.

    Then wait a few seconds at most until each node that answers has applied the change.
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
    """Return the version of the map that a cluster has given up; 0 if it is a shard, or has never been."""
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
    """Wait until the proxies of the first shard poll a new one, and their clients have subscribed there.

    A proxy closes a subscriber that is not at a shard yet when the shard gets its first slot.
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
    """Wait until no proxy polls a removed shard. Until then, only that shard knows the outcome of a write."""
    deadline = time.monotonic() + PROXIES_S
    while time.monotonic() < deadline and _proxies_at(removed, access):
        time.sleep(PAUSE_S)


def _proxies_at(shard: ShardInfo, access: Access) -> set[str]:
    """Return the ids of the proxies that poll the first node of a shard that answers."""
    for node in shard.members:
        with suppress(OSError, ErrorReply), access.connect(node.host, node.port, node.id, SPREAD_S) as client:
            found = map(_PROXY_REPORT.match, info(client.call("INFO", "health")).values())
            return {each[1] for each in found if each is not None and float(each[2]) < POLLED_S}
    return set()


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
