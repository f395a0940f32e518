"""Real shards that are down, frozen, replaced or set back: what the archive has, and what a restore takes."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from ironkv.archive import source
from ironkv.archive.bucket import Bucket
from ironkv.archive.objects import Archive
from ironkv.archive.source import NodeError, Source
from ironkv.client.connection import ErrorReply, info
from ironkv.keyspace.slots import slot_of
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for
from tests.archive.helpers import at_owner, ironkv, mark_of, start_uploader
from tests.archive.test_shards import restore
from tests.cli.test_shard_directories import state_of

OF_FIRST, OF_SECOND = "b", "a"
"""Keys in the slots of each of two shards."""


@contextmanager
def uploading(url: str, nodes: Sequence[Node], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    uploader = start_uploader(url, nodes, log, "--interval=0.1")
    try:
        yield uploader
    finally:
        uploader.kill()
        uploader.wait()


def wait_until_uploaded(node: Node) -> None:
    def is_uploaded() -> bool:
        mark = mark_of(node)
        return mark.get("lag_seconds") == "0.0" and int(mark["uploaded_index"]) >= applied

    with node.connect() as client:
        applied = client.call("IRONKV", "ENTRIES", 1 << 40)[3]
    wait_for(is_uploaded, f"the writes of {node.address} are uploaded", 60)


def stop_reason(node: Node) -> str:
    try:
        with node.connect() as client:
            return info(client.call("INFO", "cluster")).get("shard_stopped", "")
    except (OSError, ErrorReply):
        return ""


def now_ms() -> int:
    """Return a time that is after all earlier writes, and before all later ones."""
    time.sleep(0.005)
    now = time.time_ns() // 1_000_000
    time.sleep(0.005)
    return now


def test_restore_takes_the_history_that_was_in_use(tmp_path: Path) -> None:
    url, times = f"file://{tmp_path}/archive", {}
    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        nodes = {name: each.nodes[0] for name, each in cluster.shards.items()}
        first, second = nodes.values()

        def write(value: str) -> None:
            at_owner(second.access, "SET", OF_SECOND, value)
            times[value] = now_ms()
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
        assert "there is only an earlier one" in ironkv("archive", "verify", url, "-q").out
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
        wait_for(lambda: "were set back" in stop_reason(first), "the first shard stops")
        assert at_owner(second.access, "GET", OF_FIRST) == b"acknowledged"
        assert "shard1 has stopped serving at node1" in ironkv("doctor", "-p", second.port).out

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


def test_uploader_that_starts_without_the_first_shard_uploads_the_others(tmp_path: Path) -> None:
    url, log = f"file://{tmp_path}/archive", tmp_path / "log"
    foreign = Archive(Bucket(f"file://{tmp_path}/foreign", create=True))
    foreign.cluster_id = "0" * 16
    foreign.describe(0, "another map")
    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        first, second = cluster.nodes
        for fault in (first.pause, first.kill):
            fault()
            at_owner(second.access, "INCR", OF_SECOND)
            with uploading(url, [first, second], log):
                wait_until_uploaded(second)
        with uploading(foreign.bucket.url, [second], log) as uploader:
            assert uploader.wait(60)
    assert "another sharded cluster" in log.read_text()
    assert foreign.catalog().shards == []


def test_source_does_not_wait_for_the_timeout_of_a_frozen_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "ANSWER_S", 60.0)
    with Cluster() as cluster:
        leader = cluster.wait_for_leader()
        frozen = next(node for node in cluster.nodes if node is not leader)
        with closing(Source([frozen.access])) as nodes:
            wait_for(lambda: nodes.call("PING") == "PONG", "the node serves")
            frozen.pause()
            began = time.monotonic()
            with pytest.raises(NodeError):
                nodes.read(1)
            nodes.read(1)  # the new connection begins with the frozen node, too
            assert nodes.address != frozen.address
            assert time.monotonic() - began < 30
