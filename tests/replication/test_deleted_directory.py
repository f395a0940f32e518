"""Files that somebody deletes or moves while the node runs: the copy in memory may be the last one."""

import shutil
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.errors import FatalError
from ironkv.storage.journal import DiskFull
from ironkv.testing import Server, wait_for
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

REFUSAL = "MISCONF the node's files were deleted or moved"


@pytest.mark.parametrize("part", ["", "journal", "snapshots", "identity"])
def test_a_single_server_serves_reads_and_accepts_no_new_data(make_cluster: Maker, part: str) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask("SET k v")
    path = cluster.path / "node1" / part
    moved = path.rename(cluster.path / "moved")
    cluster.advance(1_500)
    refusal, value = client.ask("SET k lost", "GET k")
    assert REFUSAL in str(refusal)
    assert value == b"v"
    moved.rename(path)
    cluster.advance(1_500)
    assert client.ask("SET k new") == [b"OK"]


def test_a_single_server_acknowledges_no_pop(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node.client().ask("RPUSH jobs a b")
    path = cluster.path / "node1"
    moved = path.rename(cluster.path / "moved")
    cluster.advance(1_500)
    worker = node.client().send("LPOP jobs")
    cluster.advance(30_000)
    assert worker.take() == []
    refusal, length = node.client().ask("DEL jobs", "LLEN jobs")
    assert REFUSAL in str(refusal)
    assert length == 2
    moved.rename(path)
    cluster.advance(1_500)
    assert worker.take() == [b"a"]


def test_the_journal_stores_nothing_in_deleted_files(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    shutil.rmtree(cluster.path / "node1")
    cluster.advance(1_500)
    node.client().send("FLUSHALL")
    cluster.advance(100)
    with pytest.raises(DiskFull, match="deleted or moved"):
        node.journal.write(node.writing)


def test_a_node_without_its_files_is_no_part_of_a_majority(cluster: Cluster, leader: VirtualNode) -> None:
    """The files of both running nodes are gone, so the leader cannot hand over."""
    leader.client().ask("RPUSH jobs a b")
    down, follower = cluster.followers()
    cluster.crash(down.id)
    for node in (leader, follower):
        shutil.rmtree(cluster.path / node.id / "journal")
    cluster.advance(1_500)
    worker = cluster.leader().client().send("LPOP jobs")
    cluster.advance(3_000)
    assert b"a" not in worker.take()


def test_a_leader_exits_only_after_another_node_has_taken_over(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("SET k v")
    shutil.rmtree(cluster.path / leader.id)
    with pytest.raises(FatalError, match="was deleted or moved while the node ran"):
        cluster.advance(10_000)
    assert not leader.leading
    cluster.crash(leader.id)
    assert cluster.leader().client().ask("GET k", "SET k new") == [b"v", b"OK"]


def test_the_last_copy_stays_in_memory(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("SET k v")
    for follower in cluster.followers():
        cluster.crash(follower.id)
    shutil.rmtree(cluster.path / leader.id)
    cluster.advance(10_000)
    assert leader.client().ask("READONLY", "GET k") == [b"OK", b"v"]


@pytest.mark.system
def test_a_backup_saves_the_data_of_a_deleted_directory(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Server(parent=tmp_path) as server, server.connect() as client:
        client.call("SET", "saved", "1")
        client.call("SAVE")
        client.call("SET", "logged", "2")
        shutil.rmtree(server.data_dir.rename(tmp_path / "deleted"))  # the node would add files meanwhile
        wait_for(lambda: b"deleted or moved" in client.call("INFO", "persistence"), "the node notices it")
        with server.connect() as worker:
            worker.send(["DEL", "logged"])
            wait_for(lambda: b"aof_last_write_status:err" in client.call("INFO", "all"), "the DEL waits")
        assert main(["backup", str(backup), server.address]) == 0
        server.stop()
        same = "--cluster", "ironkv-throwaway", "--same-name", "--into", f"node1={server.data_dir}"
        assert main(["restore", str(backup), *same]) == 0
        server.start()
        with server.connect() as restored:
            assert restored.call("MGET", "saved", "logged") == [b"1", b"2"]
