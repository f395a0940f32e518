"""Apply refuses a write for a slot that the shard does not serve.

The gates keep such a write out of the log, so no simulation reaches the fence. The fence protects the data
if a gate has a bug.
"""

from typing import Any

import pytest

from ironkv.errors import SLOT_IS_MOVING
from ironkv.modules.shards.state.shard_map import Move, Shard, ShardMap, ShardMember
from ironkv.modules.shards.state.sharding import SHARDING, Sharding
from ironkv.resp.replies import OK
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import slot_of
from ironkv.state.tables.feature_level import LEVEL

SERVED = b"b"
FROZEN = b"c"
FOREIGN = b"a"


def source_of_a_frozen_move() -> StateMachine:
    own = Shard("own", b"1", ((0, 8191),))
    member = ShardMember("n1", "other.example", 7000, "other.example", 17000)
    other = Shard("other", b"2", ((8192, 16383),), (member,))
    move = Move(1, "own", "other", ((slot_of(FROZEN), slot_of(FROZEN)),))
    machine = StateMachine()
    machine.keyspace.feature_level = LEVEL
    shard_map = ShardMap(b"1", (own, other), (move,), 1, 1)
    machine.keyspace.tables.replace(SHARDING, Sharding("own", b"1", shard_map, is_frozen=True))
    return machine


@pytest.mark.parametrize(
    ("key", "error"),
    [(FROZEN, str(SLOT_IS_MOVING)), (FOREIGN, f"MOVED {slot_of(FOREIGN)} other.example:7000")],
    ids=["frozen", "foreign"],
)
@pytest.mark.parametrize("form", ["one key", "several keys", "transaction"])
def test_a_write_is_refused_but_its_neighbour_is_not(key: bytes, error: str, form: str) -> None:
    writes: dict[str, list[Any]] = {
        "one key": [b"SET", key, b"1"],
        "several keys": [b"MSET", key, b"1"],
        "transaction": [b"EXEC", 0, [[b"SET", key, b"1"]]],
    }
    machine = source_of_a_frozen_move()
    neighbour, refused = machine.run(1, 1_000, [[b"SET", SERVED, b"1"], writes[form]])
    assert (neighbour, str(refused)) == (OK, error)
    assert len(machine.keyspace.database(0)) == 1
