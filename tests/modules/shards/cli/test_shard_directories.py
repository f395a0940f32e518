"""Offline tools on the directories of shards, at each stage of a move."""

import io
import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from ironkv.cli.__main__ import main
from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.config.archive_url import folder_of
from ironkv.message_pack import pack_fast
from ironkv.modules.archive.store import shard_histories
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Point
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.migration.cli.import_target import temporary_name
from ironkv.modules.shards.cli.one_shard import rejoined
from ironkv.modules.shards.machine import parts
from ironkv.modules.shards.machine.effects import (
    Finish,
    Freeze,
    Learn,
    Part,
    SetMembers,
    Sweep,
)
from ironkv.modules.shards.state.shard_map import ShardMember
from ironkv.state.rdb import file
from ironkv.state.slots import slot_of
from ironkv.system import clock
from tests.cli.conftest import STAMP_MS
from tests.modules.archive.helpers import Ran, ironkv
from tests.support.shard_directories import Log, backup_of, state_of

A = slot_of(b"a")
LATER_MS = 1_900_000_000_000


class Pair:
    """Two shards, and the stages of a move of slot A from the first to the second."""

    def __init__(self, path: Path) -> None:
        (path / "shards").mkdir()
        self.path = path
        self.one, self.two = one, two = Log(path / "shards/one"), Log(path / "shards/two")
        one.write(f"SHARDS INIT one {'1' * 16}")
        one.step(SetMembers("one", (ShardMember("n1", "old", 1, "old", 2),)))
        two.write([b"SHARDS", b"JOIN", b"two", b"2" * 16, pack_fast(one.sharding.map)])
        one.write(f"SHARDS ADD two {'2' * 16}")
        one.write("SET b stays", f"SET {{a}}kept old PXAT {LATER_MS}", "RPUSH {a}deleted x")
        one.write(f"SHARDS MOVE two {A}")
        two.step(Learn(one.sharding.map))
        self.entries: dict[str, int] = {}
        """Last entry of each stage, in the log that has it."""
        self._stages = self._move()

    def _move(self) -> Iterator[tuple[str, Log]]:
        one = self.one
        two = self.two
        backlog = parts.Backlog(one.machine.keyspace.database(0), ((A, A),))
        two.step(Part(1, (1, 0), 0, []))
        two.step(Part(1, (1, 0), 1, backlog.take().records))
        yield "importing", two
        one.write("SET {a}kept new KEEPTTL", "DEL {a}deleted")
        backlog.note_writes([b"{a}kept", b"{a}deleted"])
        one.step(Freeze(1))
        yield "frozen", one
        two.step(Part(1, (1, 0), 2, backlog.take().records, STAMP_MS, True))
        yield "imported", two
        one.step(Finish(1))
        yield "released", one
        two.step(Learn(one.sharding.map))
        yield "served", two
        one.step(Sweep(100))
        yield "swept", one

    def until(self, stage: str) -> Pair:
        for reached, log in self._stages:
            self.entries[reached] = log.index
            if reached == stage:
                break
        self.one.stop()
        self.two.stop()
        return self

    def restore(self, source: object, *more: object) -> Ran:
        into = [f"--into={name}/n1={self.path / 'new' / name}" for name in ("one", "two")]
        return ironkv("restore", source, "--cluster", "new", *into, "--address=one/n1=h:1:2", "--json", *more)

    def assert_restored(self, ran: Ran, owner: str) -> None:
        """Check that all keys are there once, as they were at the freeze, under one new map."""
        assert [each["name"] for each in ran.json["shards"]] == ["new-1", "new-2"]
        states = {name: state_of(self.path / "new" / name) for name in ("one", "two")}
        stored = {
            (name, key): (db.find(key), db.deadline(key))
            for name, db in ((name, state.database(0)) for name, state in states.items())
            for values in db.values
            for key in values
        }
        assert stored == {("one", b"b"): (b"stays", None), (owner, b"{a}kept"): (b"new", LATER_MS)}
        one, two = (state.tables.sharding for state in states.values())
        assert one is not None
        assert two is not None
        assert (one.map, one.map.moves, one.is_first) == (two.map, (), True)
        assert (one.served[A], two.served[A]) == (owner == "one", owner == "two")
        assert one.map.shards[0].members == (ShardMember("n1", "h", 1, "h", 2),)
        assert not {one.token, two.token} & {self.one.sharding.token, self.two.sharding.token}
        assert one.map.version > self.one.sharding.map.version


