"""Real shards that are replaced or set back: what the archive has, and what a restore takes."""

import shutil
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply, info
from ironkv.state.slots import slot_of
from ironkv.testing import Node, ShardedCluster, wait_for
from tests.modules.archive.helpers import at_owner, ironkv
from tests.support.archives import now_ms
from tests.support.shard_directories import restore, state_of

OF_FIRST, OF_SECOND = "b", "a"
"""Keys in the slots of each of two shards."""


def stop_reason(node: Node) -> str:
    try:
        with node.connect() as client:
            return info(client.call("INFO", "cluster")).get("shard_stopped", "")
    except OSError, ErrorReply:
        return ""


@pytest.mark.system
@pytest.mark.slow
def test_restore_takes_the_history_that_was_in_use(tmp_path: Path) -> None:
    url = f"file://{tmp_path}/archive"
    times = {}
    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        nodes = {name: each.nodes[0] for name, each in cluster.shards.items()}
        first, second = nodes.values()

        def write(value: str) -> None:
            at_owner(second.access, "SET", OF_SECOND, value)
            times[value] = now_ms(first, second)
            at_owner(first.access, "SET", OF_FIRST, value)

        def upload() -> None:
            wait_for(lambda: ironkv("archive", url, "-p", first.port, "--once").status == 0, "an upload")

        def rejoin(old: Path) -> None:
            second.kill()
            second.data_dir.rename(old)
            wait_for(lambda: not cluster.status().shards[1].up, "the first shard misses the second")
            words = f"--into=node1={second.data_dir}", "--cluster=shard2", "--rejoin", "-p", first.port
            assert ironkv("restore", tmp_path / "b/shard2.backup", *words, "--json").json
            second.start()
            cluster.wait_until_settled()

        def restored(name: str, *words: object) -> object:
            into = {shard: tmp_path / name / shard for shard in nodes}
            assert restore(url, nodes, into, *words).json
            return state_of(into["shard2"]).database(0).find(OF_SECOND.encode())

        write("in the backup")
        assert ironkv("backup", tmp_path / "b", "-p", first.port).status == 0
        write("before the first snapshot")
        upload()
        write("original")
        upload()
        rejoin(tmp_path / "original")

        assert ironkv("archive", "verify", url, "-q").status == 0  # it does not know of the rejoin yet
        second.kill()
        assert ironkv("archive", url, "-p", first.port, "--once").status
        assert "older than that restore" in ironkv("archive", "verify", url, "-q").out
        assert "--accept-loss" in restore(url, nodes, {name: tmp_path / name for name in nodes}).err
        assert restored("with loss", "--accept-loss") == b"original"
        second.start()

        upload()  # its first snapshot has the time of the backup
        write("second")
        upload()
        rejoin(tmp_path / "second")  # from the same backup
        upload()
        assert restored("without a write") == b"in the backup"
        write("third")
        upload()

        second.kill()
        shutil.rmtree(second.data_dir)
        (tmp_path / "second").rename(second.data_dir)
        second.start()
        wait_for(lambda: "was replaced" in stop_reason(second), "the old history stops")
        with second.connect() as client, pytest.raises(ErrorReply, match="CLUSTERDOWN"):
            client.call("GET", OF_SECOND)

    assert restored("newest") == b"third"
    for value in ("original", "second", "third"):
        assert restored(f"at {value}", "--at", times[value]) == value.encode()
    verified = ironkv("archive", "verify", url, "-q").out
    assert verified.count("an earlier history of shard2") == 2
    assert verified.endswith("all shards together: ok\n")


@pytest.mark.system
@pytest.mark.slow
def test_first_shard_with_old_volumes_stops_and_is_restored_with_the_others(tmp_path: Path) -> None:
    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        nodes = {name: each.nodes[0] for name, each in cluster.shards.items()}
        first, second = nodes.values()
        at_owner(first.access, "SET", OF_FIRST, "old")
        first.kill()
        shutil.copytree(first.data_dir, tmp_path / "copy")
        first.start()
        cluster.move(str(slot_of(OF_FIRST.encode())), "shard2")
        at_owner(second.access, "SET", OF_FIRST, "acknowledged")

        second.pause()
        first.kill()
        shutil.rmtree(first.data_dir)
        (tmp_path / "copy").rename(first.data_dir)
        first.start()
        with cluster.first.follow_leader() as leader:
            for slot in range(3):  # the old map gets the higher version
                leader.call("SHARDS", "MOVE", "shard2", slot)
                leader.call("SHARDS", "CANCEL")
        second.resume()
        wait_for(lambda: "were rolled back" in stop_reason(first), "the first shard stops")
        assert at_owner(second.access, "GET", OF_FIRST) == b"acknowledged"
        assert "shard1 has stopped serving at node1" in ironkv("doctor", "-p", second.port).out
        assert "shard1 has stopped serving" in ironkv("shards", "-p", second.port).out

        (tmp_path / "newest").mkdir()
        for name, node in nodes.items():
            node.kill()
            node.data_dir.rename(tmp_path / "newest" / name)
        into = {name: node.data_dir for name, node in nodes.items()}
        assert restore(tmp_path / "newest", nodes, into, "--same-name").json
        for node in nodes.values():
            node.start()
        cluster.wait_until_settled()
        assert at_owner(first.access, "GET", OF_FIRST) == b"acknowledged"
