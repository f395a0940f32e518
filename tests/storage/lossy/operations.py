"""Operations that must survive a power cut: `python -m tests.storage.lossy.operations NAME ROOT [macos]`.

Each operation is so short that no later sync can make up for a missing one. Add an operation for each new
flag, fsync or rename on which durability depends, and a planted bug that removes it.
"""

import asyncio
import errno
import json
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple
from unittest import mock

from ironkv.cli.files import Destination
from ironkv.cli.offline import compact, create
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import silent
from ironkv.modules.archive.cli import backup
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.raft.configuration import ALONE, Address
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.replication.disk.persistence import Persistence
from ironkv.storage import flush, wal
from ironkv.storage.directory import DataDirectory, replacing
from ironkv.storage.journal import Journal
from ironkv.storage.journal_writer import JournalWriter
from ironkv.storage.origins import Origin, read_origins, write_origins
from ironkv.storage.relocation_record import (
    RelocationRecord,
    read_relocation,
    remove_relocation,
    write_relocation,
)
from ironkv.storage.skips import Skip, read_skips, record_skip
from tests.cli.conftest import Builder, fill
from tests.cluster.limited_node import F_FULLFSYNC
from tests.support.offline_tools import values_of
from tests.support.virtual_cluster import Cluster

MAP: Final = 64 << 20
NEW: Final = "new/parents/node"
"""A directory whose parents do not exist yet."""


class Operation(NamedTuple):
    """Something that changes files. Each function gets the root of the recorded disk."""

    run: Callable[[Path], object]
    observe: Callable[[Path], object]
    """Returns what the next start finds after a power cut. It may also raise an error."""
    outcomes: tuple[object, ...]
    """All results of `observe` that are allowed. Once `run` has returned, only the last one is."""
    prepare: Callable[[Path], object] = lambda root: None
    """Writes the files that are on the disk before `run` begins."""


def content_of(name: str) -> Callable[[Path], bytes | None]:
    return lambda root: (root / name).read_bytes() if (root / name).exists() else None


# -- the journal


def persist(index: int, size: int = 100) -> Persist:
    entry = Entry(index, 1, EntryKind.BATCH, b"x" * size)
    return Persist(WriteId(index, 1, index), 1, "n1", 0, (entry,))


def begin_journal(path: Path) -> Journal:
    """Open the data directory and the journal as a node does, and write entry 1, which goes to LMDB."""
    DataDirectory(path, "n1", "c").close()
    journal = Journal(path / "journal", MAP, write_ahead=True)
    journal.write(persist(1))
    return journal


def last_entry(root: Path) -> int:
    DataDirectory(root / NEW, "n1", "c").close()
    with closing(Journal(root / NEW / "journal", MAP)) as journal:
        return len(list(journal.replay()))


def append_in_thread(root: Path) -> None:
    begin_journal(root / NEW).write(persist(2))


def commit_to_lmdb(root: Path) -> None:
    begin_journal(root / NEW).write(persist(2, 200_000))


def append_asynchronously(root: Path) -> None:
    async def append() -> None:
        writer = JournalWriter(begin_journal(root / NEW), print)
        writer.attach_loop(asyncio.get_running_loop())
        ended: asyncio.Queue[BaseException | None] = asyncio.Queue()
        writer.write(persist(2), ended.put_nowait)
        assert writer._started is not None, "the thread has got the write"
        assert await ended.get() is None

    asyncio.run(append())


def after_unsynced_write(file: str, size: int, start: Callable[[Path], object]) -> Operation:
    """Return a start that finds entry 2 only in the page cache, and may acknowledge it from then on.

    That happens if the previous process was killed during a write to `file`, or if that write has failed.
    """
    name = f"{NEW}/journal/{file}"

    def prepare(root: Path) -> None:
        with closing(begin_journal(root / NEW)) as journal:
            before = {each: (root / each).read_bytes() for each in (name, f"{NEW}/journal.mark")}
            journal.write(persist(2, size))
        shutil.copy(root / name, root / "unsynced")
        for each, content in before.items():
            (root / each).write_bytes(content)

    def run(root: Path) -> None:
        with (root / name).open("r+b", buffering=0) as out:
            out.write((root / "unsynced").read_bytes())
        start(root / NEW / "journal")

    return Operation(run, last_entry, (1, 2), prepare)


