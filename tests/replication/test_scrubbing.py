"""Damage to the files of a running node: whoever finds it, the node repairs it from memory."""

import mmap
import os
import random
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import DamagedEntry
from ironkv.replication.disk import persistence
from ironkv.state.keyspace import slot_codec
from ironkv.storage import codec
from ironkv.storage.snapshots import store
from ironkv.storage.wal_format import PAGE, START
from tests.profiles import scaled
from tests.support.disk_faults import KEYS, NO_TAIL, TERM_AT, fill, flip, flip_in, records_of, save, saved
from tests.support.virtual_cluster import Maker, VirtualNode


def damage_snapshot(node: VirtualNode) -> None:
    file, records = records_of(node, "images")
    flip_in(file, records[3][1])


def damage_entry(node: VirtualNode, index: int, offset: int = -1) -> None:
    node.persistence.writer._trim()  # moves all entries to LMDB
    file, records = records_of(node, "entries")
    flip_in(file, dict(records)[codec.key_of(index)], offset)


def scrub(node: VirtualNode) -> None:
    node.settings.disk.scrub_interval_s = 1
    node.cluster.advance(6_000)
    assert node.persistence.status().scrubbed_s


def assert_repaired(node: VirtualNode) -> None:
    """Check that the node has counted damage, and that a restart finds all data and no damage."""
    cluster = node.cluster
    assert node.persistence.status().damage_count == 1
    assert not node.persistence.status().is_damaged
    digest = slot_codec.digest_of_keyspace(node.keyspace)
    cluster.crash(node.id)
    node = cluster.boot(node.id).nodes[node.id]
    scrub(node)
    assert slot_codec.digest_of_keyspace(node.keyspace) == digest
    assert node.persistence.status().damage_count == 0


@pytest.mark.parametrize(("size", "name"), [(1, "node1"), (3, "node2")])
def test_idle_node_repairs_its_snapshot(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture, size: int, name: str
) -> None:
    node = saved(make_cluster(size), name)
    damage_snapshot(node)
    scrub(node)
    assert "is damaged (checksum)" in caplog.text
    assert "the damage is repaired" in caplog.text
    assert_repaired(node)


@pytest.mark.parametrize("has_new_entries", [False, True])
def test_save_relies_on_no_unchecked_chunk(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, has_new_entries: bool
) -> None:
    node = saved(make_cluster(1, snapshot=NO_TAIL))
    # Damage on the disk shows only once the page cache has forgotten its copy.
    monkeypatch.setattr(persistence, "drop_cached_pages", lambda path: damage_snapshot(node))
    if has_new_entries:
        node.client().ask("SET other 1")
    assert save(node) == b"OK"
    assert_repaired(node)


