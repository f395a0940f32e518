"""Data directories for a new cluster: complete, or rejected by every node and tool.

The snapshot and the journal are written first, then read again and compared. The identity file comes last.
Nodes and tools reject a directory without one. So an unfinished directory, left by a crash or a full disk, is
never taken for an empty node.

Nothing is written outside the directories, because each may be a mount point with a read-only parent.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

import lmdb

from ironkv.cli.output import Report
from ironkv.errors import FatalError, IronKVError
from ironkv.raft.configuration import ALONE, Configuration
from ironkv.state.commands.scripting.function_libraries import function_load
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.keyspace import slot_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.views import SlotOwnership
from ironkv.storage.directory import locked, release, write_identity
from ironkv.storage.journal import Journal
from ironkv.storage.origins import Ancestry, Origin, shown_id, write_origins
from ironkv.storage.snapshots.capture import Capture
from ironkv.storage.snapshots.chunks import Chunker, Digests, extras
from ironkv.storage.snapshots.store import Chunk, Manifest, Record, SnapshotStore

BATCH: Final = 32
"""Snapshot chunks in one transaction."""
COPY_BYTES: Final = 4 << 20
"""Bytes of a snapshot that are copied in one transaction. Each transaction waits for the disk."""
PARTS: Final = ("identity", "origins", "journal.mark", "journal", "snapshots")
"""Files and folders with a node's data."""
SCRATCH: Final = "create.new"
"""Folder for temporary files in the first directory. The next run removes one that a crash has left."""
NOT_DATA: Final = ("lost+found", SCRATCH)
"""Names that an empty directory may contain. A new ext4 volume has the first."""


def must_be_empty(nodes: dict[str, Path]) -> None:
    """Raise FileExistsError if a directory is not empty."""
    for path in nodes.values():
        if path.exists() and any(each.name not in NOT_DATA for each in path.iterdir()):
            remedy = (
                "It holds the data of a node: choose a new directory, or stop that node and move its "
                "directory away"
                if (path / "identity").exists()
                else "Choose a new directory, or move this one away"
            )
            raise FileExistsError(f"{path} is not empty. {remedy}")


def _must_lack_parts(path: Path) -> None:
    """Raise FileExistsError if a directory has any data of a node."""
    if taken := [part for part in PARTS if os.path.lexists(path / part)]:
        raise FileExistsError(f"{path} already holds data of a node: {', '.join(taken)}")


def founders(
    nodes: dict[str, Path], ownership: SlotOwnership | None = None, *, joinable: bool = False
) -> Configuration:
    """Return the members and the id of the new cluster. A single node gets none, unless it is `joinable`.

    The id is the name of the shard's history, or else a new one. Without an id from the start, the new nodes
    could elect a node of the same cluster name that is left over from the source or from an earlier restore,
    and its data would replace theirs. A digest of the state would not do as the id, because two restores of
    one point differ after their first writes.
    """
    if len(nodes) == 1 and not joinable:
        return ALONE
    history_id = 0 if ownership is None else ownership.history_id
    return Configuration(frozenset(nodes), cluster_id=history_id or new_history_id())


def new_history_id() -> int:
    """Return a random name for the history of a cluster or a shard."""
    return 1 + secrets.randbits(62)


def origins_after(source: Ancestry, manifest: Manifest) -> tuple[Origin, ...]:
    """Return the origins of a new cluster that begins with a snapshot of the cluster `source`."""
    if cluster_id := manifest.membership[1].cluster_id:  # a node that runs alone has none there
        source = Ancestry(shown_id(cluster_id), source.origins)
    return source.continued_at(manifest.index, manifest.stamp_ms)


@contextlib.contextmanager
def scratch_in(nodes: dict[str, Path]) -> Iterator[Path]:
    """Provide an empty folder for temporary files in the first data directory. Raises OSError."""
    home = next(iter(nodes.values()))
    existed = home.exists()
    scratch = home / SCRATCH
    scratch.mkdir(parents=True, exist_ok=True)
    try:
        held = locked(scratch, make=False)
    except BlockingIOError:
        raise FileExistsError(f"{home} is being written by another process") from None
    try:
        shutil.rmtree(scratch / "files", ignore_errors=True)
        (scratch / "files").mkdir()
        yield scratch / "files"
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
        release(held)
        if not existed:
            with contextlib.suppress(OSError):
                home.rmdir()  # succeeds only after a failure, which leaves it empty


def build(
    machine: StateMachine,
    term: int,
    nodes: dict[str, Path],
    cluster: str,
    report: Report,
    members: Configuration,
    beside: Path | None = None,
    source: Ancestry | None = None,
) -> Manifest:
    """Make the directories of a new cluster whose state is that of `machine`. Raises OSError, FatalError.

    The directory of the file `beside` need not be empty: a node may take over the `dir` of Redis. `source` is
    the cluster that had the state, if any had it.
    """
    home = beside and os.path.realpath(beside.absolute().parent)
    shared = [path for path in nodes.values() if os.path.realpath(path) == home]
    must_be_empty({name: path for name, path in nodes.items() if path not in shared})
    for path in shared:
        _must_lack_parts(path)
    with scratch_in(nodes) as scratch:
        snapshots = scratch / "snapshots"
        manifest = write_snapshot(snapshots, machine, term, report)
        origins = () if source is None else origins_after(source, manifest)
        lay_out(nodes, cluster, members, snapshots, manifest, report, origins)
    return manifest


