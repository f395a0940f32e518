"""A disk loses a whole page of an LMDB file: the daily check must not crash the node that has the data."""

import errno
import os
from pathlib import Path
from random import Random
from unittest import mock

import lmdb
import pytest

from ironkv.storage import lmdb_pages
from tests.support.disk_faults import flip, records_of, saved
from tests.support.virtual_cluster import Maker

PAGE = os.sysconf("SC_PAGE_SIZE")


def lose_pages(file: Path, content: bytes) -> None:
    """Fill each page that has this content with zeros. LMDB keeps old copies of pages."""
    data = file.read_bytes()
    assert content in data
    with file.open("r+b", buffering=0) as opened:
        for at in range(0, len(data), PAGE):
            if content in data[at : at + PAGE]:
                os.pwrite(opened.fileno(), bytes(PAGE), at)


@pytest.mark.parametrize("table", ["images", "entries"])
def test_the_check_reports_a_lost_page(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture, table: str
) -> None:
    node = saved(make_cluster(1))
    node.persistence.writer._trim()  # moves all entries to LMDB
    file, records = records_of(node, table)
    lose_pages(file, records[-9][1])
    node.settings.disk.scrub_interval_s = 1
    node.cluster.advance(6_000)
    status = node.persistence.status()
    assert (status.is_damaged, status.damage_count) == (True, 1)
    assert f"{file} has lost a page" in caplog.text
    assert node.client().ask("GET key7") == [b"value7"]


@pytest.mark.parametrize(
    "at", [16, PAGE + 16, PAGE + 145], ids=["first magic", "second magic", "transaction"]
)
def test_the_check_reports_a_damaged_meta_page_while_the_data_is_in_memory(
    make_cluster: Maker, at: int
) -> None:
    node = saved(make_cluster(1))
    flip(node.persistence.snapshots.path / "data.mdb", at)
    node.settings.disk.scrub_interval_s = 1
    node.cluster.advance(6_000)
    assert node.persistence.status().is_damaged
    assert node.client().ask("GET key7") == [b"value7"]


def test_writes_between_the_steps_are_not_taken_for_damage(tmp_path: Path) -> None:
    random = Random(1)
    with lmdb.open(str(tmp_path), max_dbs=1, sync=False) as env:
        table = env.open_db(b"table")

        def write() -> None:
            with env.begin(write=True, db=table) as txn:
                for _ in range(20):
                    txn.put(b"%0200d" % random.randrange(1_000), bytes(random.choice((100, 9_000))))
                    txn.delete(b"%0200d" % random.randrange(1_000))

        for _ in range(100):
            write()
        steps = 0
        with mock.patch.object(lmdb_pages, "SLICE_BYTES", 50_000):
            for _ in lmdb_pages.check_pages(tmp_path / "data.mdb"):
                write()
                steps += 1
    assert steps > 20


def test_every_unreadable_page_in_use_is_found(tmp_path: Path) -> None:
    """The file has branches, leaves and large values, and is read in many slices."""
    values = {b"%04d" % n: b"<%04d>" % n * (2_000 if n % 50 == 0 else 50) for n in range(200)}
    with lmdb.open(str(tmp_path), max_dbs=1, sync=False) as env:
        table = env.open_db(b"table")
        with env.begin(write=True, db=table) as txn:
            txn.cursor().putmulti(values.items())
    file = tmp_path / "data.mdb"
    data = file.read_bytes()
    pread = os.pread

    def steps(bad: int) -> int:
        def read(fd: int, size: int, at: int) -> bytes:
            if at <= bad < at + size:
                raise OSError(errno.EIO, "Input/output error")
            return pread(fd, size, at)

        with mock.patch.object(os, "pread", read), mock.patch.object(lmdb_pages, "SLICE_BYTES", 8_000):
            return len(list(lmdb_pages.check_pages(file)))

    assert steps(-1) > 10
    used = [at for at in range(2 * PAGE, len(data), PAGE) if b"><" in data[at : at + PAGE]]
    assert used
    for at in used:
        with pytest.raises(lmdb_pages.LostPage):
            steps(at + 20)
