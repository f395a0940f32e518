"""SAVE, BGSAVE and backups that arrive while a snapshot is in progress."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import pytest

from ironkv.replication.disk.persistence import RECEIVING
from ironkv.storage.snapshots import encoder
from ironkv.storage.snapshots.store import Manifest
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(3).boot()
    cluster.elect().client().ask("SET a 1")
    return cluster


@contextmanager
def during_a_snapshot(node: VirtualNode) -> Iterator[int]:
    """Hold a snapshot up during the block, and yield the index of a write that it lacks."""
    with mock.patch.object(encoder, "QUEUED_MAX", 0):
        assert node.persistence.begin()
        node.client().ask("SET a 2")
        yield node.state_machine.applied


def test_requests_share_the_next_snapshot(cluster: Cluster) -> None:
    node = cluster.leader()
    with during_a_snapshot(node) as index:
        saver = node.client().send("SAVE")
        backup = node.client().send("IRONKV BACKUP")
        cluster.advance(1_000)
        assert saver.take() == []
    cluster.advance(1_000)
    assert saver.take() == [b"OK"]
    [[manifest, _, _]] = backup.take()
    assert Manifest.unpacked(manifest).index >= index


def test_bgsave_is_scheduled(cluster: Cluster) -> None:
    node = cluster.leader()
    with during_a_snapshot(node) as index:
        assert node.client().ask("BGSAVE") == [b"Background saving scheduled"]
    cluster.advance(1_000)
    assert node.persistence.compaction.snapshot_index >= index


def test_a_request_outlasts_the_failure_of_the_snapshot_before(cluster: Cluster) -> None:
    node = cluster.leader()
    with during_a_snapshot(node):
        saver = node.client().send("SAVE")
        node.persistence.give_up_snapshot()
    cluster.advance(1_000)
    assert saver.take() == [b"OK"]


def test_a_request_outlasts_a_reload(cluster: Cluster) -> None:
    node = cluster.leader()
    with mock.patch.object(encoder, "QUEUED_MAX", 0):
        saver = node.client().send("SAVE")
        node.persistence.reload()
    cluster.advance(1_000)
    assert saver.take() == [b"OK"]


def test_a_request_fails_if_the_state_is_fetched_again(cluster: Cluster) -> None:
    node = cluster.leader()
    with during_a_snapshot(node) as index:
        saver = node.client().send("SAVE")
        node.persistence.refetch(index)
    cluster.advance(10)
    assert saver.take() == [f"-{RECEIVING}"]


@pytest.mark.parametrize("name", ["dump.rdb", "appendonlydir"])
@pytest.mark.parametrize("command", ["SAVE", "BGSAVE", "BGSAVE SCHEDULE", "BGREWRITEAOF"])
def test_a_backup_job_of_redis_fails_beside_the_old_files(
    make_cluster: Maker, name: str, command: str
) -> None:
    node = make_cluster(1).boot().elect()
    node.settings.redis_files = "dump.rdb", "appendonlydir"
    file = node.persistence.directory.path / name
    file.write_bytes(b"old")
    client = node.client()
    [error] = client.ask(command)
    assert error.startswith(f"-ERR {name} in the data directory is a file of Redis")
    assert file.read_bytes() == b"old"

    file.unlink()
    client.send(command)
    node.cluster.advance(1_000)
    assert client.take()[0].startswith((b"OK", b"Background"))
