"""Write-ahead log: torn records are dropped, and decayed ones are not."""

import errno
import itertools
import os
import random
from collections.abc import Callable
from pathlib import Path

import lmdb
import pytest

from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.storage import codec, wal
from ironkv.storage.journal import DiskFull, Journal
from ironkv.storage.wal import WriteAheadLog
from ironkv.storage.wal_format import PAGE, PAYLOAD_MAX, START, WalContents

MAP = 64 << 20


def checkpoint(log: WriteAheadLog) -> None:
    log.begin_checkpoint()
    log.end_checkpoint()


def created(path: Path) -> WriteAheadLog:
    """Return an empty log at checkpoint 1."""
    log = WriteAheadLog(path / "wal", 7, 0)
    log.create()
    checkpoint(log)
    return log


def contents(path: Path, number: int = 1, identity: int = 7, *, readonly: bool = True) -> WalContents:
    log = WriteAheadLog(path / "wal", identity, number)
    try:
        return log.recover(readonly=readonly)
    finally:
        log.close()


def recovered(path: Path, number: int = 1, *, readonly: bool = True) -> list[bytes]:
    found = contents(path, number, readonly=readonly)
    assert found.damage is None
    return found.payloads


PAYLOADS = [b"one", b"two" * 2000, b"three"]
PAGES = {"header": (0, 1), "one": (2, 3), "two": (4, 6), "three": (8, 9)}
"""Pages on which the copies of the records in `log` begin."""


@pytest.fixture
def log(tmp_path: Path) -> WriteAheadLog:
    log = created(tmp_path)
    for payload in PAYLOADS:
        log.append(payload)
    return log


def overwrite(path: Path, at: int, data: bytes) -> None:
    with (path / "wal").open("r+b") as file:
        file.seek(at)
        file.write(data)


def test_records_that_lmdb_does_not_contain_are_recovered(log: WriteAheadLog, tmp_path: Path) -> None:
    assert recovered(tmp_path) == PAYLOADS
    assert log.begin_checkpoint() == 5
    assert recovered(tmp_path) == PAYLOADS, "the commit may fail"
    assert recovered(tmp_path, number=5) == []


@pytest.mark.parametrize("seed", range(10))
def test_torn_write_is_complete_or_dropped(log: WriteAheadLog, tmp_path: Path, seed: int) -> None:
    """Each sector has its old or its new content. The old one is free, or from the pass before."""
    rng = random.Random(seed)
    checkpoint(log)
    log.append(b"whole")
    old = (tmp_path / "wal").read_bytes()
    payload = rng.randbytes(rng.choice((10, 3000, 20_000)))
    log.append(payload)
    new = (tmp_path / "wal").read_bytes()
    for share in (0.0, 0.1, 0.5, 0.9, 0.99):
        sectors = [(new if rng.random() < share else old)[at : at + 512] for at in range(0, 20 * PAGE, 512)]
        overwrite(tmp_path, 0, b"".join(sectors))
        assert recovered(tmp_path, number=5) in ([b"whole"], [b"whole", payload])


@pytest.mark.parametrize("name", PAGES)
@pytest.mark.parametrize("copy", [0, 1])
def test_one_decayed_copy_loses_nothing(log: WriteAheadLog, tmp_path: Path, name: str, copy: int) -> None:
    overwrite(tmp_path, PAGES[name][copy] * PAGE, bytes(PAGE))
    assert recovered(tmp_path) == PAYLOADS


def test_start_restores_the_second_copy(log: WriteAheadLog, tmp_path: Path) -> None:
    for page in PAGES["three"]:
        overwrite(tmp_path, page * PAGE, bytes(PAGE))
        assert recovered(tmp_path, readonly=False) == PAYLOADS


def test_start_restores_the_stamps_of_free_pages(log: WriteAheadLog, tmp_path: Path) -> None:
    """Otherwise the log would look damaged when its end comes near them."""
    before = (tmp_path / "wal").read_bytes()
    overwrite(tmp_path, 200 * PAGE, bytes(3 * PAGE))
    assert recovered(tmp_path, readonly=False) == PAYLOADS
    assert (tmp_path / "wal").read_bytes() == before


def test_no_run_of_lost_bytes_passes_for_the_end(log: WriteAheadLog, tmp_path: Path) -> None:
    rng = random.Random(1)
    whole = (tmp_path / "wal").read_bytes()[: 12 * PAGE]
    places = [page * PAGE + offset for page in range(11) for offset in (0, 30)]
    for begin, end in itertools.combinations(places, 2):
        overwrite(tmp_path, begin, rng.choice((bytes, rng.randbytes))(end - begin))
        found = contents(tmp_path)
        assert found.damage is not None or found.payloads == PAYLOADS, (begin, end)
        overwrite(tmp_path, 0, whole)


