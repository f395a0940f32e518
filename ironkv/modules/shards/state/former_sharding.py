"""Former sharding: what a cluster remembers after SHARDS DISABLE, until it becomes a shard again.

The cluster serves all keys again, but the traces of its shards remain. Its archive still has their folders,
removed shards may still run, and its own log may hold late steps of sharding. If the next SHARDS INIT began
at version 1 and move 1, each of these could pass for newer than the new map. So the new map continues the old
one (DESIGN.md).
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ironkv.message_pack import pack_fast, unpacker_of
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.tables.table import Table, TableFields


class FormerSharding(Struct, frozen=True, array_like=True):
    """The last state of a first shard that has given up its map."""

    sharding: Sharding
    cluster_id: bytes
    """Raft cluster id in hexadecimal. A restored copy has another one, and must not take the same token."""

    def continued(self, founded: Sharding) -> Sharding:
        """Return the state of a new first shard with the next version of the map, and unused ids of moves.

        With the old token, it is also the same sharded cluster again, which knows its earlier maps.
        """
        last = self.sharding
        shard_map = ShardMap(founded.map.id, founded.map.shards, (), last.map.version + 1, last.map.last_move)
        if founded.token != last.token:
            return replace(founded, map=shard_map)
        return replace(last, name=founded.name, map=shard_map).with_past_map(last.map)


_unpack_former: Final = unpacker_of(FormerSharding)


class FormerShardingTable(Table[FormerSharding | None]):
    """None in a shard, and in a cluster that has never been one."""

    def empty(self) -> FormerSharding | None:
        return None

    def to_fields(self, contents: FormerSharding | None) -> TableFields:
        return {} if contents is None else {b"former sharding": pack_fast(contents)}

    def from_fields(self, fields: TableFields) -> FormerSharding | None:
        if b"former sharding" not in fields:
            return None
        return _unpack_former(fields.pop(b"former sharding"))


FORMER_SHARDING: Final = FormerShardingTable(14, "former_sharding")
