"""`ironkv compact`: replace a stopped node's old log entries with a snapshot, and shrink its files.

A node keeps its snapshots and its *journal* (the Raft log) in two LMDB databases. LMDB reuses free pages, but
never returns them to the file system. So the tool writes a new snapshot database and a new journal database
into the folder `compact.new`, flushes them, and reads them back to verify them. It then renames each new file
over the old one, first the snapshots and then the journal.

A crash at any point loses nothing. Before the first rename, the old files are untouched, and the next run
removes `compact.new`. Between the two renames, the directory has the new snapshot and the old journal. That
is a valid directory, in which the journal merely reaches back further than necessary.

With `--into NEW`, the files go into another directory, which takes over the node's identity. If a node could
start from both directories, it could vote twice in one term, or forget acknowledged writes. A node cannot
start without its file `identity`, so the tool moves that file in two renames, which also work on a full disk:

    1. The old directory's `identity` is renamed to a `MOVED` marker. Now neither directory can start.
    2. The new directory's `ARRIVING` file, a copy of the identity, is renamed to `identity`.

If the tool crashes between these two renames, the next run performs the second one. If it crashes earlier,
the next run starts over.
"""

import argparse
import gc
import os
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import lmdb

from ironkv import exit_status
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import disk_usage
from ironkv.cli.offline.create import NOT_DATA, must_be_empty, verify_parts, write_snapshot
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import must_have_all_writes
from ironkv.cli.output import Report, as_json, counted, line, size
from ironkv.errors import IronKVError
from ironkv.raft.messages import Persist, WriteId
from ironkv.storage.archive_marks import needed_entries, read_marks
from ironkv.storage.directory import ARRIVING, MOVED, locked, release
from ironkv.storage.disk_space import is_full
from ironkv.storage.flush import flush, sync_directory, sync_own_name
from ironkv.storage.journal import WAL_FILE, Journal
from ironkv.storage.kept_flush import UNDO_GUIDE, read_kept_flush
from ironkv.system.file_status import exists, is_dir, is_file

TEMPORARY: Final = "compact.new"
DATA: Final = "data.mdb"
BATCH_BYTES: Final = 4 << 20
"""Maximum bytes of log entries to copy in one LMDB transaction."""

EPILOG = """\
The tool writes a snapshot of the data as of the last entry that is known to be committed. Later entries
stay in the journal (the node's copy of the Raft log), and so do entries that an archive has not uploaded
yet. The node must be stopped. The old files are replaced only when the new files are complete, so the disk
needs space for both.

If the disk is too full for that, use --into to build the new directory on another disk. The new directory
is the same node, with the same term, vote and other files. The old directory keeps its data, but no node
can start from it any more."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Shrink the data directory of a stopped node: replace old log entries with a snapshot, and return "
        "unused space to the file system."
    )
    parser.epilog = EPILOG
    arguments.add_directory(parser)
    parser.add_argument(
        "--into",
        type=arguments.path,
        metavar="NEW",
        help="write the result to this new or empty directory, and move the node there",
    )
    parser.add_argument(
        "--dry-run", action="store_true", help="show what would be done, without changing anything"
    )
    parser.add_argument(
        "--force", action="store_true", help="compact even if a FLUSHALL or FLUSHDB could still be undone"
    )
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv compact`, print the sizes before and after, and return the exit status."""
    path: Path = options.directory
    into: Path | None = options.into
    if into is not None:
        if not options.dry_run and _finish_move(path, into):
            with arguments.commentary(options):
                line(f"finished the interrupted move. {_next_step(path, into)}")
            if options.json:
                as_json({"directory": str(into)})
            return 0
        _check_target(path, into)
    result = path if options.dry_run or into is None else into
    with OfflineNode(path) as node, output.progress(options.quiet) as report:
        if not options.force:
            _refuse_if_flush_is_kept(node)
        before = disk_usage(path)
        free = _free(node)
        backlog = _backlog(node)
        kept = node.last - node.committed + backlog
        digest = ""
        if not options.dry_run and into is not None:
            digest = compact_into(node, into, report)
        elif not options.dry_run and node.committed:
            digest = compact(node, report)
        compacted = node.committed
        replaced = compacted + 1 - backlog - node.journal.first_index
    after = disk_usage(result)
    wal = disk_usage(result / "journal" / WAL_FILE)
    has_shrunk = after < before and size(after) != size(before)
    rest = counted(kept, "entry", "entries")
    if options.json:
        facts = {
            "directory": str(result),
            "compacted_up_to": compacted,
            "entries_kept": kept,
            "digest": digest,
            "wal_bytes": wal,
        }
        as_json({**facts, "bytes_before": before, "free_before": free, "bytes_after": after})
    elif not compacted:
        line(f"{path}: no entry is known to be committed here, so there is nothing to compact")
    elif options.dry_run:
        line(f"{path}: {size(before)}, of which {size(free)} is unused")
        line(f"would replace the log up to entry {compacted:,} with a snapshot, and keep {rest} in the log")
    else:
        if has_shrunk or replaced > 0:
            line(f"{path}: {size(before)} before, {size(after)} after")
        else:
            line(f"{path}: nothing to reclaim")
        if replaced > 0:
            line(f"compacted up to entry {compacted:,}, kept {rest} in the log; data digest {digest}")
    if wal and (has_shrunk or options.dry_run) and compacted and not options.json:
        line(f"the write-ahead log takes {size(wal)} of this total, and compaction does not shrink it")
    if backlog and not options.json:
        line(
            f"an archive still needs {backlog:,} of the kept entries for its continuous backup: run compact "
            "again after they are uploaded"
        )
    if into is not None and not options.json:
        line(f"would move the node to {into}" if options.dry_run else _next_step(path, into))
    return 0