@pytest.mark.parametrize("size", [0, 1, PAGE, START, 8 * PAGE, 64 << 10, wal.FIRST_BYTES - 1])
def test_shorter_file_is_damaged(log: WriteAheadLog, tmp_path: Path, size: int) -> None:
    os.truncate(tmp_path / "wal", size)
    assert contents(tmp_path, readonly=False).damage == f"is truncated to {size} bytes"
    assert (tmp_path / "wal").stat().st_size == size


def test_file_and_lmdb_of_different_checkpoints_do_not_match(log: WriteAheadLog, tmp_path: Path) -> None:
    assert "is an older copy, from checkpoint 1" in str(contents(tmp_path, number=5).damage)
    checkpoint(log)
    log.append(b"four")
    assert contents(tmp_path, number=1).is_ahead
    checkpoint(log)
    assert "data.mdb is an older copy" in str(contents(tmp_path, number=1).damage)


def test_records_of_an_earlier_pass_or_another_journal_are_ignored(
    log: WriteAheadLog, tmp_path: Path
) -> None:
    checkpoint(log)
    log.append(b"four")
    assert recovered(tmp_path, number=5) == [b"four"]
    other = contents(tmp_path, number=5, identity=8)
    assert (other.payloads, other.damage) == ([], "has a damaged header, or belongs to another journal")


def fill(log: WriteAheadLog) -> None:
    while log.has_space(PAYLOAD_MAX):
        log.append(bytes(PAYLOAD_MAX))


def test_file_grows_while_it_is_used(tmp_path: Path) -> None:
    log = created(tmp_path)
    fill(log)
    assert log.size == wal.FIRST_BYTES
    checkpoint(log)
    assert log.size == (tmp_path / "wal").stat().st_size == 4 * wal.FIRST_BYTES
    os.truncate(tmp_path / "wal", wal.FIRST_BYTES)
    assert "truncated" in str(contents(tmp_path, number=log.number).damage)


