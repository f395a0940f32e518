"""A leader whose disk is slow, while those of the followers are fast."""

from __future__ import annotations

from ironkv.replication.driver import WRITTEN_LATER_BYTES, WRITTEN_LATER_MAX
from tests.node.virtual import Cluster, VirtualNode


def test_writes_go_on_while_the_disk_of_the_leader_is_busy(cluster: Cluster, leader: VirtualNode) -> None:
    """The followers are a majority. But the leader must not keep any number of entries in memory."""
    client = leader.client()
    cluster.automatic_disk = False
    acknowledged = 0
    for number in range(2 * WRITTEN_LATER_MAX):
        client.send(f"SET key {number}")
        cluster.settle()
        while any(node.finish() for node in cluster.followers()):
            cluster.settle()
        acknowledged += len(client.take())
    assert leader.writing is not None
    assert acknowledged == WRITTEN_LATER_MAX
    cluster.automatic_disk = True
    cluster.settle()
    assert acknowledged + len(client.take()) == 2 * WRITTEN_LATER_MAX
    assert leader.core.log.durable == leader.core.last_index


def test_large_writes_wait_for_the_disk_of_the_leader(cluster: Cluster, leader: VirtualNode) -> None:
    """The leader judges by its own journal whether there is room for a write."""
    client = leader.client()
    cluster.automatic_disk = False
    value = b"x" * (WRITTEN_LATER_BYTES // 2)
    for number in range(10):
        client.send(b"SET key%d %b" % (number, value))
        cluster.settle()
        while any(node.finish() for node in cluster.followers()):
            cluster.settle()
    assert len(client.take()) == 2
    cluster.automatic_disk = True
    cluster.settle()
    assert len(client.take()) == 8