def _refuse_if_flush_is_kept(node: OfflineNode) -> None:
    """Raise Refused if compaction would delete the data from before a flush."""
    flush = read_kept_flush(node.path)
    if flush is not None and node.reach[0] < flush.index <= node.committed:
        raise Refused(
            f"{node.path} still has the {counted(flush.keys, 'key')} that a FLUSHALL or FLUSHDB has deleted "
            f"in entry {flush.index}, and compaction would remove that data for good. To undo the flush, see "
            f"{UNDO_GUIDE}. If the flush was intended, add --force"
        )


def _next_step(old: Path, new: Path) -> str:
    return (
        f"The node is now in {new}. Start it with this directory as --dir, or under systemd, mount the new "
        f"disk in the place of the old one. No node can start from {old} any more, and you can delete it "
        "once the node is running"
    )


def _check_target(old: Path, new: Path) -> None:
    """Raise WrongUsage or FileExistsError if the node cannot move to `new`."""
    # `Path.resolve` would raise RuntimeError for a loop of symbolic links.
    if Path(os.path.realpath(new)).is_relative_to(os.path.realpath(old)):
        raise WrongUsage(f"--into must name a directory outside of {old}")
    if not _is_unfinished_copy(old, new):
        must_be_empty({"": new})


def _is_unfinished_copy(old: Path, new: Path) -> bool:
    """Return whether `new` contains only files that an interrupted move of this node has left there."""
    arriving = next(new.glob(f"{ARRIVING}*"), None)
    identity = old / "identity"
    if arriving is None or not exists(identity) or exists(new / "identity"):
        return False
    own = {arriving.name, "LOCK", "snapshots", "snapshots.new", "journal.new", *NOT_DATA, *os.listdir(old)}
    return own.issuperset(os.listdir(new)) and identity.read_bytes().startswith(arriving.read_bytes())


def _free(node: OfflineNode) -> int:
    """Return the bytes of free pages in the two LMDB files."""
    snapshots = node.snapshots.view()["bytes_free"] if node.snapshots is not None else 0
    return int(node.journal.view()["bytes_free"]) + snapshots


def _backlog(node: OfflineNode) -> int:
    """Return how many committed entries must stay in the journal because an archive still needs them."""
    journal = node.journal
    index = node.committed
    needed = needed_entries(read_marks(node.path).values(), journal.first_index)
    if not needed or not journal.first_index <= index <= journal.last_index:
        return 0
    if journal.term(index) != _term(node, index):  # obsolete since a snapshot from the leader
        return 0
    return max(0, index + 1 - max(needed[0], journal.first_index))


def compact(node: OfflineNode, report: Report, step: Callable[[str], None] = lambda name: None) -> str:
    """Compact the directory in place, and return the digest of the state in hexadecimal.

    `step` is called with the name of each stage before that stage begins, so that tests can simulate a crash
    there. Raises Refused if the disk is too full or root runs the tool on another user's directory. Raises
    FatalError if the directory is damaged, and OSError or lmdb.Error for other failures of the disk.
    """
    node.must_be_owner()
    temporary = node.path / TEMPORARY
    step("clear")
    shutil.rmtree(temporary, ignore_errors=True)
    try:
        temporary.mkdir()
        digest = _build(node, temporary, report, step)
    except (IronKVError, OSError, lmdb.Error) as error:
        lacks_space = is_full(node.path)
        shutil.rmtree(temporary, ignore_errors=True)
        if lacks_space:
            raise Refused(
                f"the disk of {node.path} has no space for the compacted files. Nothing was changed. Use "
                "--into to write them to another disk",
                exit_status.FAILED,
            ) from error
        raise
    for part in ("snapshots", "journal"):
        step(f"swap {part}")
        (node.path / part).mkdir(exist_ok=True)
        os.replace(temporary / part / DATA, node.path / part / DATA)
        sync_directory(node.path / part)
        sync_directory(node.path)
    step("tidy")
    shutil.rmtree(temporary, ignore_errors=True)
    return digest


