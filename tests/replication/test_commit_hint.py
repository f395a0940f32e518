"""The commit index reaches the disk when writes pause, so that the offline tools know it after a crash."""

from contextlib import closing

import pytest

from ironkv.storage.journal import Journal
from tests.support.virtual_cluster import Maker


@pytest.mark.parametrize("size", [1, 3])
def test_an_idle_node_has_no_unconfirmed_entries_and_writes_no_more(make_cluster: Maker, size: int) -> None:
    cluster = make_cluster(size).boot()
    client = cluster.elect().client()
    for number in range(10):
        assert client.ask(f"SET key{number} x") == [b"OK"]
    cluster.advance(2_000)
    writes = [node.journal.writes for node in cluster.nodes.values()]
    cluster.advance(5_000)
    assert [node.journal.writes for node in cluster.nodes.values()] == writes
    for name in cluster.names:
        cluster.crash(name)
        with closing(Journal(cluster.path / name / "journal", readonly=True)) as journal:
            assert journal.commit == journal.last_index
