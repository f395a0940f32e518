"""The decoded reply to SHARDS STATUS, from which a tool learns the shards of a cluster and their nodes.

The *slot map*, or just the map, says which shard owns each hash slot. It has a version number, and the first
shard holds the authoritative copy. Tools treat a cluster without shards as the single shard `ONLY_SHARD`, so
that the same code handles both kinds of cluster.
"""

from dataclasses import dataclass
from typing import Any, Final

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, mapped, maps
from ironkv.state.slot_ranges import ALL_SLOTS, Ranges, parse_ranges

WITHOUT_SHARDS: Final = ("ERR this cluster has no shards", "ERR unknown command")
"""Beginnings of the replies to SHARDS STATUS from a cluster without shards, and from an older server."""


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
    """One shard, as seen by the node that answered SHARDS STATUS."""

    name: str
    slots: Ranges
    up: bool
    """Whether the answering node has recently heard from this shard's leader."""
    version: int
    """Version of the map that its leader has last reported."""
    members: tuple[MemberInfo, ...]
    """Its nodes, the last known leader first. A new shard has none until its first heartbeat."""
    history: str = ""
    """Id that the shard's log received when the shard was restored; empty if it was never restored."""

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
    """`waiting` for earlier moves, `copying` keys, or `frozen` while the slots change their owner."""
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
    """Whether the slot map lists the answering shard. False before it is added, and after its removal."""
    version: int
    shards: tuple[ShardInfo, ...]
    """Shards in the order in which they were added. The first holds the map."""
    moves: tuple[MoveInfo, ...]

    @classmethod
    def of(cls, reply: Any) -> ShardingStatus:
        """Decode a reply. Raises InvalidReply."""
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