def test_a_repair_between_two_periodic_checks_is_logged(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    node = saved(make_cluster(1, snapshot=NO_TAIL))
    damage_snapshot(node)
    node.client().ask("SET other 1")
    with mock.patch.object(node.persistence.scrubber, "watch_repair"):
        assert save(node) == b"OK"
    node.cluster.advance(1_000)
    assert caplog.messages.count("the damage is repaired") == 1


def test_save_fails_if_no_leader_can_log_the_entry_for_a_repair(make_cluster: Maker) -> None:
    node = saved(make_cluster(3), "node2")
    damage_snapshot(node)
    node.cluster.isolate("node2")
    assert "the snapshot is damaged" in str(save(node))


def test_suspect_state_replaces_no_snapshot(make_cluster: Maker) -> None:
    node = saved(make_cluster(3), "node2")
    fill(node.cluster, "more")
    node.cluster.isolate("node2")
    node.state_machine.set_suspect(node.state_machine.applied)
    damage_snapshot(node)
    scrub(node)
    assert node.persistence.status().is_damaged


def test_backup_that_meets_damage_fails_and_starts_the_repair(make_cluster: Maker) -> None:
    node = saved(make_cluster(1))
    client = node.client()
    client.ask("IRONKV BACKUP")
    node.cluster.advance(100)
    damage_snapshot(node)
    client.raw(encode([b"IRONKV", b"RECORDS", b"%d" % node.state_machine.applied, b""]))
    assert "retry the backup" in str(client.ask("PING"))
    node.cluster.advance(2_000)
    assert_repaired(node)


@pytest.mark.extended
@pytest.mark.parametrize("damaged", ["snapshot", "entry", "term"])
def test_leader_that_meets_damage_still_brings_a_follower_up_to_date(
    make_cluster: Maker, damaged: str
) -> None:
    cluster = make_cluster(3, snapshot=NO_TAIL if damaged == "snapshot" else {})
    leader = saved(cluster)
    shared = leader.journal.last_index
    cluster.crash("node3")
    fill(cluster, "more")
    leader.core.log.trim(0)
    if damaged == "snapshot":
        save(leader)
        cluster.advance(10_000)
        damage_snapshot(leader)
    elif damaged == "entry":
        damage_entry(leader, shared + 10)
    else:
        damage_entry(leader, shared, TERM_AT)
    cluster.boot("node3").advance(5_000)
    assert len(cluster.nodes["node3"].keyspace.database(0)) == 2 * KEYS
    assert_repaired(leader)


@pytest.mark.extended
@pytest.mark.parametrize("offset", [0, TERM_AT, -1])
@pytest.mark.parametrize("back", [0, 5])
def test_damaged_entry_is_trimmed(make_cluster: Maker, back: int, offset: int) -> None:
    node = saved(make_cluster(1))
    fill(node.cluster, "more")
    damage_entry(node, node.journal.last_index - back, offset)
    scrub(node)
    assert_repaired(node)


def test_damaged_term_is_taken_from_the_entries_around_it(make_cluster: Maker) -> None:
    node = saved(make_cluster(1))
    fill(node.cluster, "more")
    journal = node.journal
    term = journal.term(journal.last_index)
    index = journal.last_index - 5
    damage_entry(node, index, TERM_AT)
    assert journal.term(index) == term
    assert journal.damaged_index == index


def test_archive_does_not_keep_a_damaged_entry(make_cluster: Maker) -> None:
    """The uploader reports a gap when the journal begins after its position."""
    node = saved(make_cluster(1))
    marks = node.parts.archives.marks
    marks.report("archive", 9, 9)
    node.core.log.trim(0)
    damage_entry(node, 10)
    marks.packed_entries(10)
    node.cluster.advance(1_000)
    assert marks.first_index == 12
    assert_repaired(node)


def test_damaged_entry_that_is_not_applied_stops_a_node_without_a_copy(make_cluster: Maker) -> None:
    cluster = make_cluster(3)
    node = saved(cluster)
    cluster.isolate("node1")
    node.client().ask("SET unconfirmed 1")
    cluster.crash("node1")
    node = cluster.boot("node1").nodes["node1"]
    damage_entry(node, node.journal.last_index)
    with pytest.raises(DamagedEntry):
        scrub(node)
    cluster.crash("node1")
    with pytest.raises(DamagedEntry):
        cluster.boot("node1")


@pytest.mark.parametrize("at", [20, START + 20, 200 * PAGE], ids=["header", "record", "free page"])
def test_write_ahead_log_is_written_again(make_cluster: Maker, at: int) -> None:
    node = saved(make_cluster(1))
    for copy in (0, PAGE):
        flip(node.journal.path / "wal", at + copy)
    scrub(node)
    assert_repaired(node)


def test_record_that_lmdb_cannot_delete_does_not_keep_old_snapshots(make_cluster: Maker) -> None:
    """LMDB reads the header of a large record's first page to free its pages."""
    node = saved(make_cluster(1))
    value = random.Random(0).randbytes(3 * mmap.PAGESIZE)
    node.client().raw(encode([b"SET", b"large", value])).ask("PING")
    assert save(node) == b"OK"
    file, records = records_of(node, "images")
    page = file.read_bytes().index(value[:32]) // mmap.PAGESIZE
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), bytes(mmap.PAGESIZE), page * mmap.PAGESIZE)
    scrub(node)
    fill(node.cluster)
    assert save(node) == b"OK"
    assert len(records_of(node, "images")[1]) <= len(records) + 1
    assert_repaired(node)


def test_snapshot_that_is_replaced_during_its_check_is_not_damaged(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "CHECK_RECORDS", 1)
    node = saved(make_cluster(1, snapshot=NO_TAIL))
    node.settings.disk.scrub_interval_s = 1
    for _ in range(8):
        fill(node.cluster)
        assert save(node) == b"OK"
    assert node.persistence.status().damage_count == 0


@pytest.mark.parametrize("seed", range(scaled(40, in_ci=2)))
@pytest.mark.parametrize("table", ["images", "manifests", "entries", "node"])
def test_random_bit_of_a_key_or_a_record(make_cluster: Maker, table: str, seed: int) -> None:
    chance = random.Random(f"{table} {seed}")
    node = saved(make_cluster(1))
    fill(node.cluster, "more")
    node.persistence.writer._trim()
    file, records = records_of(node, table)
    key, record = chance.choice(records)
    offset = chance.randrange(len(key)) if seed % 2 else len(key) + chance.randrange(len(record))
    flip_in(file, key + record, offset, chance.randrange(8))
    scrub(node)
    assert_repaired(node)
