"""Observers hear of every change. Both simulations check the same under faults (`tests.sim.mirror`)."""

from inspect import isdatadescriptor

import pytest

from ironkv.modules.shards.state.shard_map import Shard, ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.keyspace.keyspace import Keyspace
from tests.node.conftest import make_cluster  # noqa: F401
from tests.sim.mirror import Mirror
from tests.state.commands.local import Local
from tests.state.keyspace.observing import observe
from tests.support.virtual_cluster import Maker


def test_the_keyspace_has_few_attributes() -> None:
    """New state belongs in a table, and what a node derives from the state in an observer."""
    assert len([each for each in vars(Keyspace).values() if isdatadescriptor(each)]) <= 26


def test_changes_without_a_notification_in_redis_are_reported() -> None:
    local = Local(now_ms=1_000)
    mirror = Mirror(local.keyspace)
    for line in (
        "SET a 1", "BITFIELD a OVERFLOW FAIL INCRBY u2 100 9", "SWAPDB 0 1", "SET b 2", "FLUSHDB", "FLUSHALL",
    ):  # fmt: skip
        local.do(line)
        mirror.check(line)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("SADD k 1", "SADD k" + " 1" * 600),
        ("ZADD k 1 a", "ZADD k" + " 1 a" * 600),
        ("RPUSH k a", "LSET k 5 " + "x" * 9000),
        ("RPUSH k a", "LINSERT k BEFORE missing " + "x" * 9000),
    ],
    ids=["SADD", "ZADD", "LSET", "LINSERT"],
)
def test_a_write_that_changes_only_the_encoding_is_reported(first: str, second: str) -> None:
    """Redis converts a value before it knows whether the write changes anything."""
    local = Local(now_ms=1_000)
    local.do(first)
    encoding = local.do("OBJECT ENCODING k")
    mirror = Mirror(local.keyspace)
    local.do(second)
    assert local.do("OBJECT ENCODING k") != encoding
    mirror.check(second[:20])


def test_slots_that_leave_and_arrive_are_reported() -> None:
    keyspace = Keyspace()
    keyspace.database(0).set(b"a", b"1")  # slot 15495
    mirror = Mirror(keyspace)
    observer = observe(keyspace, lambda database, event, key: None)
    keyspace.tables.sharding = Sharding("one", b"1", ShardMap(b"1", (Shard("one", b"1", ((0, 99),)),)))
    mirror.check("after the slot has left")
    keyspace.tables.sharding = None
    mirror.check("after the slot has arrived")
    assert [each.slots for each in observer.replacements] == [((100, 16_383),)] * 2


def test_debug_reload_is_reported(make_cluster: Maker) -> None:  # noqa: F811
    node = make_cluster(1).boot().elect()
    observer = observe(node.keyspace, lambda database, event, key: None)
    node.group.persistence.reload()
    assert [each.cause.name for each in observer.replacements] == ["RELOAD"]
