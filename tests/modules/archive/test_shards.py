"""Backup, archive and restore of a sharded cluster of real nodes, while slots move under writes."""

import shutil
import time
from argparse import Namespace
from collections.abc import Mapping
from pathlib import Path

import pytest

from ironkv.admin.client.connection import info
from ironkv.modules.archive.cli import backup, restore_shards
from ironkv.modules.migration.cli import import_target
from ironkv.state.rdb import file
from ironkv.state.slots import slot_of
from ironkv.testing import Node, ShardedCluster, wait_for
from tests.modules.archive.helpers import at_owner, ironkv, mark_of, start_uploader
from tests.support.shard_directories import restore, state_of
from tests.support.write_load import Pattern, WriteLoad

KEYS = 1_000
COUNTERS = 40
COUNTING = Pattern(counters=COUNTERS, sets=0, rest_s=0.005)


def assert_whole(into: Mapping[str, Path], before: Mapping[str, int], after: Mapping[str, int]) -> None:
    """Check that each key is once in the shard that serves it, and each counter within these limits."""
    found: dict[bytes, object] = {}
    for db in (state_of(path).database(0) for path in into.values()):
        assert len(db) == db.key_count()
        assert not found.keys() & {*db.keys()}
        found |= {key: db.find(key) for key in db.keys()}  # noqa: SIM118
    for key in before:
        value = found.pop(key.encode(), b"0")
        assert isinstance(value, bytes)
        assert before[key] <= int(value) <= after[key] + 1
    assert found.keys() == {b"large", *(b"key:%d" % number for number in range(KEYS))}


def import_keys(node: Node, path: Path) -> None:
    items = [file.RdbKey(0, b"key:%d" % number, b"v", None) for number in range(KEYS)]
    with path.open("wb") as out:
        file.write(out, [*items, file.RdbKey(0, b"large", bytes(range(100)), None)])
    assert ironkv("import", path, "-p", node.port, "--json").json["written"] == KEYS + 1


