"""Slow followers, while clients continue to write."""

import random
from functools import partial

import pytest

from ironkv.raft.config import RaftConfig
from ironkv.storage import wal
from tests.support.virtual_cluster import Maker


@pytest.mark.slow
def test_slow_follower_needs_only_one_snapshot_under_load(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log that a follower lacks after its snapshot must outlast the next snapshot.

    Otherwise the follower would need that snapshot, too, and so on for as long as clients write. The link
    carries twice what clients write.
    """
    small = partial(RaftConfig, window_bytes=8 << 10, append_bytes=4 << 10, tail_bytes=16 << 10)
    monkeypatch.setattr("ironkv.replication.raft_core.RaftConfig", small)
    chance = random.Random(1)
    cluster = make_cluster(3, snapshot={"trailing_log_entries": 20, "trailing_log_bytes": 0}).boot()
    leader = cluster.elect()
    name = cluster.followers()[0].id
    client = leader.client()

    def write(key: int) -> None:
        client.ask(b"SET key%d %s" % (key, chance.randbytes(1000).hex().encode()))

    for key in range(200):
        write(key)
    cluster.crash(name)
    for _ in range(300):
        write(chance.randrange(200))
    cluster.advance(2_000)
    leader.persistence.begin()
    cluster.advance(1_000)
    cluster.boot(name)
    follower = cluster.nodes[name]
    way = (leader.id, name)
    assert leader.journal.first_index > follower.core.last_index + 1
    cluster.cut.add(way)
    received: set[int] = set()
    carries = 0
    for moment in range(400):
        write(chance.randrange(200))
        cluster.advance(10)
        carries = min(carries, 0) + 4_000
        while cluster.wires[way] and carries > 0:
            carries -= len(cluster.wires[way][0])
            cluster.deliver(*way, 1)
        cluster.settle()
        received |= follower.persistence.snapshots.received
        if moment % 40 == 0:
            leader.persistence.begin()
    assert len(received) == 1
    assert leader.state_machine.applied - follower.state_machine.applied < 10


def test_log_is_kept_for_a_follower_only_while_disk_space_allows(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slow follower must not cause rejected writes."""
    monkeypatch.setattr(wal, "LAST_BYTES", wal.FIRST_BYTES)  # the journal's thread would grow it at any time
    cluster = make_cluster(3, snapshot={"trailing_log_entries": 20, "trailing_log_bytes": 0}).boot()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    cluster.isolate(follower.id)
    client = leader.client()
    for number in range(50):
        client.ask(f"SET key {number}")
    leader.persistence.begin()
    cluster.advance(700)
    assert leader.persistence.snapshots.newest is not None
    assert leader.journal.first_index <= follower.core.last_index + 1
    journal = leader.journal.view()
    leader.persistence.disk.space._map_size = int((journal["bytes_used"] - journal["bytes_free"]) / 0.7)
    cluster.advance(1_300)
    assert leader.persistence.lacking is None
    assert leader.journal.first_index > follower.core.last_index + 1


def test_busy_node_soon_notices_that_its_journal_is_nearly_full(make_cluster: Maker) -> None:
    """A journal that is completely full would stop the node."""
    leader = make_cluster(1).boot().elect()
    client = leader.client()
    room = leader.persistence.disk.space
    for _ in range(4):  # whenever the last check was
        client.ask("SET key value")
        leader.cluster.advance(250)
        assert leader.persistence.lacking is None
        journal = leader.journal.view()
        size = room._map_size
        room._map_size = int(journal["bytes_used"] - journal["bytes_free"])
        client.ask("SET key value")
        leader.cluster.advance(250)
        assert leader.persistence.lacking is not None
        room._map_size = size
        leader.cluster.advance(250)