def lay_out(
    nodes: dict[str, Path],
    cluster: str,
    members: Configuration,
    source: Path,
    manifest: Manifest,
    report: Report,
    origins: tuple[Origin, ...] = (),
) -> None:
    """Make the directories from the snapshot in the LMDB environment `source`.

    If one fails, all of them are removed. Raises FatalError, OSError, lmdb.Error.
    """
    held: list[int] = []
    begun: list[Path] = []
    try:
        for path in nodes.values():
            path.mkdir(parents=True, exist_ok=True)
            held += locked(path, make=True)
            # Another run or a node may have filled the directory while this run made its snapshot. The
            # cleanup below would delete that data.
            _must_lack_parts(path)
            begun.append(path)
            (path / "snapshots").mkdir()  # from here on the directory is not empty
        for path in begun:
            _write_parts(path, members, source, manifest)
            verify_parts(path, manifest.index, manifest.digest, report)
        for name, path in nodes.items():
            incarnation = secrets.randbits(62)
            if origins:
                write_origins(path, incarnation, origins)
            write_identity(path, name, cluster, members, incarnation)
    except (IronKVError, OSError, lmdb.Error):
        for path in begun:
            remove_parts(path)
        raise
    finally:
        release(held)


def remove_parts(path: Path) -> None:
    """Remove what `lay_out` has written, and the directory unless it has other files."""
    for part in (path / name for name in (*PARTS, "LOCK")):
        with contextlib.suppress(OSError):
            shutil.rmtree(part) if part.is_dir() else part.unlink()
    with contextlib.suppress(OSError):
        path.rmdir()


def _write_parts(path: Path, members: Configuration, source: Path, manifest: Manifest) -> None:
    """Write the snapshot, and an empty journal that continues it."""
    old = SnapshotStore(source, readonly=True)
    new = SnapshotStore(path / "snapshots")
    try:
        records: list[Record] = []
        size = 0
        for group, index in old.plan(manifest):
            records += (image := old.records(group, index))
            size += sum(len(value) for _, value in image)
            if size >= COPY_BYTES:
                new.put_records(records)
                records = []
                size = 0
        new.put_records(records)
        # A node takes members with the index 0 from its identity file, which has no cluster id.
        index = manifest.index if members.cluster_id else 0
        new.finish(replace(manifest, membership=(index, members)))
    finally:
        old.close()
        new.close()
    journal = Journal(path / "journal")
    try:
        # All members begin with the same committed entries, and none has voted: they are not recovering.
        journal.reset(manifest.index, manifest.term, recovering=False)
    finally:
        journal.close()


def load_libraries(machine: StateMachine, texts: Iterable[bytes]) -> None:
    """Load function libraries, as the leader of a cluster does. Raises CommandError."""
    for text in texts:
        function_load(machine.keyspace.database(0), [b"FUNCTION", b"LOAD", text], 0, Context())


def write_snapshot(
    path: Path, machine: StateMachine, term: int, report: Report, *, received: bool = False
) -> Manifest:
    """Write the machine's whole state as the only snapshot of a new environment in `path`.

    Raises FatalError.
    """
    path.mkdir(parents=True)
    snapshots = SnapshotStore(path)
    try:
        for database in machine.keyspace.used():
            database.mark_all()
        imaging = Capture(machine.keyspace)
        cutter, digests = Chunker(), Digests()
        batch: list[Chunk] = []
        written = 0
        for group, piece in imaging.walk():
            if (chunk := cutter.take(group, piece)) is None:
                continue
            digests.add(chunk)
            batch.append(chunk)
            if len(batch) >= BATCH:
                written += snapshots.put(machine.applied, batch)
                batch = []
                report("writing the snapshot", imaging.progress)
        batch.append(extras(imaging.extras))
        written += snapshots.put(machine.applied, batch)
        stamp_ms = machine.keyspace.stamp_ms
        held = {group: digest for group, digest in digests.by_group.items() if digest}
        digest = slot_codec.digest_of_state(held, imaging.extras, stamp_ms)
        manifest = Manifest(
            machine.applied, term, machine.applied, stamp_ms, digest, machine.membership,
            stamp_ms, keys=imaging.keys, bytes_written=written,
        )  # fmt: skip
        snapshots.finish(manifest, received=received)
        return manifest
    finally:
        snapshots.close()


def verify_parts(path: Path, index: int, digest: bytes, report: Report, backlog: int = 0) -> None:
    """Open the new snapshot and journal in `path`, and compare them with the expected state.

    Raises FatalError.

    `backlog` is the number of entries up to `index` that the journal must hold.
    """
    snapshots = SnapshotStore(path / "snapshots", readonly=True)
    journal = Journal(path / "journal", readonly=True)
    try:
        newest = snapshots.newest
        if newest is None or newest.index != index:
            raise FatalError(
                f"{path}: verification failed, because the new snapshot is missing. Nothing was changed"
            )
        for done in snapshots.verify_decoded(newest):
            report(f"verifying {path}", done)
        if newest.digest != digest:
            raise FatalError(
                f"{path}: verification failed, because the new snapshot does not match the original data. "
                "Nothing was changed"
            )
        if journal.first_index != index + 1 - backlog:
            raise FatalError(
                f"{path}: verification failed, because the new journal begins at the wrong entry, "
                f"{journal.first_index}. Nothing was changed"
            )
        for _ in journal.replay():
            pass
    finally:
        snapshots.close()
        journal.close()