def compact_into(
    node: OfflineNode, new: Path, report: Report, step: Callable[[str], None] = lambda name: None
) -> str:
    """Write the compacted files to the empty directory `new`, and move the node's identity there.

    Returns the digest of the state in hexadecimal, or an empty string if no entry is known to be committed.
    `step` is called before each stage, so that tests can simulate a crash there.

    Raises WrongUsage or FileExistsError if `new` is not a suitable target, and Refused if root runs the tool
    on another user's directory. Raises FatalError if the directory is damaged, and OSError or lmdb.Error if
    the disk fails.
    """
    node.must_be_owner()
    new.mkdir(parents=True, exist_ok=True)
    locks = locked(new, make=False)
    try:
        # Check again while holding the lock, because the next line deletes what is in the directory.
        _check_target(node.path, new)
        _empty(new)
        number = secrets.token_hex(8)
        try:
            # This file comes first. After a crash, it tells the next run that the other files may be deleted.
            _copy(node.path / "identity", new / f"{ARRIVING}{number}")
            digest = _build(node, new, report, step) if node.committed else ""
            step("copy")
            for file in node.path.iterdir():
                if file.name not in ("identity", "LOCK", TEMPORARY, *NOT_DATA, *os.listdir(new)):
                    _copy(file, new / file.name)
            sync_directory(new)
            sync_own_name(new)
        except IronKVError, OSError, lmdb.Error, KeyboardInterrupt:
            _empty(new)
            raise
        step("retire")
        (node.path / "identity").rename(node.path / f"{MOVED}{number}")
        step("arrive")
        _finish_move(node.path, new)
        return digest
    finally:
        release(locks)


def _finish_move(old: Path, new: Path) -> bool:
    """Perform the second rename of a move, which gives `new` its identity file.

    Returns False and does nothing unless `old` has already given up its identity in favor of `new`. The
    random number in the names of both marker files shows that they belong to the same move.
    """
    for moved in old.glob(f"{MOVED}*"):
        arriving = new / moved.name.replace(MOVED, ARRIVING)
        if exists(arriving):
            sync_directory(old)
            arriving.rename(new / "identity")
            sync_directory(new)
            return True
    return False


def _copy(source: Path, target: Path) -> None:
    """Copy a file or a folder, and fsync the copy. Modification times are kept, and sockets are skipped."""
    if source.is_symlink():
        target.symlink_to(source.resolve())
    elif is_dir(source):
        target.mkdir()
        for file in source.iterdir():
            _copy(file, target / file.name)
        sync_directory(target)
    elif is_file(source):
        shutil.copy2(source, target)
        with target.open("rb") as copy:
            flush(copy.fileno())


def _empty(path: Path) -> None:
    """Delete the files that a failed run has written, but keep the directory, which may be a mount point.

    The `ARRIVING` file goes last, so that the next run still recognizes the directory if this one is
    interrupted.
    """
    for file in sorted(path.iterdir(), key=lambda file: file.name.startswith(ARRIVING)):
        if file.name not in NOT_DATA:
            shutil.rmtree(file, ignore_errors=True)
            with suppress(OSError):
                file.unlink()


@contextmanager
def _without_collector() -> Iterator[None]:
    """Disable the garbage collector, which would scan the growing state repeatedly and find no garbage."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@_without_collector()
def _build(node: OfflineNode, folder: Path, report: Report, step: Callable[[str], None]) -> str:
    """Write a new snapshot and journal into `folder`, and verify them. Return the digest in hexadecimal."""
    machine = node.state(progress=report)
    must_have_all_writes(machine, "start the node, which takes a snapshot once its data is confirmed")
    step("snapshots")
    term = _term(node, machine.applied)
    ahead = node.journal.last_index < machine.applied
    digest = write_snapshot(folder / "snapshots", machine, term, report, received=ahead).digest
    step("journal")
    backlog = _backlog(node)
    _write_journal(folder / "journal", node, machine.applied - backlog)
    step("verify")
    verify_parts(folder, machine.applied, digest, report, backlog)
    return digest.hex()


def _term(node: OfflineNode, index: int) -> int:
    """Return the term of an entry. A snapshot may know it even if the journal no longer has the entry."""
    for manifest in node.manifests:
        if manifest.index == index:
            return manifest.term
    return node.journal.term(index) if index else 0


def _write_journal(path: Path, node: OfflineNode, index: int) -> None:
    """Write a new journal with the node's term, its vote, and its entries after `index`."""
    path.mkdir(parents=True)
    journal = Journal(path)
    try:
        hard = node.journal.hard
        journal.hard = hard
        journal.continue_after(*node.journal.position)
        journal.reset(index, _term(node, index), recovering=hard is None or hard.recovering)
        while hard is not None and index < node.last:
            batch = tuple(node.journal.entries(index + 1, node.last, BATCH_BYTES))
            index = batch[-1].index
            mark = WriteId(1, hard.term, index)
            commit = min(node.committed, index)
            journal.write(Persist(mark, hard.term, hard.voted_for, commit, batch, hard.recovering))
    finally:
        journal.close()
