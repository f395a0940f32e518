"""The undo point in virtual time: what a node keeps after a flush, for how long, and when it gives way."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.replication import undo_point
from ironkv.storage import disk_space
from tests.node.virtual import Cluster, Maker, VirtualNode

NO_TAIL = {"trailing_log_bytes": 0, "trailing_log_entries": 0}
HOUR_MS = 3_600_000


def save(node: VirtualNode) -> None:
    client = node.client()
    client.ask("INCR saves")
    client.send("SAVE")
    node.cluster.advance(500)
    assert client.take() == [b"OK"]


def flush(node: VirtualNode, keys: int) -> int:
    """Write so many keys, flush them, and return the entry of the flush."""
    client = node.client()
    client.ask(*[f"SET k{number} v" for number in range(keys)])
    assert client.ask("FLUSHALL") == [b"OK"]
    return node.state_machine.applied


def can_undo(node: VirtualNode, index: int) -> bool:
    starts = [0, *(each.index for each in node.persistence.snapshots.manifests)]
    return any(node.journal.first_index - 1 <= start < index for start in starts)


def restart(cluster: Cluster) -> VirtualNode:
    cluster.crash("node1")
    return cluster.boot().elect()


@pytest.mark.system  # opening a directory offline starts a process
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_flush_can_be_undone_after_snapshots_and_restarts(make_cluster: Maker, has_snapshot: bool) -> None:
    cluster = make_cluster(1, snapshot=NO_TAIL).boot()
    node = cluster.elect()
    node.client().ask("SET old v")
    if has_snapshot:
        save(node)
    index = flush(node, 3)
    for _ in range(2):
        save(node)
        node = restart(cluster)
    save(node)
    assert len(node.persistence.snapshots.manifests) == 1 + has_snapshot
    path = node.persistence.directory.path
    cluster.crash("node1")
    with OfflineNode(path) as stopped:
        assert {b"old", b"k2"} <= {*stopped.state(index - 1).keyspace.database(0).keys()}


def test_the_replay_of_a_flush_restores_a_point_that_a_crash_has_lost(make_cluster: Maker) -> None:
    cluster = make_cluster(1, snapshot=NO_TAIL).boot()
    node = cluster.elect()
    save(node)
    index = flush(node, 3)
    (node.persistence.directory.path / undo_point.FILE).unlink()
    node = restart(cluster)
    save(node)
    assert can_undo(node, index)


def test_a_snapshot_that_began_before_the_flush_becomes_the_point(make_cluster: Maker) -> None:
    node = make_cluster(1, snapshot=NO_TAIL).boot().elect()
    save(node)
    node.client().ask("SET k v")
    running = node.state_machine.applied
    assert node.persistence.begin()
    index = flush(node, 3)
    save(node)
    assert node.persistence.snapshots.manifests[0].index == running
    assert can_undo(node, index)


@pytest.mark.parametrize("end", ["an hour passes", "the clock is set back", "the setting becomes 0"])
def test_the_point_ends(make_cluster: Maker, end: str) -> None:
    cluster = make_cluster(1, snapshot=NO_TAIL).boot()
    node = cluster.elect()
    save(node)
    index = flush(node, 3)
    node.wall_off_ms += HOUR_MS - 60_000
    save(node)
    assert can_undo(node, index)
    if end == "the setting becomes 0":
        assert node.client().ask("CONFIG SET snapshot.undo_flush_s 0") == [b"OK"]
    else:
        node.wall_off_ms += 60_000 if end == "an hour passes" else -3 * HOUR_MS
    cluster.advance(500)
    assert not can_undo(node, index)
    assert len(node.persistence.snapshots.manifests) == 1
    assert not (node.persistence.directory.path / undo_point.FILE).exists()


def test_of_many_flushes_the_largest_is_the_point(make_cluster: Maker) -> None:
    node = make_cluster(1, snapshot=NO_TAIL).boot().elect()
    indexes = []
    for keys in (2, 2, 9, 1, 9):
        save(node)
        indexes.append(flush(node, keys))
    save(node)
    assert [can_undo(node, index) for index in indexes] == [False, False, True, True, True]
    assert len(node.persistence.snapshots.manifests) == 2


@pytest.mark.slow
def test_the_point_gives_way_before_the_journal_outgrows_its_share(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = make_cluster(1, snapshot=NO_TAIL).boot()
    node = cluster.elect()
    simulate_disk(monkeypatch, 64 << 20)
    save(node)
    index = flush(node, 3)
    save(node)
    assert can_undo(node, index)
    client = node.client()
    for _ in range(100):
        assert client.call(b"SET", b"k", os.urandom(200_000)) == b"OK"
        cluster.advance(100)
        usage = node.persistence.disk.usage
        assert usage.journal_used <= usage.journal_share
    assert not can_undo(node, index)
    assert f"flush at entry {index} is no longer kept: the disk needs the space" in caplog.text


def simulate_disk(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """Let each data directory be alone on a disk of `size` bytes, apart from its write-ahead log."""

    def space(path: Path) -> SimpleNamespace:
        used = sum(file.stat().st_size for file in path.glob("*/data.mdb"))
        return SimpleNamespace(f_frsize=1, f_blocks=size, f_bavail=max(size - used, 0))

    monkeypatch.setattr(disk_space, "_space", space)