def test_file_that_cannot_grow_keeps_its_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = created(tmp_path)
    fill(log)

    def fail(log: WriteAheadLog, size: int) -> None:
        os.truncate(log.path, size // 2)
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    monkeypatch.setattr(WriteAheadLog, "_grow", fail)
    checkpoint(log)
    log.append(b"one")
    assert log.size == wal.FIRST_BYTES
    assert recovered(tmp_path, number=log.number - 1) == [b"one"]


def held(journal: Journal) -> list[Entry]:
    return list(journal.replay())


def written(*entries: Entry, term: int = 1) -> Persist:
    return Persist(WriteId(1, term, 0), term, "n1", 0, entries, False)


def batch(index: int, term: int = 1, data: bytes = b"data") -> Entry:
    return Entry(index, term, EntryKind.BATCH, data)


@pytest.fixture
def journal(tmp_path: Path) -> Journal:
    """Return a journal with entries 1 to 3, of which LMDB contains the first."""
    journal = Journal(tmp_path / "journal", MAP, write_ahead=True)
    for index in (1, 2, 3):
        journal.write(written(batch(index)))
    return journal


def stored_hard(path: Path) -> bytes:
    """Return the hard state that LMDB contains."""
    with lmdb.open(str(path / "journal"), max_dbs=2) as environment, environment.begin() as txn:
        return bytes(txn.get(b"hard", db=environment.open_db(b"node", txn, create=False)))


def test_tools_read_the_write_ahead_log(journal: Journal, tmp_path: Path) -> None:
    journal.close()
    reader = Journal(tmp_path / "journal", readonly=True)
    assert held(reader) == [batch(1), batch(2), batch(3)]
    assert (reader.term(3), reader.last_index, reader.hard) == (1, 3, codec.Hard(1, "n1"))


def test_the_journal_needs_its_wal_until_a_clean_stop(journal: Journal, tmp_path: Path) -> None:
    """The format of the hard state says whether the write-ahead log may have entries that LMDB lacks."""
    journal.close()
    assert stored_hard(tmp_path)[4] == codec.HARD_WITH_WAL
    again = Journal(tmp_path / "journal", MAP, write_ahead=True)
    again.write(written(batch(4)))
    again.note_commit(4)
    again.close()
    assert stored_hard(tmp_path)[4] == codec.HARD_FORMAT
    with lmdb.open(str(tmp_path / "journal"), max_dbs=2) as environment, environment.begin() as txn:
        assert txn.stat(environment.open_db(b"entries", txn, create=False))["entries"] == 4


@pytest.mark.parametrize(
    "rewrite",
    [
        lambda journal: journal.reset(3, 1, recovering=False),
        lambda journal: journal.replace(batch(2, data=b"another")),
        lambda journal: journal.write(written(batch(2, 2), term=2)),
    ],
)
def test_rare_writes_move_the_log_to_lmdb(
    journal: Journal, tmp_path: Path, rewrite: Callable[[Journal], None]
) -> None:
    rewrite(journal)
    expected = held(journal)
    journal.close()
    again = Journal(tmp_path / "journal", MAP, write_ahead=True)
    assert held(again) == expected
    assert again._tail == {}


@pytest.mark.parametrize("seed", range(40))
def test_random_writes_trims_and_restarts(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    model = list[Entry]()
    term = 1
    for _ in range(4):
        journal = Journal(tmp_path / "journal", MAP, write_ahead=True)
        assert held(journal) == model[journal.first_index - 1 :]
        for _ in range(rng.randrange(40)):
            first = len(model) + 1
            if model and rng.random() < 0.1:
                first = max(journal.first_index, first - rng.randrange(4))
                term = term + 1
            size = 40_000 if rng.random() < 0.2 else 100
            new = [
                batch(first + place, term, rng.randbytes(rng.randrange(size)))
                for place in range(rng.randrange(4))
            ]
            journal.write(written(*new, term=term))
            model[first - 1 :] = new or model[first - 1 :]
            if rng.random() < 0.1 and journal.last_index > journal.first_index:
                journal.trim_to(rng.randrange(journal.first_index, journal.last_index))
                journal.trim(rng.randrange(1, 9))
            low = rng.randrange(journal.first_index, len(model) + 2)
            assert journal.entries(low, low + 3, 1 << 20) == model[low - 1 : low + 3]
        if rng.random() < 0.3:
            journal.note_commit(0)
        journal.close()


def test_missing_file_is_a_fault(journal: Journal, tmp_path: Path) -> None:
    journal.close()
    (tmp_path / "journal" / "wal").unlink()
    with pytest.raises(FatalError, match="wal is missing"):
        Journal(tmp_path / "journal", MAP, write_ahead=True)


def test_file_of_a_lost_journal_is_replaced(journal: Journal, tmp_path: Path) -> None:
    journal.close()
    (tmp_path / "journal" / "data.mdb").unlink()
    before = (tmp_path / "journal" / "wal").read_bytes()
    assert Journal(tmp_path / "journal", MAP, write_ahead=True).last_index == 0
    (kept,) = tmp_path.glob("journal.wal.*")
    assert kept.read_bytes() == before, "it has acknowledged writes"


def test_record_of_a_failed_write_does_not_come_back(
    journal: Journal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a full disk, one copy may be written. The repeated write goes to LMDB."""
    with monkeypatch.context() as patch:
        write = os.pwrite
        patch.setattr("ironkv.storage.wal.os.pwrite", lambda fd, data, at: write(fd, data[:PAGE], at))
        patch.setattr("ironkv.storage.journal.is_full", lambda path: True)
        with pytest.raises(DiskFull):
            journal.write(written(batch(4), batch(5), term=5))
    journal.write(written(batch(4), term=6))
    journal.close()
    again = Journal(tmp_path / "journal", MAP, write_ahead=True)
    assert held(again) == [batch(index) for index in (1, 2, 3, 4)]
    assert again.hard is not None
    assert again.hard.term == 6


def test_recovery_writes_the_records_again(
    journal: Journal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failed write, a restarted node may read records that are only in the page cache."""
    journal.close()
    data = (tmp_path / "journal" / "wal").read_bytes()
    sent: list[tuple[bytes, int]] = []
    write = os.pwrite

    def note(fd: int, data: bytes, at: int) -> int:
        sent.append((data, at))
        return write(fd, data, at)

    monkeypatch.setattr("ironkv.storage.wal.os.pwrite", note)
    Journal(tmp_path / "journal", MAP, write_ahead=True).close()
    assert sent[0] == (data[START : START + 4 * PAGE], START)


@pytest.mark.parametrize("is_on_disk", [True, False])
def test_recovery_on_a_full_disk_accepts_only_records_that_the_disk_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_on_disk: bool
) -> None:
    """A full copy-on-write file system refuses even to overwrite the records."""
    log = created(tmp_path)
    before = log.path.read_bytes()
    log.append(b"x")
    log.close()

    def refuse(fd: int, data: bytes, at: int) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("ironkv.storage.wal.os.pwrite", refuse)
    monkeypatch.setattr(wal, "is_full", lambda path: True)
    if is_on_disk:
        assert recovered(tmp_path, readonly=False) == [b"x"]
    else:
        monkeypatch.setattr(wal, "drop_cached_pages", lambda path: log.path.write_bytes(before))
        with pytest.raises(OSError, match="No space"):
            recovered(tmp_path, readonly=False)


def test_nodes_with_equal_records_move_them_at_different_times(tmp_path: Path) -> None:
    """Otherwise no majority could write while all nodes are busy with LMDB."""
    counts: list[int] = []
    for name in "abcde":
        (tmp_path / name).mkdir()
        log = created(tmp_path / name)
        counts.append(0)
        while log.has_space(1):
            log.append(b"x")
            counts[-1] += 1
        log.close()
    assert len(set(counts)) > 1
    assert min(counts) * 2 * PAGE >= wal.FIRST_BYTES // 2


def test_a_journal_with_the_log_of_an_unsupported_version_is_refused() -> None:
    with pytest.raises(FatalError, match=r"has format 3.*version 0\.4\.0"):
        codec.decode_hard(codec.encode_hard(codec.Hard(1, "n1"), 3))
