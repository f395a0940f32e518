"""Shards whose disks all need 5 s for a write: clients wait, and get no error."""

from typing import Any

import pytest

from tests.support.disk_faults import slow_down
from tests.support.slot_moves import A, moved_to
from tests.support.virtual_cluster import Client
from tests.support.virtual_shards import Shard, Shards

pytestmark = pytest.mark.extended


def slow_down_all(shards: Shards) -> None:
    for shard in shards.all:
        slow_down(shard, lambda node: 5_000)


def reply_of(shards: Shards, client: Client) -> Any:
    for _ in range(100):
        shards.advance(500)
        if replies := client.take():
            return replies[0]
    raise AssertionError("there is no reply")


@pytest.mark.slow
def test_requests_wait_for_a_slow_hand_over(shards: Shards, first: Shard, second: Shard) -> None:
    third = shards.add()
    shards.move(str(A), second)
    second.ask("SET a 1")
    slow_down_all(shards)
    first.client().send(f"SHARDS MOVE shard3 {A}")
    while (reply := reply_of(shards, second.client().send("GET a"))) == b"1":
        pass
    assert reply == moved_to(third)
    assert reply_of(shards, third.client().send("GET a")) == b"1"


@pytest.mark.parametrize("asked", [0, 1])
def test_a_change_of_users_waits_for_all_shards(
    shards: Shards, first: Shard, second: Shard, asked: int
) -> None:
    slow_down_all(shards)
    assert reply_of(shards, shards.all[asked].client().send("ACL SETUSER ada")) == b"OK"
    assert second.ask("ACL USERS") == [[b"ada", b"default"]]
