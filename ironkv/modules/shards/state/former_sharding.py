"""What a cluster remembers about its shards after SHARDS DISABLE, in case sharding is enabled again.

Slot maps have increasing version numbers, and slot moves have increasing ids. After SHARDS DISABLE, old
numbers still exist in several places: in the backup archive, on removed shards that are still running, and in
late entries of this cluster's own log. If the next SHARDS INIT started counting at 1 again, that old data
would look newer than the new map. So the last state is kept, and the new map continues its numbering
(DESIGN.md).
"""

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
    """Raft cluster id in hexadecimal, at the time of SHARDS DISABLE.

    A copy that is restored from a backup has another id, and must not reuse the shard's token.
    """

    def continued(self, founded: Sharding) -> Sharding:
        """Return the state for a new SHARDS INIT, with map versions and move ids that continue the old ones.

        `founded` is the state that SHARDS INIT would create in a cluster that never had shards. If `founded`
        has the same token (the shard's random identity) as before, this is the same sharded cluster again,
        and the result also keeps the digests by which the cluster recognizes its earlier maps.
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
