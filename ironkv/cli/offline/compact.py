"""`ironkv compact`: replace a stopped node's journal by a new snapshot, and return free disk space.

The tool writes both LMDB environments to `compact.new` and flushes them. It opens them again and compares the
state. Then one rename replaces each old data file, the snapshots first. Between the two renames, a new
snapshot stands beside the old journal. That is a valid directory: its journal only reaches back further than
necessary. So an interruption at any point loses nothing. The next run removes `compact.new`.
"""

from __future__ import annotations

import argparse
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

import lmdb

from ironkv.cli import arguments, output
from ironkv.cli.offline.create import verify_parts, write_snapshot
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.output import Report, as_json, line, size
from ironkv.errors import IronKVError
from ironkv.raft.messages import Persist, WriteId
from ironkv.state.keyspace import slot_codec
from ironkv.storage.archive_marks import needed_entries, read_marks
from ironkv.storage.flush import sync_directory
from ironkv.storage.journal import Journal

TEMPORARY: Final = "compact.new"
DATA: Final = "data.mdb"
BATCH_BYTES: Final = 4 << 20
"""Bytes of entries that are copied in one transaction."""

EPILOG = """\
The state as of the last entry known to be committed becomes a snapshot. Entries after it stay in the journal,
and so do those that an archive still needs. The node must be stopped. The disk needs space for the new files
beside the old ones. The directory is not changed until the new files are complete."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Replace a stopped node's journal by a snapshot, and rewrite both files without free pages."
    )
    parser.epilog = EPILOG
    arguments.add_directory(parser)
    parser.add_argument("--dry-run", action="store_true", help="show what would be done")
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    path: Path = options.directory
    with OfflineNode(path) as node, output.progress(options.quiet) as report:
        before = sum(_sizes(path).values())
        free = _free(node)
        backlog = _backlog(node)
        kept = node.last - node.committed + backlog
        digest = ""
        if not options.dry_run and node.committed:
            digest = compact(node, report)
        after = sum(_sizes(path).values())
        compacted = node.committed
    if options.json:
        facts = {"directory": str(path), "compacted_up_to": compacted, "entries_kept": kept, "digest": digest}
        as_json({**facts, "bytes_before": before, "free_before": free, "bytes_after": after})
    elif not compacted:
        line(f"{path}: no entry is known to be committed here, so there is nothing to compact")
    elif options.dry_run:
        line(f"{path}: {size(before)}, {size(free)} of it free pages")
        line(f"would replace the log up to entry {compacted:,} by a snapshot, and keep {kept:,} entries")
    else:
        line(f"{path}: {size(before)} before, {size(after)} after")
        line(f"compacted up to entry {compacted:,}, kept {kept:,} entries; state {digest}")
    if backlog and not options.json:
        line(f"an archive still needs {backlog:,} of these entries: compact again once it has them")
    return 0


def _sizes(path: Path) -> dict[str, int]:
    files = [path / part / DATA for part in ("journal", "snapshots")]
    return {str(file): file.stat().st_size for file in files if file.exists()}


def _free(node: OfflineNode) -> int:
    snapshots = node.snapshots.view()["bytes_free"] if node.snapshots is not None else 0
    return int(node.journal.view()["bytes_free"]) + snapshots


def _backlog(node: OfflineNode) -> int:
    """Return how many of the committed entries the journal must keep for archives."""
    journal = node.journal
    index = node.committed
    needed = needed_entries(read_marks(node.path), journal.first_index)
    if not needed or not journal.first_index <= index <= journal.last_index:
        return 0
    if journal.term(index) != _term(node, index):  # a received snapshot has made these entries obsolete
        return 0
    return max(0, index + 1 - max(needed[0], journal.first_index))


def compact(node: OfflineNode, report: Report, step: Callable[[str], None] = lambda name: None) -> str:
    """Compact the directory, and return the state's digest in hexadecimal.

    Tests pass `step`, which is called with the name of each step before it begins.
    """
    node.must_be_owner()
    temporary = node.path / TEMPORARY
    step("clear")
    shutil.rmtree(temporary, ignore_errors=True)
    temporary.mkdir()
    try:
        return _compacted(node, temporary, report, step)
    except (IronKVError, OSError, lmdb.Error):
        shutil.rmtree(temporary, ignore_errors=True)  # the disk may be full
        raise


def _compacted(node: OfflineNode, temporary: Path, report: Report, step: Callable[[str], None]) -> str:
    machine = node.state(progress=report)
    digest = slot_codec.digest_of_keyspace(machine.keyspace)
    step("snapshots")
    term = _term(node, machine.applied)
    ahead = node.journal.last_index < machine.applied
    write_snapshot(temporary / "snapshots", machine, term, report, received=ahead)
    step("journal")
    backlog = _backlog(node)
    _write_journal(temporary / "journal", node, machine.applied - backlog)
    step("verify")
    verify_parts(temporary, machine.applied, digest, report, backlog)
    for part in ("snapshots", "journal"):
        step(f"swap {part}")
        (node.path / part).mkdir(exist_ok=True)
        os.replace(temporary / part / DATA, node.path / part / DATA)
        sync_directory(node.path / part)
        sync_directory(node.path)
    step("tidy")
    shutil.rmtree(temporary, ignore_errors=True)
    return digest.hex()


def _term(node: OfflineNode, index: int) -> int:
    for manifest in node.manifests:
        if manifest.index == index:
            return manifest.term
    return node.journal.term(index) if index else 0


def _write_journal(path: Path, node: OfflineNode, index: int) -> None:
    """Write a journal with the node's entries after `index`."""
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
