"""Snapshots on disk: they are complete or absent, even after a crash or a failed write."""

import random
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import lmdb
import pytest

from ironkv.errors import FatalError
from ironkv.raft.configuration import Address, Configuration
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.snapshots.store import Chunk, Damaged, Manifest, SnapshotStore, open_record
from tests.support.snapshot_disk import Disk


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    yield (disk := Disk(tmp_path / "snapshots"))
    disk.snapshots.close()


def fill(disk: Disk, keys: int = 300, value: str = "v") -> None:
    disk.write(*(f"SET key{n} {value}{n}" for n in range(keys)))
    disk.write("HSET h a 1 b 2", "ZADD z 1 a 2 b", "RPUSH l x y", "SADD s 1 2 3", "PEXPIRE key1 5000")


def test_a_snapshot_restores_the_state(disk: Disk) -> None:
    fill(disk)
    told = Configuration(
        frozenset({"n1"}), frozenset({"n2"}), frozenset({"n3"}), (("n3", Address("h", 1, 2)),)
    )
    disk.machine.membership = 1, told
    assert disk.snapshot()
    digest = disk.digest()
    again = disk.recovered()
    assert again.digest() == digest
    newest = again.snapshots.newest
    assert newest is not None
    assert newest.digest == digest
    assert (newest.index, newest.keys, newest.membership) == (2, 304, (1, told))


@pytest.mark.slow
def test_checks_and_snapshots_do_not_disturb_each_other(disk: Disk) -> None:
    """Despite writes meanwhile, a check gives the digest of its entry and a snapshot has the whole state."""
    fill(disk)
    chance = random.Random(4)
    states: dict[int, bytes] = {}
    for turn in range(60):
        for _ in range(chance.randrange(4)):
            key = chance.randrange(300)
            disk.write(
                chance.choice((f"SET key{key} {turn}", f"DEL key{key}", f"ZADD z {turn} {key}", "SWAPDB 0 1"))
            )
        if chance.random() < 0.05:
            disk.write("FLUSHDB")
        states[disk.machine.applied] = disk.digest()
        if chance.random() < 0.6:
            disk.check(steps=chance.randrange(4))
            disk.write(f"SET key{turn} later", f"HSET h{turn % 3} a {turn}")
            states[disk.machine.applied] = disk.digest()
            if chance.random() < 0.7:
                disk.check()  # continues the running one
        else:
            disk.snapshot(steps=chance.choice((1, 3, 10_000)))
    assert disk.snapshot()
    assert len(disk.world.ended) > 3
    assert all(each is not None and states[each.index] == each.digest for each in disk.world.ended[:-1])
    assert len(disk.hashed) > 10
    assert all(states[index] == digest for index, digest in disk.hashed)
    disk.write("SET last one")
    assert disk.snapshot()
    digest = disk.digest()
    assert disk.recovered().digest() == digest


def test_a_snapshot_names_the_members_of_its_own_index(disk: Disk) -> None:
    fill(disk)
    disk.machine.membership = before = 1, Configuration(frozenset({"n1"}))
    assert not disk.snapshot(steps=0)
    disk.machine.membership = 3, Configuration(frozenset({"n1"}), learners=frozenset({"n2"}))
    assert disk.snapshot()
    assert disk.snapshots.newest is not None
    assert disk.snapshots.newest.membership == before


def test_a_check_writes_no_images(disk: Disk) -> None:
    fill(disk)
    disk.check()
    assert disk.hashed == [(2, disk.digest())]
    assert not disk.images()
    assert disk.snapshot()
    digest = disk.digest()
    assert disk.recovered().digest() == digest


def test_a_snapshot_needs_new_entries(disk: Disk) -> None:
    assert not disk.snapshotting.begin(1)  # nothing was ever applied
    fill(disk)
    assert disk.snapshot()
    assert not disk.snapshotting.begin(1)


def test_only_changes_are_written_and_replaced_images_are_removed(disk: Disk) -> None:
    fill(disk)
    disk.snapshot()
    held = disk.images()
    disk.write("SET key5 another")
    disk.snapshot()
    newest = disk.snapshots.newest
    assert newest is not None
    assert newest.bytes_written < 500
    assert disk.images() == held
    assert len(disk.snapshots.manifests) == 1
    digest = disk.digest()
    again = disk.recovered()
    assert again.digest() == digest
    again.write("DEL key6")
    again.snapshot()
    last = again.snapshots.newest
    assert last is not None
    assert last.bytes_written < 500, "what was loaded need not be written again"
    digest = again.digest()
    assert again.recovered().digest() == digest


