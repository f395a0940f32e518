"""The undo point in virtual time: what a node keeps after a flush, for how long, and when it gives way."""

import json
import os
from pathlib import Path

import pytest

from ironkv.admin.diagnosis.findings import Finding, Level
from ironkv.cli.__main__ import main
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.migration.state.switch import SCAN_MARK
from ironkv.storage import kept_flush
from ironkv.web.findings import verdict_of
from tests.support.disk_faults import NO_TAIL, simulate_disk
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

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
    (node.persistence.directory.path / kept_flush.FILE).unlink()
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
    assert not (node.persistence.directory.path / kept_flush.FILE).exists()


def test_of_many_flushes_the_largest_is_the_point(make_cluster: Maker) -> None:
    node = make_cluster(1, snapshot=NO_TAIL).boot().elect()
    indexes = []
    for keys in (2, 2, 9, 1, 9):
        save(node)
        indexes.append(flush(node, keys))
    save(node)
    assert [can_undo(node, index) for index in indexes] == [False, False, True, True, True]
    assert len(node.persistence.snapshots.manifests) == 2


@pytest.mark.parametrize(("data_bytes", "kept_bytes"), [(0, 4 << 20), (5 << 20, 10 << 20)])
def test_the_journal_stays_within_the_bound_of_the_data_before_the_flush(
    make_cluster: Maker, data_bytes: int, kept_bytes: int
) -> None:
    cluster = make_cluster(1, snapshot={**NO_TAIL, "after_journal_bytes": 4 << 20}).boot()
    node = cluster.elect()
    client = node.client()
    client.call(b"SET", b"data", os.urandom(data_bytes))
    save(node)
    index = flush(node, 3)
    save(node)
    written = 0
    while node.persistence.undo_point.flush is not None and written < 2 * kept_bytes:
        client.call(b"SET", b"k", b"v" * 600_000)
        written += 600_000
        cluster.advance(300)
    assert 0.8 * kept_bytes < written < 1.2 * kept_bytes
    cluster.advance(300)
    assert not can_undo(node, index)


def test_a_journal_that_is_long_for_another_reason_does_not_end_the_point(make_cluster: Maker) -> None:
    node = make_cluster(1, snapshot={**NO_TAIL, "after_journal_bytes": 1 << 20}).boot().elect()
    node.persistence.limit_trimming(lambda: 0)  # as an archive does while its store is down
    node.client().call(b"SET", b"k", b"v" * 2_000_000)
    save(node)
    flush(node, 3)
    save(node)
    assert node.persistence.undo_point.flush is not None


def test_a_deletion_of_a_flushed_key_is_logged_but_a_pop_is_not(make_cluster: Maker) -> None:
    node = make_cluster(1).boot().elect()
    client = node.client()

    def is_logged(request: str) -> bool:
        before = node.state_machine.applied
        client.ask(request)
        return node.state_machine.applied > before

    assert not is_logged("DEL k0")
    flush(node, 3)
    assert [*map(is_logged, ["DEL k0", "EXPIRE k1 5", "GETDEL k1", "LPOP k2"])] == [True, True, True, False]


@pytest.mark.system
def test_the_undo_repeats_the_deletions_of_scripts_and_their_transactions(
    make_cluster: Maker, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    index = flush(node, 3)
    client = node.client()
    assert client.call(b"EVAL", b"return redis.call('DEL', 'k0')", b"0") == 0
    assert client.ask("MULTI", "EVAL return(1) 0", "UNLINK k1 other", "EXEC")[-1] == [1, 0]
    path = str(node.persistence.directory.path)
    cluster.crash("node1")
    assert main(["dump", path, "--without", str(index), "--keys", "*", "--json"]) == 0
    assert [json.loads(line)["key"] for line in capsys.readouterr().out.splitlines()] == ["k2"]


def findings_about_flushes(node: VirtualNode) -> list[Finding]:
    found: list[Finding] = []
    node.features.facts.gather(lambda facts: found.extend(verdict_of(facts).findings))
    node.cluster.advance(1_500)
    return [each for each in found if each.subject == "flush"]


def test_the_health_checks_mention_the_flush_once_and_as_advice(make_cluster: Maker) -> None:
    cluster = make_cluster(3).boot()
    node = cluster.elect()
    index = flush(node, 3)
    flushed_s = node.persistence.wall_ms() / 1000
    cluster.advance(500)
    (finding,) = findings_about_flushes(node)
    assert finding.level is Level.ADVICE
    assert f"entry {index} has deleted 3 keys" in finding.text
    assert "stays on node1, node2, node3 for up to 60 min" in finding.text
    assert finding.since == pytest.approx(flushed_s, abs=2)


@pytest.mark.parametrize("mode", ["replication", "scan"])
def test_a_flush_by_a_migration_is_not_taken_for_a_mistake(
    make_cluster: Maker, mode: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    node = make_cluster(1).boot().elect()
    client = node.client()
    if mode == "scan":  # as `ironkv migrate --abort` does
        client.ask(f"SET {SCAN_MARK.decode()} source:6379", "SET copied v", "FLUSHALL")
    else:
        assert client.ask("IRONKV FOLLOW source.invalid 6379") == [b"OK"]
        node.state_machine.keyspace.database(0).restore(b"copied", b"v", None)
        assert client.ask("IRONKV FOLLOW NO ONE DISCARD") == [b"OK"]
    assert client.ask("DBSIZE") == [0]
    assert findings_about_flushes(node) == []
    assert "has flushed" not in caplog.text


@pytest.mark.system
def test_compaction_refuses_to_delete_the_data_from_before_a_flush(
    make_cluster: Maker, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    cluster = make_cluster(1, snapshot=NO_TAIL).boot()
    node = cluster.elect()
    index = flush(node, 3)
    save(node)
    path = str(node.persistence.directory.path)
    cluster.crash("node1")
    for words in ([], ["--dry-run"], ["--into", str(tmp_path / "larger")]):
        assert main(["compact", path, *words]) == 1
        assert f"3 keys that a FLUSHALL or FLUSHDB has deleted in entry {index}" in capsys.readouterr().err
    assert main(["dump", path, "--without", str(index), "--key", "k2"]) == 0
    assert main(["compact", path, "--force"]) == 0
    assert main(["compact", path]) == 0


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
