"""Plans and memory checks of `ironkv shards`, without a cluster."""

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.shards.cli import shard_plan
from ironkv.modules.shards.cli.shard_plan import Owners, PlannedTransfer
from ironkv.modules.shards.cli.shard_requirements import ShardContents
from ironkv.state.slot_ranges import bits_of, format_slots
from ironkv.state.slots import SLOTS

MB = 1 << 20


@st.composite
def maps(draw: st.DrawFn) -> Owners:
    names = [f"s{number}" for number in range(draw(st.integers(2, 7)))]
    owners = dict.fromkeys(names, 0)
    cuts = sorted({0, SLOTS, *draw(st.lists(st.integers(0, SLOTS), max_size=8))})
    for first, end in itertools.pairwise(cuts):
        owners[draw(st.sampled_from(names))] |= bits_of([(first, end - 1)])
    return owners


def sizes_after(before: Owners, transfers: list[PlannedTransfer]) -> dict[str, int]:
    assert all(each.slots and not each.slots & ~before[each.source] for each in transfers)
    assert not {each.source for each in transfers} & {each.target for each in transfers}
    sizes = {name: slots.bit_count() for name, slots in shard_plan.after(before, transfers).items()}
    assert sum(sizes.values()) == SLOTS
    return sizes


@settings(max_examples=25)
@given(maps())
def test_a_rebalance_is_even_and_a_second_one_moves_nothing(before: Owners) -> None:
    transfers = shard_plan.even(before)
    sizes = sizes_after(before, transfers).values()
    assert max(sizes) - min(sizes) <= 1
    assert shard_plan.even(shard_plan.after(before, transfers)) == []


@settings(max_examples=15)
@given(maps())
def test_a_removal_moves_only_the_slots_of_that_shard_to_the_smallest(before: Owners) -> None:
    transfers = shard_plan.emptied(before, "s1")
    sizes = sizes_after(before, transfers)
    assert sizes.pop("s1") == 0
    assert all(each.source == "s1" and sizes[each.target] <= min(sizes.values()) + 1 for each in transfers)


def test_new_shards_get_one_range_each() -> None:
    before = {"a": bits_of([(0, SLOTS - 1)]), "b": 0, "c": 0}
    after = shard_plan.after(before, shard_plan.even(before))
    assert [*map(format_slots, after.values())] == ["0-5461", "5462-10922", "10923-16383"]


@pytest.mark.parametrize(
    ("limits", "free", "limit"),
    [
        ({"maxmemory": 150}, 30, "its import limit"),
        ({"maxmemory": 900, "host_memory_limit": 200}, 50, "its container"),
        ({}, 730, "its machine"),
    ],
)
def test_the_room_of_a_shard_is_that_of_its_smallest_node(
    limits: dict[str, int], free: int, limit: str
) -> None:
    usual = {
        "used_memory": 90, "used_memory_startup": 30, "used_memory_dataset": 60,
        "used_memory_rss": 120, "total_system_memory": 4000, "maxmemory": 0,
    }  # fmt: skip
    nodes = [
        NodeStatus(name, "", 0, {field: str(value * MB) for field, value in fields.items()})
        for name, fields in (("n1", usual), ("n2", {**usual, "total_system_memory": 1000, **limits}))
    ]
    rest = [0] * (SLOTS - 2)
    contents = ShardContents.of(
        [3, 1, *rest], [100, 500, *rest], [*nodes, NodeStatus("n3", "", 0, why="down")]
    )
    assert contents.room is not None
    assert (round(contents.room.free / MB), contents.room.node) == (free, "n2")
    assert limit in contents.room.limit
    assert contents.bytes_in(0b10) == 50 * MB


@pytest.mark.parametrize(
    ("policy", "by_database", "is_limited"),
    [
        ("allkeys-lru", "", False),
        ("noeviction", "0 allkeys-lfu", False),
        ("allkeys-lru", "0 noeviction", True),
        ("volatile-lru", "", True),
    ],
)
def test_a_full_cache_has_room_for_more_slots(policy: str, by_database: str, is_limited: bool) -> None:
    info = {"maxmemory": "100", "used_memory": "100", "maxmemory_policy": policy}
    node = NodeStatus("n1", "", 0, info, config={"limits.maxmemory_policy_by_db": by_database})
    assert (ShardContents.of([0] * SLOTS, [0] * SLOTS, [node]).room is not None) is is_limited
