"""Work that a restart repeats: small but slow entries make a snapshot due."""

import pytest

from ironkv.state.keyspace.keyspace import Keyspace
from tests.support.virtual_cluster import Maker


@pytest.mark.parametrize("restarts", [False, True])
def test_slow_entries_make_a_snapshot_due(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    cluster = make_cluster(1).boot()
    cluster.advance(1_000)
    advance = Keyspace.advance

    def slowly(keyspace: Keyspace, stamp_ms: int) -> None:
        cluster.now += 400
        advance(keyspace, stamp_ms)

    def write(count: int) -> None:
        client = cluster.leader().client()
        for _ in range(count):
            client.send("INCR a")
            cluster.advance(6_000)

    monkeypatch.setattr(Keyspace, "advance", slowly)
    write(4)
    assert cluster.leader().persistence.compaction.snapshot_index == 0
    if restarts:
        cluster.crash("node1")
        cluster.boot().advance(1_000)
    write(4)
    assert cluster.leader().persistence.compaction.snapshot_index > 0
