"""Write pacing in virtual time: overwrites wait for slow snapshots, and real growth is still refused."""

from collections.abc import Callable, Iterable
from itertools import count
from random import Random
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.replication.disk import disk_monitor
from ironkv.replication.writes import write_pacing
from ironkv.storage import disk_space
from ironkv.storage.io_thread import Done
from ironkv.storage.snapshots import encoder
from tests.support.disk_faults import NO_TAIL, simulate_disk
from tests.support.virtual_cluster import Maker, VirtualNode

pytestmark = pytest.mark.slow

DISK = 32 << 20
VALUE_BYTES = 100_000
KEYS = 70
"""Number of keys whose values take less than a quarter of the disk."""
TICK_MS = 5


@pytest.fixture(autouse=True)
def small_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Scale a disk of 1 GiB down to `DISK`."""
    simulate_disk(monkeypatch, DISK)
    monkeypatch.setattr(encoder, "ORDER_BYTES", 200_000)
    monkeypatch.setattr(disk_monitor, "CHECK_BYTES", 30_000)
    monkeypatch.setattr("ironkv.storage.snapshots.policy.MARK_BYTES", 30_000)
    for module in (disk_space, disk_monitor):
        monkeypatch.setattr(module, "GROWTH_MIN", 30_000)


def slow_down_snapshots(node: VirtualNode, task_ms: float) -> None:
    """Let each task of the snapshot thread take so long."""
    free_at_ms = 0.0

    def in_thread(work: Callable[[], object], done: Done) -> None:
        nonlocal free_at_ms
        free_at_ms = max(free_at_ms, node.cluster.now) + task_ms
        node.cluster.at(free_at_ms - node.cluster.now, lambda: node.in_thread(work, done))

    node.persistence.in_thread = in_thread  # type: ignore[method-assign]


def write(leader: VirtualNode, keys: Iterable[int]) -> tuple[Any, float]:
    """Write random values until one is refused. Return the last reply, and the longest wait in ms."""
    cluster = leader.cluster
    client = leader.client()
    chance = Random(1)
    longest_ms = 0.0
    for key in keys:
        began_ms = cluster.now
        client.raw(encode([b"SET", b"%d" % key, chance.randbytes(VALUE_BYTES)]))
        while not client.take():
            cluster.advance(TICK_MS)
        longest_ms = max(longest_ms, cluster.now - began_ms)
        if client.replies[-1] != b"OK":
            break
    return client.replies[-1], longest_ms


def leader_with_data(make_cluster: Maker, size: int, slow: Iterable[str]) -> VirtualNode:
    cluster = make_cluster(size, snapshot=NO_TAIL).boot()
    leader = cluster.elect("node1")
    assert write(leader, range(KEYS))[0] == b"OK"
    cluster.advance(2_000)
    for name in slow:
        slow_down_snapshots(cluster.nodes[name], 40)
    return leader


@pytest.mark.parametrize(("size", "slow"), [(1, ["node1"]), (3, ["node2", "node3"])])
def test_overwrites_wait_for_slow_snapshots(make_cluster: Maker, size: int, slow: list[str]) -> None:
    leader = leader_with_data(make_cluster, size, slow)
    reply, longest_ms = write(leader, range(KEYS))
    assert reply == b"OK"
    assert 4 * TICK_MS < longest_ms <= 1_000
    assert leader.stats.waited_s["write_pacing"] >= (longest_ms - TICK_MS) / 1000


def write_at_once(leader: VirtualNode, clients: int) -> tuple[list[Any], float]:
    """Let each client overwrite one key at the same time. Return the replies, and the last wait in ms."""
    cluster = leader.cluster
    chance = Random(2)
    began_ms = cluster.now
    writers = [leader.client() for _ in range(clients)]
    for key, writer in enumerate(writers):
        writer.raw(encode([b"SET", b"%d" % key, chance.randbytes(VALUE_BYTES)]))
    for writer in writers:
        while not writer.take():
            cluster.advance(TICK_MS)
    return [writer.replies[-1] for writer in writers], cluster.now - began_ms


@pytest.fixture
def small_portions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Scale entries and portions down like the disk."""
    monkeypatch.setattr("ironkv.replication.writes.proposals.ENTRY_BYTES", 30_000)
    monkeypatch.setattr(write_pacing, "PORTION_BYTES", 30_000)


@pytest.mark.usefixtures("small_portions")
@pytest.mark.parametrize(("size", "slow"), [(1, ["node1"]), (3, ["node2", "node3"])])
def test_many_large_overwrites_take_turns(make_cluster: Maker, size: int, slow: list[str]) -> None:
    leader = leader_with_data(make_cluster, size, slow)
    for _ in range(3):
        replies, longest_ms = write_at_once(leader, 50)
        assert replies == [b"OK"] * 50
        assert longest_ms <= 5_200


@pytest.mark.usefixtures("small_portions")
def test_a_long_queue_of_writes_waits_for_five_seconds_at_most(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = make_cluster(1).boot().elect()
    monkeypatch.setattr(leader.persistence, "allowance", lambda: 0)
    replies, longest_ms = write_at_once(leader, 20)
    assert replies == [b"OK"] * 20
    assert 4_800 <= longest_ms <= 5_200


def test_one_slow_follower_holds_nobody_up(make_cluster: Maker) -> None:
    leader = leader_with_data(make_cluster, 3, [])
    slow_down_snapshots(leader.cluster.nodes["node3"], 60_000)
    reply, longest_ms = write(leader, range(KEYS))
    assert reply == b"OK"
    assert longest_ms < write_pacing.WAIT_MAX_MS / 2


def test_data_that_grows_is_refused_and_deletes_end_that(make_cluster: Maker) -> None:
    leader = leader_with_data(make_cluster, 1, ["node1"])
    reply, longest_ms = write(leader, count(KEYS))
    assert reply.startswith("-MISCONF the disk is nearly full")
    assert longest_ms <= 1_000
    client = leader.client()
    assert client.ask("DEL " + " ".join(map(str, range(KEYS)))) == [KEYS]
    leader.cluster.advance(10_000)
    assert client.ask("SET k v") == [b"OK"]


def test_a_stuck_snapshot_ends_in_a_refusal_and_holds_no_write_for_long(make_cluster: Maker) -> None:
    leader = leader_with_data(make_cluster, 1, [])
    slow_down_snapshots(leader, 600_000)
    reply, longest_ms = write(leader, range(KEYS))
    assert reply.startswith("-MISCONF")
    assert longest_ms <= 1_000


def test_writes_that_need_an_entry_each_wait_only_once(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.replication.writes.proposals.ENTRY_COMMANDS", 1)
    leader = make_cluster(1).boot().elect()
    monkeypatch.setattr(leader.persistence, "allowance", lambda: 0)
    monkeypatch.setattr(disk_monitor, "FIRST_SHARE", 1e-9)  # so that the allowance always counts
    leader.cluster.advance(1_100)
    clients = [leader.client().send("SUNIONSTORE copy set") for _ in range(5)]
    leader.cluster.advance(500)
    assert [client.take() for client in clients] == [[]] * 5
    leader.cluster.advance(500)
    assert [client.take() for client in clients] == [[0]] * 5