@pytest.mark.nightly
def test_all_shards_are_restored_across_moves(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(import_target, "WHOLE_MAX", 50)
    flaws = ["so the snapshots are repeated"]
    flaw_of = backup.flaw_of
    monkeypatch.setattr(backup, "flaw_of", lambda files: flaws.pop() if flaws else flaw_of(files))
    url = f"file://{tmp_path}/archive"

    def archived() -> list[str]:
        listed = ironkv("archive", "list", url, "--json")
        shards = listed.json.get("shards", []) if listed.status == 0 else []
        return [each["shard"] for each in shards if each["ranges"]]

    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        second = cluster.shards["shard2"].nodes[0]
        import_keys(second, tmp_path / "dump.rdb")
        uploader = start_uploader(url, [second], tmp_path / "uploader.log", "--interval=0.2")
        try:
            cluster.add_shard()
            nodes = {name: each.nodes[0] for name, each in cluster.shards.items()}
            wait_for(lambda: archived() == ["shard2", "shard3"], "all shards are archived", pause=0.2)
            with WriteLoad.on([second], writers=1, pattern=COUNTING) as load:
                wait_for(lambda: all(load.counter_values().values()), "the counters exist")
                cluster.move("4096-12287", "shard3", wait=False)
                wait_for(lambda: cluster.status().shards[2].slots, "a move has ended", pause=0.0)
                before = load.counter_values()
                time.sleep(0.002)
                at_ms = time.time_ns() // 1_000_000
                time.sleep(0.002)
                at_most = load.counter_values()
                assert len(ironkv("backup", tmp_path / "b", "-p", second.port, "--json").json["shards"]) == 3
                after = load.counter_values()
                cluster.wait_until_settled()
            recover_second_shard(cluster, tmp_path)
            wait_for(
                lambda: archived() == ["shard2", "shard2", "shard3"], "its new log is archived", pause=0.2
            )
            assert ironkv("archive", "forget", url, "-p", second.port).status == 0
            uploader.terminate()
            assert uploader.wait(30) == 0, (tmp_path / "uploader.log").read_text()
        finally:
            uploader.kill()
            uploader.wait()
        assert ironkv("archive", url, "-p", second.port, "--once").status == 0
        for node in nodes.values():
            node.kill()
            shutil.rmtree(node.data_dir)

        assert ironkv("archive", "verify", url, "-q").out.endswith("all shards together: ok\n")
        for source, more, limit in ((tmp_path / "b", (), after), (url, ("--at", at_ms), at_most)):
            into = {name: tmp_path / f"restored{len(more)}" / name for name in nodes}
            assert restore(source, nodes, into, *more).json
            assert_whole(into, before, limit)

        new = restore(url, nodes, {name: node.data_dir for name, node in nodes.items()}).json["shards"]
        for each in new:
            config = nodes[each["old_name"]].settings.config
            config.write_text(config.read_text().replace(f'"{each["old_name"]}"', f'"{each["name"]}"'))
            nodes[each["old_name"]].start()
        counts = load.counter_values()
        cluster.move(f"{slot_of(min(counts).encode())},16000", "new-3")
        assert {key: int(at_owner(second.access, "GET", key)) for key in counts} == counts
        assert sum(at_owner(node.access, "DBSIZE") for node in nodes.values()) == KEYS + 1 + COUNTERS


@pytest.mark.nightly
def test_archive_goes_on_when_shards_are_disabled_and_added_again(tmp_path: Path) -> None:
    url = f"file://{tmp_path}/archive"
    log = tmp_path / "uploader.log"

    def archived() -> list[str]:
        listed = ironkv("archive", "list", url, "--json")
        shards = listed.json.get("shards", []) if listed.status == 0 else []
        return [each["shard"] for each in shards if each["ranges"]]

    def wait_for_upload(node: Node) -> None:
        applied = int(info(at_owner(node.access, "INFO", "raft"))["raft_applied_index"])
        wait_for(lambda: int(mark_of(node).get("uploaded_index", 0)) >= applied, "the log is uploaded")

    with ShardedCluster(2, 1, parent=tmp_path) as cluster:
        first, second = cluster.nodes
        at = ("-p", first.port, "--yes")
        uploader = start_uploader(url, [first], log, "--interval=0.2")
        try:
            at_owner(first.access, "SET", "a", "with shards")
            wait_for(lambda: archived() == ["shard2"], "the second shard is archived", pause=0.2)
            assert ironkv("shards", "remove", "shard2", *at).status == 0
            assert ironkv("shards", "disable", *at).status == 0
            second.kill()
            at_owner(first.access, "RENAME", "a", "b")
            wait_for_upload(first)
            assert ironkv("archive", "verify", url, "-q").out.endswith("no longer has shards: ok\n")
            # The last state with shards would lack the RENAME.
            refused = restore(url, {"shard1": first}, {"shard1": tmp_path / "unused"})
            assert "is not a shard at this point" in refused.err
            assert ironkv("restore", url, "--cluster=plain", f"--into=node1={tmp_path / 'plain'}").status == 0
            assert state_of(tmp_path / "plain").database(0).find(b"b") == b"with shards"

            third = cluster.shards[cluster.add_shard()].nodes[0]
            cluster.move(str(slot_of(b"b")), "shard3")
            at_owner(first.access, "APPEND", "b", " again")
            wait_for_upload(first)
            wait_for_upload(third)
            uploader.terminate()
            assert uploader.wait(30) == 0, log.read_text()
        finally:
            uploader.kill()
            uploader.wait()
        assert ironkv("archive", "verify", url, "-q").out.endswith("all shards together: ok\n")
        into = {name: tmp_path / "restored" / name for name in ("shard1", "shard3")}
        assert restore(url, {"shard1": first}, into).json
        assert state_of(into["shard3"]).database(0).find(b"b") == b"with shards again"


def recover_second_shard(cluster: ShardedCluster, tmp_path: Path) -> None:
    """Replace a shard by its own directory. Its backup lacks a move, and is refused."""
    node = cluster.shards["shard2"].nodes[0]
    rejoin = ("--cluster=shard2", "--rejoin", "-p", cluster.nodes[2].port)
    from_file = "restore", tmp_path / "b/shard2.backup", f"--into=node1={tmp_path / 'unused'}", *rejoin
    assert "still has a leader" in ironkv(*from_file).err
    cluster.move("16383", "shard1")
    node.kill()
    wait_for(lambda: not cluster.status().shards[1].up, "the first shard misses the second")
    assert "16383 since" in ironkv(*from_file).err
    node.data_dir.rename(tmp_path / "lost")
    assert ironkv("recover", tmp_path / "lost", "--into", node.data_dir, "-y", "--json", *rejoin).json
    node.start()
    cluster.wait_until_settled()


def test_a_folder_of_backups_may_be_a_mount_point(tmp_path, monkeypatch):
    """Only root can look into lost+found, and the tests may run as root."""
    stat = Path.stat

    def stat_without_root(path, **options):
        if path.parent.name == "lost+found":
            raise PermissionError(path)
        return stat(path, **options)

    (tmp_path / "lost+found").mkdir()
    (tmp_path / "shard1.backup").touch()
    monkeypatch.setattr(Path, "stat", stat_without_root)
    assert restore_shards.is_wanted(Namespace(file=tmp_path, into={}))
