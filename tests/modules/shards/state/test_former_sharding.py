"""The table that outlasts SHARDS DISABLE. `tests/modules/shards/node/test_disabling.py` tests its use."""

from ironkv.modules.shards.state.former_sharding import FormerSharding
from ironkv.modules.shards.state.shard_map import Shard, ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.slot_ranges import ALL_SLOTS


def first_shard(token: bytes, version: int = 1, last_move: int = 0) -> Sharding:
    return Sharding("a", token, ShardMap(token, (Shard("a", token, ALL_SLOTS),), (), version, last_move))


def sample() -> FormerSharding:
    return FormerSharding(first_shard(b"old", 9, 4), b"1f")


def test_only_the_old_token_inherits_the_earlier_maps() -> None:
    last = sample().sharding.map
    same = sample().continued(first_shard(b"old"))
    other = sample().continued(first_shard(b"new"))
    assert [(each.map.version, each.map.last_move) for each in (same, other)] == [(10, 4)] * 2
    assert same.has_had(last.version, last.digest)
    assert (other.map.id, other.past_maps) == (b"new", b"")