def test_a_cleared_database_leaves_no_keys(disk: Disk) -> None:
    fill(disk)
    disk.snapshot()
    disk.write("FLUSHALL")
    disk.snapshot()
    digest = disk.digest()
    again = disk.recovered()
    assert again.digest() == digest
    assert sum(map(len, again.machine.keyspace.used())) == 0


def test_a_crash_at_any_step_leaves_the_old_or_the_new_snapshot(tmp_path: Path) -> None:
    old = new = b""
    for steps in range(200):
        disk = Disk(tmp_path / f"{steps}")
        fill(disk, 30)
        disk.snapshot()
        old = disk.digest()
        disk.write("SET key1 changed", "DEL key2", "HSET h c 3")
        new = disk.digest()
        ended = disk.snapshot(steps)
        disk.write("SET key3 later")
        again = disk.recovered()
        assert again.digest() == (new if ended else old) or again.digest() == new
        again.write("SET key4 behind")
        digest = again.digest()
        again.snapshot()
        final = again.recovered()
        assert final.digest() == digest
        final.snapshots.close()
        if ended:
            return
    pytest.fail("the snapshot never ended")


def test_leftovers_of_an_unfinished_snapshot_are_not_reused(disk: Disk) -> None:
    """After a restart, the next snapshot may have the same index as the unfinished one."""
    fill(disk)
    disk.snapshot()
    disk.write("SET big " + "x" * 600_000)
    disk.snapshotting.begin(1)
    for _ in range(10):
        disk.snapshotting.step(1.0)
        disk.world.work()
        if disk.snapshotting._job is not None and disk.snapshotting._job.encoder._walk is None:
            break
    again = disk.recovered()
    again.write("SET big small")
    digest = again.digest()
    again.snapshot()
    final = again.recovered()
    assert final.digest() == digest
    final.snapshots.close()


def test_a_snapshot_becomes_current_once_its_entries_are_durable(disk: Disk) -> None:
    fill(disk)
    disk.world.durable = 1
    assert not disk.snapshot(500)
    assert disk.snapshots.newest is None
    disk.world.durable = 2
    assert disk.snapshot()


def test_several_snapshots_can_be_kept_and_each_is_complete(disk: Disk) -> None:
    disk.snapshotting.keep = 3
    digests: dict[int, bytes] = {}
    for turn in range(6):
        fill(disk, 40, f"v{turn}")
        disk.write(f"DEL key{turn}")
        disk.snapshot()
        digests[disk.machine.applied] = disk.digest()
    assert [each.index for each in disk.snapshots.manifests] == list(digests)[-3:]
    for manifest in disk.snapshots.manifests:
        keyspace = Keyspace()
        for _ in disk.snapshots.load(manifest, keyspace):
            pass
        assert slot_codec.digest_of_keyspace(keyspace) == digests[manifest.index]


def test_a_snapshot_being_sent_is_not_pruned(disk: Disk) -> None:
    fill(disk)
    disk.snapshot()
    first = disk.snapshots.newest
    assert first is not None
    disk.snapshotting.pinned = frozenset([first.index])
    plan = disk.snapshots.plan(first)
    for turn in range(3):
        fill(disk, 300, f"v{turn}")
        disk.snapshot()
    assert all(disk.snapshots.records(group, index) for group, index in plan)
    assert len(set(disk.snapshots.image_indexes())) == 2, "the snapshots in between would fill the disk"
    for manifest in disk.snapshots.manifests:
        assert list(disk.snapshots.verify(manifest))
    disk.snapshotting.pinned = frozenset()
    disk.write("SET a 1")
    disk.snapshot()
    assert len(disk.snapshots.manifests) == 1


