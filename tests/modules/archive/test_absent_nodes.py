"""The uploader among real nodes and shards that are down or frozen."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from ironkv.modules.archive.store import shards, source
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.source import NodeError, Source
from ironkv.modules.archive.store.uploader import Uploader
from ironkv.testing import Cluster, Server, ShardedCluster, wait_for
from tests.modules.archive.helpers import at_owner, catch_up
from tests.support.archives import uploading, wait_until_uploaded

pytestmark = pytest.mark.system

OF_SECOND = "a"
"""Key in a slot of the second of two shards."""


@pytest.mark.slow
def test_uploader_that_starts_without_the_first_shard_uploads_the_others(tmp_path: Path) -> None:
    url = f"file://{tmp_path}/archive"
    log = tmp_path / "log"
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


def test_uploader_leaves_its_cluster_only_once_that_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = Archive(Bucket(f"file://{tmp_path}/archive", create=True))
    with Server(parent=tmp_path) as own, Server(parent=tmp_path) as trial:
        made = Uploader(archive, lambda: Source([own.access, trial.access]), RetentionPolicy())
        with closing(made):
            catch_up(made)
            before = made.position
            at_owner(own.access, "SET", "a", 1)
            made.source.switch()
            catch_up(made)
            assert made.position != before
            own.kill()
            with pytest.raises(NodeError, match="now belongs to cluster"):
                made.upload()
            monkeypatch.setattr("ironkv.modules.archive.store.uploader.REPLACED_AFTER_S", 0.05)
            with pytest.raises(source.OtherCluster):
                made.run(0.05)


def test_source_does_not_wait_for_the_timeout_of_a_frozen_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "ANSWER_S", 30.0)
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
            assert time.monotonic() - began < source.ANSWER_S


@pytest.mark.smoke
def test_uploader_leaves_old_nodes_that_still_answer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The old nodes reach no other shard, so only the map tells the uploader of the new history."""
    url = f"file://{tmp_path}/archive"
    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        first, second = cluster.nodes
        named = {"shard2": shards.ShardNodes([second.access], "")}
        wanted: list[str] = []
        log_of = shards.log_of
        monkeypatch.setattr(shards.ShardFinder, "further_shards", lambda finder: named)
        monkeypatch.setattr(
            shards, "log_of", lambda nodes, history: wanted.append(history) or log_of(nodes, history)
        )
        archive = Archive(Bucket(url, create=True))
        uploaders = shards.Uploaders(
            archive, [first.access], lambda seeds, name: Source(seeds, shard=name), RetentionPolicy()
        )
        with closing(uploaders), ThreadPoolExecutor() as pool:
            running = pool.submit(uploaders.run, 0.05)
            try:
                wait_until_uploaded(second)
                named["shard2"] = shards.ShardNodes([second.access], "f" * 16)
                wait_for(lambda: "f" * 16 in wanted, "the uploader looks for the new history")
            finally:
                uploaders.stopping.set()
            running.result()