def upload(url: str, log: Log, snapshots: list[int], last: int, scratch: Path) -> None:
    archive = Archive(Bucket(url, create=True))
    archive.cluster_id = log.path.name.encode().hex().zfill(16)
    archive.describe(0)
    points = [Point(entry, 1, STAMP_MS + entry) for entry in snapshots]
    for point in points:
        backup = io.BytesIO(backup_of(log, point.entry, scratch))
        for write in archive.snapshot_parts(point, backup, is_start=point is points[0]):
            write()
    with OfflineNode(log.path) as node:
        if entries := [*node.entries(snapshots[0] + 1, last)]:
            archive.put_entries(points[0], 0, entries)


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def listed(log: Log, *more: object) -> set[str]:
    return {
        json.loads(each)["key"]
        for each in ironkv("dump", log.path, "--keys=*", "--json", *more).out.splitlines()
    }


@pytest.mark.system
def test_keys_that_arrive_or_are_left_over_are_neither_shown_nor_exported(pair: Pair, tmp_path: Path) -> None:
    one = pair.until("released").one
    two = pair.two
    assert (listed(one), listed(two)) == ({"b"}, set())
    assert listed(one, "--at", pair.entries["frozen"]) == {"b", "{a}kept"}
    assert ironkv("dump", two.path, "--key", "{a}kept").status
    assert ironkv("compact", two.path, "-q").status == 0
    for log, keys, move in ((one, [b"b"], "none"), (two, [], f"1: slots {A} from one to two, imported")):
        exported = ironkv("export", log.path, tmp_path / "dump.rdb", "--force")
        assert "only the keys of the shard" in exported.err
        assert [each.key for each in file.read(io.BytesIO((tmp_path / "dump.rdb").read_bytes()))] == keys
        facts = ironkv("dump", log.path, "--json").json
        assert (facts["state"]["keys"], facts["state"]["dead"]) == (len(keys), 0)
        assert (facts["shard"]["move"], facts["shard"]["keys of other slots"]) == (move, 1)
    assert f"0-{A - 1},{A + 1}-16383" in ironkv("dump", one.path).out


