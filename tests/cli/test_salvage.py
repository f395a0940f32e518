"""`--accept-loss` on a damaged only copy: the right data, a stated loss, or a clear refusal."""

import errno
import json
import mmap
import os
import random
import shutil
from collections import Counter

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.keyspace import slot_codec
from ironkv.state.slot_ranges import parse_ranges, slots_in
from ironkv.state.slots import slot_of
from ironkv.storage import codec
from ironkv.storage.lmdb_pages import GAP, read_table
from ironkv.storage.snapshots import chunks
from ironkv.storage.snapshots.store import EXTRAS, KEY
from tests.node.conftest import make_cluster as make_cluster
from tests.profiles import scaled
from tests.support.disk_faults import NO_TAIL, TERM_AT, files_of, flip, flip_in, records_of, save, saved
from tests.support.offline_tools import values_of
from tests.support.virtual_cluster import Cluster, Maker

pytestmark = pytest.mark.system
Captured = pytest.CaptureFixture[str]
FLIPS = scaled(100, in_ci=4)
"""Number of random bits that are flipped in each of the larger files, one at a time."""


def pages_of(data: bytes) -> list[bytes]:
    return [data[at : at + mmap.PAGESIZE] for at in range(0, len(data), mmap.PAGESIZE)]


class OnlyCopy:
    """A killed server with two snapshots, and with later entries in LMDB and in the write-ahead log."""

    def __init__(self, cluster: Cluster, captured: Captured, *, is_large: bool = False) -> None:
        """`is_large`: each table has many pages."""
        self._captured = captured
        self.path = cluster.path / "node1"
        self.new = cluster.path / "new"
        node = cluster.boot().elect()
        client = node.client()
        padding = random.Random(0).randbytes(700).hex() if is_large else ""
        self.states = {}
        for value in ("stale", "current"):
            for number in range(20):
                client.ask(f"SET key{number} {value}{number}{padding}")
            client.ask("SET {a}first 1", f"RPUSH {{a}}list {' '.join(map(str, range(200)))}", "SET {a}last 1")
            assert save(node) == b"OK"
            self.states[node.state_machine.applied] = values_of(node.keyspace)
        cluster.advance(500)
        self.snapshot = node.state_machine.applied
        for number in range(12):
            client.ask(f"SET key{number} later{number}{padding}")
            self.states[node.state_machine.applied] = values_of(node.keyspace)
            if number == 7:
                node.persistence.writer._trim()
        self.last = max(self.states)
        self.records = {table: dict(records_of(node, table)[1]) for table in ("images", "entries", "node")}
        cluster.crash("node1")

    def damage_chunk(self, key: bytes | None, chunk: int = 0, offset: int = -1) -> None:
        """Flip a bit in the LMDB key or the record of the image with this key, or of the tables."""
        group = EXTRAS if key is None else (0, slot_of(key) // slot_codec.GROUP_SLOTS)
        name = KEY.pack(*group, self.snapshot, chunk)
        flip_in(self.path / "snapshots/data.mdb", name + self.records["images"][name], offset)

    def damage_journal(self, table: str, key: bytes, offset: int = -1) -> None:
        flip_in(self.path / "journal/data.mdb", key + self.records[table][key], offset, bit=6)

    def lose_page(self, part: str, content: bytes) -> None:
        """Fill each page of an LMDB file with zeros that has this content."""
        file = self.path / part / "data.mdb"
        pages = pages_of(file.read_bytes())
        assert any(content in page for page in pages)
        file.write_bytes(b"".join(bytes(len(page)) if content in page else page for page in pages))

    def run(self, tool: str, *options: str) -> int:
        self._captured.readouterr()
        if tool == "recover":
            shutil.rmtree(self.new, ignore_errors=True)
            options += ("--into", str(self.new), "--cluster", "new", "--yes", "--json")
        status = main([tool, str(self.path), *options])
        self.out, self.err = self._captured.readouterr()
        return status

    def recover(self, *options: str) -> str:
        """Compare the result of `recover` with what it has stated. Return `right`, `loss` or `refusal`."""
        if self.run("recover", *options):
            assert "ironkv recover: error: " in self.err
            assert "internal error" not in self.err
            assert not self.new.exists()
            return "refusal"
        facts = self.facts = json.loads(self.out)
        with OfflineNode(self.new) as node:
            self.values = values_of(node.state().keyspace)
        last = facts["last entry"]
        assert last == self.last or str(last + 1) in facts["lost entries"]
        stated = facts.get("lost slots", "")
        if "unknown" not in stated:
            ranges, is_named, _ = stated.partition(" of database 0")
            slots = slots_in(parse_ranges(ranges)) if is_named else []
            expected = self.states[last]
            assert self.values == {
                key: value
                for key, value in expected.items()
                if key in self.values or slot_of(key) not in slots
            }
        has_loss = "lost slots" in facts or "lost entries" in facts
        assert has_loss == ("may have other results" in self.err) == ("revoked" in self.err)
        return "loss" if has_loss else "right"


@pytest.fixture
def copy(make_cluster: Maker, capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> OnlyCopy:
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 200)
    monkeypatch.setattr(slot_codec, "PART_BYTES", 200)
    monkeypatch.setattr(slot_codec, "PIECE_ITEMS", 50)
    return OnlyCopy(make_cluster(1, snapshot={**NO_TAIL, "retain": 2}), capsys)


def test_damaged_chunk_is_left_out_and_no_older_image_replaces_it(copy: OnlyCopy) -> None:
    copy.damage_chunk(b"key15")
    before = files_of(copy.path)
    assert copy.recover() == "refusal"
    assert copy.recover("--accept-loss") == "loss"
    assert {*copy.states[copy.last]} - {*copy.values} == {b"key15"}
    assert copy.run("dump", "--keys", "*") != 0
    assert "--accept-loss" in copy.err
    assert copy.run("dump", "--keys", "*", "--accept-loss") == 0
    assert f"lost slots: {copy.facts['lost slots']}" in copy.err
    assert files_of(copy.path) == before


def test_large_value_is_lost_as_a_whole_but_the_rest_of_its_slot_stays(copy: OnlyCopy) -> None:
    copy.damage_chunk(b"{a}list", chunk=1)
    assert copy.recover("--accept-loss") == "loss"
    assert {*copy.states[copy.last]} - {*copy.values} == {b"{a}list"}


def test_flipped_bit_in_the_key_of_a_chunk_or_in_the_vote_loses_nothing(copy: OnlyCopy) -> None:
    copy.damage_chunk(b"key15", offset=2)
    copy.damage_journal("node", b"hard")
    assert copy.recover("--accept-loss") == "right"


@pytest.mark.parametrize(("place", "outcome"), [(0, "right"), (1, "loss")])
def test_damaged_manifest_does_not_cost_the_other_snapshot(copy: OnlyCopy, place: int, outcome: str) -> None:
    file = copy.path / "snapshots/data.mdb"
    _, record = list(read_table(file, b"manifests"))[place]
    flip_in(file, record)
    assert copy.recover() == "refusal"
    assert copy.recover("--accept-loss") == outcome


def test_whole_journal_replaces_a_damaged_snapshot(make_cluster: Maker, capsys: Captured) -> None:
    copy = OnlyCopy(make_cluster(1), capsys)
    copy.damage_chunk(None)
    assert copy.recover("--accept-loss") == "right"
    (copy.path / "snapshots/data.mdb").write_bytes(b"damaged")
    assert copy.recover("--accept-loss") == "right"


@pytest.mark.parametrize(("behind", "offset"), [(1, -1), (8, 0), (8, 8 + TERM_AT)])
def test_journal_ends_before_its_first_damaged_entry(copy: OnlyCopy, behind: int, offset: int) -> None:
    index = copy.snapshot + behind
    copy.damage_journal("entries", codec.key_of(index), offset)
    assert copy.recover() == "refusal"
    assert copy.recover("--accept-loss") == "loss"
    assert copy.facts["lost entries"] == f"{index} to {copy.last}"
    assert copy.run("dump", "--accept-loss") == 0
    assert copy.run("dump", "--accept-loss", "--log") == 0
    assert "later11" in copy.out
    assert f"entry {index} is damaged" in copy.err


def test_snapshot_is_saved_without_a_journal(copy: OnlyCopy) -> None:
    (copy.path / "journal/data.mdb").write_bytes(b"damaged")
    assert copy.recover("--accept-loss") == "loss"
    assert copy.values == copy.states[copy.snapshot]


def test_damaged_tables_are_refused_but_dump_shows_the_keys(copy: OnlyCopy) -> None:
    copy.damage_chunk(None)
    assert copy.recover("--accept-loss") == "refusal"
    assert "users" in copy.err
    assert copy.run("dump", "--accept-loss", "--keys", "*", "--json") == 0
    assert len(copy.out.splitlines()) == len(copy.states[copy.last])
    assert "lost tables" in copy.err


@pytest.fixture
def large(make_cluster: Maker, capsys: Captured) -> OnlyCopy:
    if mmap.PAGESIZE != 4096:
        pytest.skip("the sizes of the records are chosen for pages of 4 KiB")
    return OnlyCopy(
        make_cluster(1, snapshot={"trailing_log_entries": 15, "retain": 2}), capsys, is_large=True
    )


def test_lost_page_of_the_snapshot_costs_only_its_slots(large: OnlyCopy) -> None:
    file = large.path / "snapshots/data.mdb"
    intact = file.read_bytes()
    keys = sorted((b"key%d" % number for number in range(12, 20)), key=slot_of)
    for key in keys[:-2]:  # the last page has the tables
        name = KEY.pack(0, slot_of(key) // slot_codec.GROUP_SLOTS, large.snapshot, 0)
        large.lose_page("snapshots", name + large.records["images"][name])
        assert large.recover("--accept-loss") == "loss"
        assert "unknown" not in large.facts["lost slots"]
        assert len(large.values) >= 18
        file.write_bytes(intact)


def test_chunk_under_a_database_that_cannot_exist_loses_nothing(large: OnlyCopy) -> None:
    """The last key before the tables is still in order with any higher database."""
    name = max(key for key in large.records["images"] if key[0] == 0)
    flip_in(large.path / "snapshots/data.mdb", name + large.records["images"][name], 0, bit=6)
    assert large.recover() == "refusal"
    assert large.recover("--accept-loss") == "right"


def test_lost_page_of_the_journal_costs_no_entry_before_it(large: OnlyCopy) -> None:
    large.lose_page("journal", b"current14")  # the snapshot covers it
    assert large.recover() == "refusal"
    assert large.recover("--accept-loss") == "right"
    large.lose_page("journal", b"later7")
    assert large.recover("--accept-loss") == "loss"
    assert large.values[b"key4"].startswith(b"later4")


def test_damaged_base_of_the_journal_loses_nothing(large: OnlyCopy) -> None:
    large.damage_journal("node", b"base")
    assert large.recover("--accept-loss") == "right"


def test_log_is_shown_without_a_snapshot(copy: OnlyCopy) -> None:
    (copy.path / "snapshots/data.mdb").write_bytes(b"damaged")
    assert copy.recover("--accept-loss") == "refusal"
    assert "no usable snapshot" in copy.err
    assert copy.run("dump", "--accept-loss", "--log") == 0
    assert "later11" in copy.out


def test_unreadable_page_is_a_gap(large: OnlyCopy, monkeypatch: pytest.MonkeyPatch) -> None:
    file = large.path / "journal/data.mdb"
    intact = list(read_table(file, b"entries"))
    pread = os.pread

    def failing_pread(fd: int, size: int, at: int) -> bytes:
        data = pread(fd, size, at)
        if b"current14" in data:
            raise OSError(errno.EIO, "Input/output error")
        return data

    monkeypatch.setattr(os, "pread", failing_pread)
    left = list(read_table(file, b"entries"))
    assert {*left} - {*intact} == {GAP}
    assert left[-1] == intact[-1]


@pytest.mark.parametrize(
    ("name", "page", "outcomes"),
    [
        ("journal/wal", 2, {"right"}),  # one copy of a record
        ("journal/wal", 250, {"right"}),  # a free page
        ("snapshots/data.mdb", 0, {"right", "loss"}),
        ("journal/data.mdb", 1, {"loss"}),
    ],
)
def test_unreadable_page_with_a_second_copy_does_not_cost_its_file(
    large: OnlyCopy, monkeypatch: pytest.MonkeyPatch, name: str, page: int, outcomes: set[str]
) -> None:
    status = (large.path / name).stat()
    pread = os.pread
    failures = []

    def failing_pread(fd: int, size: int, at: int) -> bytes:
        before = page * mmap.PAGESIZE - at
        if not os.path.samestat(os.fstat(fd), status) or before <= -mmap.PAGESIZE:
            return pread(fd, size, at)
        if before > 0:
            return pread(fd, min(size, before), at)
        failures.append(at)
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "pread", failing_pread)
    assert large.recover("--accept-loss") in outcomes
    assert failures


def test_last_member_is_saved_after_it_has_started_without_its_journal(
    make_cluster: Maker, capsys: Captured
) -> None:
    cluster = make_cluster(3)
    expected = values_of(saved(cluster).keyspace)
    for name in list(cluster.nodes):
        cluster.crash(name)
    (cluster.path / "node1/journal/data.mdb").unlink()
    cluster.boot("node1").crash("node1")
    new = cluster.path / "new"
    recover = ["recover", str(cluster.path / "node1"), "--into", str(new), "--cluster", "new", "--yes"]
    assert main(recover) != 0
    assert main([*recover, "--accept-loss"]) == 0
    assert "lost entries" in capsys.readouterr().out
    with OfflineNode(new) as node:
        assert values_of(node.state().keyspace) == expected


@pytest.mark.parametrize("part", ["journal", "snapshots"])
def test_random_blocks(large: OnlyCopy, part: str) -> None:
    """A sector or a page has zeros, noise or the content of another one, or the file ends there."""
    file = large.path / part / "data.mdb"
    intact = file.read_bytes()
    chance = random.Random(part)
    outcomes: Counter[str] = Counter()
    for attempt in range(FLIPS):
        size = chance.choice((512, 4096))
        at, other = chance.sample(range(0, len(intact), size), 2)
        block = (bytes(size), chance.randbytes(size), intact[other : other + size], b"")[attempt % 4]
        file.write_bytes(intact[:at] + (block + intact[at + size :] if block else b""))
        try:
            outcomes[large.recover("--accept-loss")] += 1
        except Exception as failure:
            failure.add_note(f"attempt {attempt}: {size} bytes at {at}")
            raise
    print(outcomes)


def test_random_bits_of_each_file(copy: OnlyCopy) -> None:
    """`tests/replication/test_damaged_files.py` and `test_scrubbing.py` do this to nodes."""
    outcomes: Counter[tuple[str, str]] = Counter()
    for name, content in sorted(files_of(copy.path).items()):
        chance = random.Random(name)
        used = [at for at in range(0, len(content), 8) if any(content[at : at + 8])]
        count = FLIPS if name.endswith(("data.mdb", "wal")) else 1 + FLIPS // 20
        for start in chance.sample(used, min(count, len(used))):
            at = min(start + chance.randrange(8), len(content) - 1)
            bit = chance.randrange(8)
            flip(copy.path / name, at, bit)
            try:
                outcome = copy.recover()
                assert outcome != "loss"
                outcomes[name, copy.recover("--accept-loss") if outcome == "refusal" else outcome] += 1
            except Exception as failure:
                failure.add_note(f"bit {bit} of byte {at} in {name}")
                raise
            flip(copy.path / name, at, bit)
    print(outcomes)


def test_directory_without_snapshots_has_lost_nothing(make_cluster: Maker, capsys: Captured) -> None:
    copy = OnlyCopy(make_cluster(1), capsys)
    shutil.rmtree(copy.path / "snapshots")
    assert copy.run("dump", "--accept-loss") == 0, copy.err
    assert copy.recover("--accept-loss") == "right"