def start_on_full_disk(path: Path) -> None:
    """Open a journal on a full copy-on-write file system, which cannot even overwrite a page."""
    with (
        mock.patch.object(os, "pwrite", side_effect=OSError(errno.ENOSPC, "No space left on device")),
        mock.patch.object(wal, "is_full", return_value=True),
    ):
        Journal(path, MAP)


def lose_lmdb_file(root: Path) -> None:
    with closing(begin_journal(root)) as journal:
        journal.write(persist(2))
    (root / "journal/data.mdb").unlink()


def place_of_records(root: Path) -> str:
    """Return where the write-ahead log with entry 2 is."""
    (file,) = (each for each in root.rglob("*wal*") if b"x" * 100 in each.read_bytes())
    return "in the journal" if file.name == "wal" else "set aside"


# -- small files

RELOCATION: Final = RelocationRecord(Address("10.0.0.2", 7000, 8000), ())
ORIGIN: Final = Origin("0000000000000001", 5, 6)
SKIP: Final = Skip(5, 1, "0000abcd", 1)


def renew_identity(root: Path) -> None:
    with mock.patch("secrets.randbits", return_value=2):
        directory = DataDirectory(root, "n1", "c")
        directory.renew("n1", "c")


def first_identity(root: Path) -> None:
    with mock.patch("secrets.randbits", return_value=1):
        begin_journal(root).close()


def with_node(work: Callable[[Persistence], object]) -> Callable[[Path], None]:
    """Return a function that starts node1 and calls `work`."""

    def run(root: Path) -> None:
        cluster = Cluster(root, 1)
        with cluster.clock.applied():
            node = cluster.boot().elect()
            work(node.persistence)
            cluster.crash(node.id)

    return run


def write_in_background(persistence: Persistence) -> None:
    persistence.write_file(persistence.directory.path / "file", b"new", lambda error: None)


# -- the offline tools


def stopped_node(root: Path) -> None:
    builder = Builder(root / "old")
    fill(builder, 3)
    builder.stop()
    (root / "old/folder").mkdir()
    (root / "old/folder/file").write_bytes(b"an operator's notes")


def stopped_node_without_snapshots(root: Path) -> None:
    builder = Builder(root / "old")
    builder.write("SET behind xy")
    shutil.rmtree(builder.stop() / "snapshots")


def log_of(path: Path) -> str:
    """Check that a directory has the last write of `stopped_node`, and describe its log."""
    with OfflineNode(path) as node:
        assert values_of(node.state().keyspace)[b"behind"] == b"xy"
        return "long log" if node.journal.first_index <= node.last else "empty log"


def compact_in_place(root: Path) -> None:
    with OfflineNode(root / "old") as node:
        compact.compact(node, silent)


def move_node(root: Path) -> None:
    with OfflineNode(root / "old") as node:
        compact.compact_into(node, root / NEW, silent)


def stage_of_move(root: Path) -> str:
    old = root / "old"
    new = root / NEW
    if (old / "identity").exists():
        assert not (new / "identity").exists(), "a node could start from both directories"
        assert log_of(old) == "long log"
        return "not moved"
    was_interrupted = compact._finish_move(old, new)
    assert log_of(new) == "empty log"
    assert (new / "folder/file").read_bytes() == b"an operator's notes"
    return "interrupted" if was_interrupted else "moved"


def restore(root: Path) -> None:
    with OfflineNode(root / "old") as node:
        create.build(node.state(), 1, {"n1": root / NEW}, "restored", silent, ALONE)


def stage_of_restore(root: Path) -> str:
    return log_of(root / NEW) if (root / NEW / "identity").exists() else "no identity"


# -- backups


def write_backup_file(root: Path) -> None:
    with Destination(root / "backup", force=True).open() as out:
        out.write(b"new")


def old_backup_folder(root: Path) -> None:
    (root / "backup").mkdir()
    (root / "backup/shard.backup").write_bytes(b"old")


def write_backup_folder(root: Path) -> None:
    with (
        mock.patch.object(backup, "_check_replaceable"),
        backup._new_folder(root / "backup", [], force=True) as folder,
        replacing(folder / "shard.backup") as out,
    ):
        out.write(b"new")


