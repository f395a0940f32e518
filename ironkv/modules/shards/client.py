"""Shards from outside: their status, their leaders, and the steps that make a cluster a shard and back.

Each step may be repeated, also after it was interrupted. A tool that works with and without shards takes a
cluster without shards for `ONLY_SHARD`, so that it needs no second way.
"""

from __future__ import annotations

import re
import secrets
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import PATIENCE_S, PAUSE_S, ClusterClient, NoLeader
from ironkv.admin.client.connection import Client, ErrorReply, Reply, info, mapped, maps
from ironkv.message_pack import unpacker_of
from ironkv.modules.shards.state.shard_map import ALL_SLOTS, Ranges, ShardMap, parse_ranges

WITHOUT_SHARDS: Final = ("ERR this cluster has no shards", "ERR unknown command")
"""Beginnings of the replies to SHARDS STATUS from a cluster without shards, and from an older server."""
ELECTION_S: Final = 15.0
"""Seconds after which a shard without a leader counts as down."""
SPREAD_S: Final = 5.0
"""Maximum seconds for which `wait_until_known` waits."""
PROXIES_S: Final = 15.0
"""Maximum seconds for which a tool waits for proxies. This exceeds their default failover timeout."""
POLLED_S: Final = 1.0
"""Seconds after its last poll for which a proxy counts as using a shard. It polls ten times a second."""
_PROXY_REPORT: Final = re.compile(r"id=(\w+),.*,silent_seconds=([\d.]+)")


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """Node of a shard, with its address for clients."""

    id: str
    host: str
    port: int
    is_leader: bool
    online: bool


@dataclass(frozen=True, slots=True)
class ShardInfo:
    """One shard, as another one or itself knows it."""

    name: str
    slots: Ranges
    up: bool
    """True if its leader has been heard of lately."""
    version: int
    """Version of the map that its leader has last reported."""
    members: tuple[MemberInfo, ...]
    """Its nodes, the last known leader first. A new shard has none until its first heartbeat."""
    history: str = ""
    """Name of its history if it was restored; empty for its original log."""

    @property
    def slot_count(self) -> int:
        return count(self.slots)

    @property
    def leader(self) -> MemberInfo | None:
        return next((each for each in self.members if each.is_leader), None)


ONLY_SHARD: Final = ShardInfo("", ALL_SLOTS, up=True, version=0, members=())
"""A cluster without shards as the tools see it: one shard that has all slots, and no name."""


@dataclass(frozen=True, slots=True)
class MoveInfo:
    """Slots on their way to another shard."""

    id: int
    source: str
    target: str
    slots: Ranges
    state: str
    """`waiting` for earlier moves, `copying`, or `frozen` for the hand-over."""
    copied: int
    keys: int
    """Keys in these slots; 0 until the copy has begun."""
    obstacle: str
    """Reason why the move does not go on; empty without one."""


@dataclass(frozen=True, slots=True)
class ShardingStatus:
    """Reply to SHARDS STATUS."""

    shard: str
    """Name of the shard of the node that has answered."""
    token: bytes
    in_map: bool
    """False if that shard has joined and is not added yet, or has been removed."""
    version: int
    shards: tuple[ShardInfo, ...]
    """Shards in the order in which they were added. The first holds the map."""
    moves: tuple[MoveInfo, ...]

    @classmethod
    def of(cls, reply: Any) -> ShardingStatus:
        """Decode a reply. Raises ProtocolFault."""
        fields = mapped(reply)
        token = reply[b"token"] if isinstance(reply, dict) else reply[reply.index(b"token") + 1]
        shards = tuple(map(_shard, maps(fields["shards"])))
        moves = tuple(map(_move, maps(fields["moves"])))
        return cls(fields["shard"], token, bool(fields["in_map"]), fields["version"], shards, moves)

    def named(self, name: str) -> ShardInfo | None:
        return next((each for each in self.shards if each.name == name), None)

    @property
    def is_settled(self) -> bool:
        """True if no slots move, and the leaders of all shards have this map."""
        return not self.moves and all(each.up and each.version >= self.version for each in self.shards)


def count(slots: Ranges) -> int:
    """Return the number of slots in these ranges."""
    return sum(last + 1 - first for first, last in slots)


def _ranges(text: str) -> Ranges:
    return parse_ranges(text) if text else ()


def _shard(fields: dict[str, Any]) -> ShardInfo:
    members = tuple(
        MemberInfo(each["id"], each["host"], each["port"], each["role"] == "leader", bool(each["online"]))
        for each in maps(fields["members"])
    )
    slots = _ranges(fields["slots"])
    return ShardInfo(fields["name"], slots, bool(fields["up"]), fields["version"], members, fields["history"])


def _move(fields: dict[str, Any]) -> MoveInfo:
    rest = (fields[name] for name in ("state", "copied", "keys", "obstacle"))
    return MoveInfo(fields["id"], fields["source"], fields["target"], _ranges(fields["slots"]), *rest)


def status_of(node: Client | ClusterClient) -> ShardingStatus | None:
    """Return what a node knows of the shards; None if its cluster has none. Raises OSError, ErrorReply."""
    try:
        return ShardingStatus.of(node.call("SHARDS", "STATUS"))
    except ErrorReply as error:
        if str(error).startswith(WITHOUT_SHARDS):
            return None
        raise


def current_status(leader: ClusterClient) -> ShardingStatus | None:
    """Return a status with all that this shard has committed. At the first shard, its map is the newest."""
    leader.call("DBSIZE")  # a new leader answers a read once it has applied the earlier entries
    return status_of(leader)


def leader_of(shard: ShardInfo, access: Access, patience_s: float = PATIENCE_S) -> ClusterClient:
    """Return the leader of a shard, with the login of `access`. It connects at its first call."""
    if not shard.members:
        raise NoLeader(f"the nodes of {shard.name} are not known yet")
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
        wait(f"the map does not name the nodes of {first.name}")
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
            f"{own.shard} is in the map, but the shards must share the cluster secret and reach each other's "
            f"cluster ports: {first.name} has not heard from it"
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