def test_the_next_snapshot_after_a_failed_one_is_complete(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(disk)

    def full(*_: Any) -> int:
        raise FatalError("no free space")

    monkeypatch.setattr(disk.snapshots, "put_records", full)
    disk.snapshot()
    assert disk.world.ended == [None]
    assert disk.snapshotting.error == "no free space"
    monkeypatch.undo()
    disk.write("SET a 1")
    assert disk.snapshot()
    assert disk.snapshotting.error is None
    digest = disk.digest()
    assert disk.recovered().digest() == digest


def test_a_snapshot_succeeds_if_old_ones_cannot_be_removed(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The new snapshot is current, so the journal entries that it covers must be trimmed.

    This may be what frees disk space again.
    """
    fill(disk)
    disk.snapshot()
    disk.write("SET a 1")

    def full(*_: Any) -> None:
        raise FatalError("no free space")

    monkeypatch.setattr(disk.snapshots, "prune", full)
    assert disk.snapshot()
    newest = disk.snapshots.newest
    assert newest is not None
    assert newest.index == disk.machine.applied
    assert disk.world.ended[-1] == newest
    assert disk.snapshotting.error is None
    monkeypatch.undo()
    disk.write("SET a 2")
    disk.snapshot()
    assert len(disk.snapshots.manifests) == 1


def test_a_snapshot_whose_last_image_failed_does_not_become_current(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An empty keyspace has only this image. It has no counted bytes, but the snapshot needs it."""
    disk.write("SET a 1", "DEL a")
    put_records = disk.snapshots.put_records

    def fail_once(records: Any) -> int:
        monkeypatch.undo()
        raise FatalError("the disk failed")

    assert disk.snapshotting.begin(1)
    monkeypatch.setattr(disk.snapshots, "put_records", fail_once)
    while disk.snapshotting.active:
        for _ in range(3):  # requests all possible writes before the disk does any
            disk.snapshotting.step(1.0)
        disk.world.work()
    assert disk.snapshots.put_records == put_records
    assert disk.world.ended == [None]
    assert disk.recovered().snapshots.newest is None


def test_every_flipped_byte_is_noticed(disk: Disk) -> None:
    disk.write("SET a 1", "SET b 2", "HSET h f v", "SET c " + "x" * 3000)
    disk.snapshot()
    newest = disk.snapshots.newest
    assert newest is not None
    env = disk.snapshots._env
    table = disk.snapshots._images
    with env.begin(db=table) as txn:
        records = list(txn.cursor())
    for key, value in records:
        for place in range(len(value)):
            damaged = bytearray(value)
            damaged[place] ^= 1 << place % 8
            put(env, table, key, bytes(damaged))
            with pytest.raises(FatalError):
                list(disk.snapshots.load(newest, Keyspace()))
        put(env, table, key, value)
    for key, value in records:
        with env.begin(write=True, db=table) as txn:
            txn.delete(key)
        with pytest.raises(Damaged):
            list(disk.snapshots.load(newest, Keyspace()))
        put(env, table, key, value)
    for (key, value), (_, other) in pairwise(records):
        put(env, table, key, other)
        with pytest.raises(Damaged):
            list(disk.snapshots.load(newest, Keyspace()))
        put(env, table, key, value)
    list(disk.snapshots.load(newest, Keyspace()))


def put(env: lmdb.Environment, table: Any, key: bytes, value: bytes) -> None:
    with env.begin(write=True, db=table) as txn:
        txn.put(key, value)


def test_a_damaged_manifest_is_refused(disk: Disk) -> None:
    fill(disk)
    disk.snapshot()
    env = disk.snapshots._env
    table = disk.snapshots._manifests
    with env.begin(db=table) as txn:
        key, value = next(iter(txn.cursor()))
    for place in range(len(value)):
        damaged = bytearray(value)
        damaged[place] ^= 1 << place % 8
        put(env, table, key, bytes(damaged))
        with pytest.raises(FatalError):
            disk.snapshots._read_manifests()
    put(env, table, key, value)


def test_a_large_group_has_many_chunks(disk: Disk) -> None:
    data = random.Random(3).randbytes(2_000_000).hex()
    disk.write(f"SET big {data}")
    disk.snapshot()
    assert disk.images() > 5
    digest = disk.digest()
    assert disk.recovered().digest() == digest


def test_an_empty_chunk_marks_an_empty_group(disk: Disk) -> None:
    disk.snapshots.put(5, [Chunk((0, 7), 0, [], last=True)])
    ((key, record),) = disk.snapshots.records((0, 7), 5)
    assert open_record(disk.snapshots.path, key, record) == []


def test_keys_that_cannot_be_decoded_are_reported_with_the_file_and_a_remedy(tmp_path: Path) -> None:
    with closing(SnapshotStore(tmp_path / "snapshots")) as store, closing(Keyspace()) as keyspace:
        store.put(1, [Chunk((0, 0), 0, [7, b"\xc1"], last=True)])
        with pytest.raises(FatalError, match="use that version") as caught:
            list(store.load(Manifest(1, 1, 1, 0, b""), keyspace))
    assert str(caught.value).startswith(f"{store.path}: the keys of hash slot 7 cannot be decoded")