@pytest.mark.smoke
def test_log_shows_the_steps_but_gives_them_to_no_other_server(
    pair: Pair, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    pair.until("swept")
    shown = ironkv("dump", pair.one.path, "--log").out + ironkv("dump", pair.two.path, "--log").out
    for step in ('"freeze" "move=1"', '"last part" "move=1"', '"finish"', '"sweep"', f'"two={A}"', '"(map)"'):
        assert step in shown
    # Only the feature level in entry 1 is shown as a transaction.
    assert {line.split()[0] for line in shown.splitlines() if "MULTI" in line} <= {"1"}
    assert main(["dump", str(pair.one.path), "--log", "--format", "resp"]) == 0
    assert b"SHARD" not in capsysbinary.readouterr().out


@pytest.mark.system
@pytest.mark.parametrize(("stage", "owner"), [("frozen", "one"), ("imported", "two"), ("served", "two")])
def test_directories_of_all_shards_are_restored_together(pair: Pair, stage: str, owner: str) -> None:
    pair.until(stage).assert_restored(pair.restore(pair.path / "shards"), owner)


@pytest.mark.system
def test_slots_between_the_cuts_come_from_the_source_before_it_released_them(
    pair: Pair, tmp_path: Path
) -> None:
    """The source's newest snapshot follows the release, and the target's archive ends before the import."""
    url = f"file://{tmp_path}/archive"
    entries = pair.until("swept").entries
    upload(url, pair.one, [4, entries["swept"]], entries["swept"], tmp_path)
    assert "there is no data for two" in pair.restore(url).err
    upload(folder_of(url, "two", "0" * 16), pair.two, [2], entries["importing"], tmp_path)
    assert "is after the archive" in pair.restore(url, "--at", STAMP_MS + 99).err
    ran = pair.restore(url, "--at", STAMP_MS + entries["swept"])
    pair.assert_restored(ran, "one")
    assert "warning: two: its archive ends with" in ran.err


@pytest.mark.smoke
def test_files_between_which_a_slot_has_moved_are_refused(pair: Pair, tmp_path: Path) -> None:
    entries = pair.until("swept").entries
    folder = tmp_path / "files"
    folder.mkdir()
    (folder / "one.backup").write_bytes(backup_of(pair.one, entries["released"], tmp_path))
    (folder / "two.backup").write_bytes(backup_of(pair.two, entries["importing"], tmp_path))
    for ran in (pair.restore(folder), ironkv("backup", folder, "--verify")):
        assert ran.status
        assert f"the current keys of the slots {A}" in ran.err
    assert not (tmp_path / "new").exists()
    (folder / "two.backup").write_bytes(backup_of(pair.two, entries["imported"], tmp_path))
    assert "--into SHARD/ID=DIR must also name the nodes of two" in (
        ironkv("restore", folder, "--cluster=new", f"--into=one/n1={tmp_path / 'new'}").err
    )
    pair.assert_restored(pair.restore(folder), "two")


@pytest.mark.smoke
def test_shard_that_the_newest_map_names_must_not_be_missing(pair: Pair, tmp_path: Path) -> None:
    """The backup of the first shard is older than the third, which only the second one knows."""
    one = pair.one
    before = one.index - 1  # in front of the move
    known = one.sharding.map
    first, second = known.shards
    shards = (
        replace(first, slots=((0, A - 1), (A + 1, 16383))),
        second,
        replace(second, name="three", token=b"3" * 16, slots=((A, A),)),
    )
    pair.two.step(Learn(replace(known, shards=shards, moves=(), version=known.version + 9)))
    folder = tmp_path / "newest"
    folder.mkdir()
    one.stop()
    (folder / "one.backup").write_bytes(backup_of(one, before, tmp_path))
    (folder / "two").symlink_to(pair.two.stop())
    assert pair.restore(folder).status == 1
    ran = pair.restore(folder, "--accept-loss")
    assert ran.status == 0
    assert f"warning: there is no data for three, which has the slots {A}" in ran.err


@pytest.mark.system
def test_one_shard_alone_needs_a_decision(pair: Pair, tmp_path: Path) -> None:
    one = pair.until("released").one
    new = tmp_path / "new"
    (tmp_path / "one.backup").write_bytes(backup_of(one, one.index, tmp_path))
    tools: list[Callable[..., Ran]] = [
        lambda *more: ironkv("recover", one.path, "--into", new / "a", "--cluster=x", "-y", *more),
        lambda *more: ironkv("restore", tmp_path / "one.backup", f"--into=n={new}/b", "--cluster=x", *more),
    ]
    for tool, made in zip(tools, "ab", strict=True):
        assert "only the shard one of a sharded cluster" in tool().err
        assert "is the first shard" in tool("--rejoin").err
        assert not (new / made).exists()
        assert tool("--unsharded").status == 0
        state = state_of(new / made)
        assert (state.tables.sharding, [*state.database(0).keys()]) == (None, [b"b"])


def test_shard_rejoins_only_with_the_slots_that_the_cluster_expects(pair: Pair) -> None:
    imported = pair.until("imported").two.sharding
    moving = imported.map
    with pytest.raises(Refused, match="cancel them first"):
        rejoined(imported, moving)
    with pytest.raises(Refused, match=f"gained the slots {A} since"):
        rejoined(imported, moving.finished(1))
    with pytest.raises(Refused, match=f"lost the slots {A} since"):
        rejoined(imported.with_map(moving.finished(1)), moving.cancelled([]))
    with pytest.raises(Refused, match="is not a shard of the running cluster"):
        rejoined(imported, moving.cancelled([]).removed("two").added("two", b"another"))
    assert rejoined(imported, moving.cancelled([])) == imported.with_map(moving.cancelled([]))


@pytest.mark.sweep
@pytest.mark.parametrize("key", [b"plain", b"{tag}key", b"{}", b"a}b", b""])
def test_large_key_of_an_import_is_built_in_its_own_slot(key: bytes) -> None:
    assert slot_of(temporary_name(key)) == slot_of(key)


@pytest.mark.system
@pytest.mark.parametrize("is_trimmed", [False, True])
def test_logs_without_a_recorded_history_are_ordered_by_their_uploads(
    pair: Pair, tmp_path: Path, is_trimmed: bool
) -> None:
    """They have no record of their histories, and the later one has the earlier last write."""
    two = pair.until("served").two
    entry = pair.entries["served"]
    folders = []
    for name, written_ms, made_ms in (("later", 10, 50), ("dead", 20, 30)):
        archive = Archive(Bucket(f"file://{tmp_path}/{name}", create=True))
        (tmp_path / "scratch" / name).mkdir(parents=True)
        backup = io.BytesIO(backup_of(two, entry, tmp_path / "scratch" / name, made_ms))
        for write in archive.snapshot_parts(Point(entry, 1, written_ms), backup, is_start=not is_trimmed):
            write()
        folders.append(shard_histories.Folder(archive, archive.catalog()))
    later, dead = folders
    assert shard_histories.in_use(folders, 50) is later
    assert shard_histories.in_use(folders, 20) is dead
    assert shard_histories.in_use(folders, 40) is (later if is_trimmed else dead)


@pytest.mark.system
def test_a_restore_sets_the_time_of_all_shards_back(tmp_path: Path) -> None:
    pair = Pair(tmp_path).until("served")
    now_ms = STAMP_MS - 86_400_000
    with clock.injected(clock.SYSTEM._replace(wall_s=lambda: now_ms / 1000)):
        assert pair.restore(tmp_path / "shards", "--reset-time").status == 0
    one, two = (state_of(tmp_path / "new" / name) for name in ("one", "two"))
    assert one.stamp_ms == two.stamp_ms == now_ms
    assert two.database(0).deadline(b"{a}kept") == now_ms + LATER_MS - pair.two.machine.keyspace.stamp_ms