def backup_in_folder(root: Path) -> bytes | str:
    if (root / "backup").exists():
        return (root / "backup/shard.backup").read_bytes()
    (old,) = root.glob("backup.*.new/old/shard.backup")
    return f"{old.read_text()}, under a temporary name"


def archive(root: Path) -> Bucket:
    return Bucket(f"file://{root / NEW}", create=True)


OPERATIONS: Final[dict[str, Operation]] = {
    "asynchronous-append": Operation(append_asynchronously, last_entry, (0, 1, 2)),
    "append-in-thread": Operation(append_in_thread, last_entry, (0, 1, 2)),
    "lmdb-commit": Operation(commit_to_lmdb, last_entry, (0, 1, 2)),
    "unsynced-commit": after_unsynced_write("data.mdb", 200_000, lambda path: Journal(path, MAP)),
    "unsynced-record": after_unsynced_write("wal", 100, lambda path: Journal(path, MAP)),
    "unsynced-record-on-full-disk": after_unsynced_write("wal", 100, start_on_full_disk),
    "lost-lmdb-file": Operation(
        lambda root: Journal(root / "journal", MAP),
        place_of_records,
        ("in the journal", "set aside"),
        lose_lmdb_file,
    ),
    "new-incarnation": Operation(
        renew_identity,
        lambda root: json.loads((root / "identity").read_bytes())["birth"],
        (1, 2),
        first_identity,
    ),
    "refused-starts": Operation(
        lambda root: DataDirectory(root, "n1", "c").refuse_starts("reason"),
        content_of("ahead"),
        (None, b"reason\n"),
        first_identity,
    ),
    "skip": Operation(lambda root: record_skip(root, SKIP), read_skips, ([], [SKIP])),
    "origins": Operation(
        lambda root: write_origins(root, 1, (ORIGIN,)), lambda root: read_origins(root, 1), ((), (ORIGIN,))
    ),
    "relocation": Operation(
        lambda root: write_relocation(root, RELOCATION), read_relocation, (None, RELOCATION)
    ),
    "end-of-relocation": Operation(
        remove_relocation,
        read_relocation,
        (RELOCATION, None),
        lambda root: write_relocation(root, RELOCATION),
    ),
    "refetch": Operation(
        with_node(lambda persistence: persistence.refetching.begin(5)),
        content_of("node1/refetch"),
        (None, b"5\n"),
    ),
    "end-of-refetch": Operation(
        with_node(lambda persistence: (persistence.refetching.begin(5), persistence.refetching.end())),
        content_of("node1/refetch"),
        (b"5\n", None),
    ),
    "file-in-background": Operation(with_node(write_in_background), content_of("node1/file"), (None, b"new")),
    "compaction": Operation(
        compact_in_place, lambda root: log_of(root / "old"), ("long log", "empty log"), stopped_node
    ),
    "first-compaction": Operation(
        compact_in_place,
        lambda root: log_of(root / "old"),
        ("long log", "empty log"),
        stopped_node_without_snapshots,
    ),
    "move": Operation(move_node, stage_of_move, ("not moved", "interrupted", "moved"), stopped_node),
    "restore": Operation(restore, stage_of_restore, ("no identity", "empty log"), stopped_node),
    "backup-file": Operation(
        write_backup_file,
        content_of("backup"),
        (b"old", b"new"),
        lambda root: (root / "backup").write_bytes(b"old"),
    ),
    "backup-folder": Operation(
        write_backup_folder,
        backup_in_folder,
        (b"old", "old, under a temporary name", b"new"),
        old_backup_folder,
    ),
    "archive-object": Operation(
        lambda root: archive(root).put("log/1", b"new"), content_of(f"{NEW}/log/1"), (None, b"new")
    ),
    "exclusive-archive-object": Operation(
        lambda root: archive(root).create("log/1", b"new"), content_of(f"{NEW}/log/1"), (None, b"new")
    ),
}


def main(name: str, root: str, system: str = "linux") -> None:
    if system == "macos":
        vars(flush).update(FULL_FSYNC=F_FULLFSYNC)
    OPERATIONS[name].run(Path(root))


if __name__ == "__main__":
    main(*sys.argv[1:])
