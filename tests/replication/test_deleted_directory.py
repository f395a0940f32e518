"""Files that somebody deletes or moves while the node runs: the copy in memory may be the last one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.errors import FatalError
from ironkv.testing import Server, wait_for
from tests.node.virtual import Cluster, Maker, VirtualNode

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
        assert main(["backup", str(backup), server.address]) == 0
        server.stop()
        same = "--cluster", "ironkv-throwaway", "--same-name", "--into", f"node1={server.data_dir}"
        assert main(["restore", str(backup), *same]) == 0
        server.start()
        with server.connect() as restored:
            assert restored.call("MGET", "saved", "logged") == [b"1", b"2"]
