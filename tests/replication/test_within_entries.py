"""Commands of the node in a transaction run while an entry is half applied. Nothing may keep that state."""

import pytest

from tests.support.scripts import send_script
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


@pytest.mark.parametrize("command", ["BGSAVE", "BGREWRITEAOF"])
def test_snapshot_holds_the_whole_transaction(make_cluster: Maker, command: str) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    _, reply, _ = node.client().ask("MULTI", "INCR n", command, "INCR n", "EXEC")[-1]
    cluster.advance(1_500)
    assert node.persistence.snapshots.newest is not None
    cluster.crash(node.id)
    assert cluster.boot().elect().client().ask("GET n") == [b"2"]
    assert reply.endswith(b"scheduled")


@pytest.mark.parametrize("command", ["FAILOVER", "RAFT TRANSFER"])
def test_script_sees_the_whole_transaction_that_transfers(
    cluster: Cluster, leader: VirtualNode, command: str
) -> None:
    leader.client().send("MULTI", "INCR n", command, "INCR n", "EXEC")
    cluster.turn()
    send_script(leader.client(), "return redis.call('SET', 'n', redis.call('GET', 'n') + 10)")
    cluster.advance(1_500)
    assert cluster.leader() is not leader
    assert cluster.leader().client().ask("GET n") == [b"12"]
