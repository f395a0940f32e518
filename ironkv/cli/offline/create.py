"""Creation of the data directories of a new cluster, for `ironkv recover`, `restore` and `import`.

A crash or a full disk can leave a directory unfinished, and a node must not mistake that directory for a
valid one with less data. So the snapshot and the journal are written first, then read back and verified, and
the identity file is written last. Nodes and tools reject a directory that has data but no identity file.

Even temporary files are written inside the directories, because a directory may be a mount point whose parent
is read-only.
"""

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
from ironkv.system.file_status import exists, is_dir

BATCH: Final = 32
"""Number of snapshot chunks to write in one LMDB transaction."""
COPY_BYTES: Final = 4 << 20
"""Bytes of a snapshot to copy in one LMDB transaction. Each transaction costs an fsync."""
PARTS: Final = ("identity", "origins", "journal.mark", "journal", "snapshots")
"""Names of the files and folders that hold a node's data."""
SCRATCH: Final = "create.new"
"""Folder for temporary files, inside the first node's directory. After a crash, the next run removes it."""
NOT_DATA: Final = ("lost+found", SCRATCH)
"""Names that a directory may contain and still count as empty. Every new ext4 volume has `lost+found`."""


def must_be_empty(nodes: dict[str, Path]) -> None:
    """Raise FileExistsError unless each directory is empty or missing. `nodes` maps node ids to paths."""
    for path in nodes.values():
        if exists(path) and any(each.name not in NOT_DATA for each in path.iterdir()):
            remedy = (
                "It holds the data of a node: choose a new directory, or stop that node and move its "
                "directory away"
                if exists(path / "identity")
                else "Choose a new directory, or move this one away"
            )
            raise FileExistsError(f"{path} is not empty. {remedy}")


def _must_lack_parts(path: Path) -> None:
    """Raise FileExistsError if the directory contains any of `PARTS`. Other files are allowed."""
    if taken := [part for part in PARTS if os.path.lexists(path / part)]:
        raise FileExistsError(f"{path} already holds data of a node: {', '.join(taken)}")


def founders(
    nodes: dict[str, Path], ownership: SlotOwnership | None = None, *, joinable: bool = False
) -> Configuration:
    """Return the Raft configuration of a new cluster with these nodes: its members and its cluster id.

    A single node becomes a standalone server without members or id, unless `joinable` is set so that other
    nodes can join it later. A restored shard gets the cluster id that the other shards have recorded for it
    (`ownership.history_id`). Any other cluster gets a random id.

    The cluster needs an id from the start. Suppose that a node of the original cluster, or of an earlier
    restore, is still running under the same cluster name. Without an id, the new nodes could elect that node,
    and its data would replace theirs. A digest of the state would not work as the id: two restores of the
    same backup would get the same id, although they diverge with their first writes.
    """
    if len(nodes) == 1 and not joinable:
        return ALONE
    history_id = 0 if ownership is None else ownership.history_id
    return Configuration(frozenset(nodes), cluster_id=history_id or new_history_id())


def new_history_id() -> int:
    """Return a random, nonzero id for the log of a new cluster or shard."""
    return 1 + secrets.randbits(62)


def origins_after(source: Ancestry, manifest: Manifest) -> tuple[Origin, ...]:
    """Return the origins of a new cluster that starts from the snapshot `manifest` of the cluster `source`.

    An *origin* names an earlier cluster from which the data comes, and the last log entry that was taken from
    it (`storage.origins`). The first origin is `source` itself, and the origins of `source` follow.
    """
    if cluster_id := manifest.membership[1].cluster_id:  # 0 for a standalone server
        source = Ancestry(shown_id(cluster_id), source.origins)
    return source.continued_at(manifest.index, manifest.stamp_ms)


@contextlib.contextmanager
def scratch_in(nodes: dict[str, Path]) -> Iterator[Path]:
    """Yield an empty folder for temporary files inside the first node's directory, and delete it afterwards.

    Raises FileExistsError if another process is using that folder, and OSError.
    """
    home = next(iter(nodes.values()))
    existed = exists(home)
    scratch = home / SCRATCH
    scratch.mkdir(parents=True, exist_ok=True)
    try:
        locks = locked(scratch, make=False)
    except BlockingIOError:
        raise FileExistsError(
            f"{home} is being written by another process: wait until that process has finished, or choose "
            "another directory"
        ) from None
    try:
        shutil.rmtree(scratch / "files", ignore_errors=True)
        (scratch / "files").mkdir()
        yield scratch / "files"
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
        release(locks)
        if not existed:
            with contextlib.suppress(OSError):
                home.rmdir()  # succeeds only if the run has failed and left the directory empty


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
    """Create the data directories of a new cluster that starts with the state of `machine`.

    `nodes` maps each node id to its directory, `cluster` is the new cluster's name, and `term` is the term of
    the last applied entry. `source` describes the cluster that the state comes from, if there is one. Returns
    the manifest of the snapshot that all directories start with. Raises OSError and FatalError.

    The directories must be empty, with one exception: the directory that contains the file `beside` may have
    other files. This lets a node take over the `dir` of a Redis server, in which the imported RDB file lies.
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
    restore_id: str = "",
) -> None:
    """Create each node's directory from a copy of the snapshot in the LMDB environment `source`.

    If writing one directory fails, the data is removed from all of them. Raises FatalError, OSError and
    lmdb.Error.
    """
    locks: list[int] = []
    begun: list[Path] = []
    try:
        for path in nodes.values():
            path.mkdir(parents=True, exist_ok=True)
            locks += locked(path, make=True)
            # Another run or a node may have filled the directory while this run wrote its snapshot. Check
            # before the directory joins `begun`, or the cleanup below would delete that data.
            _must_lack_parts(path)
            begun.append(path)
            (path / "snapshots").mkdir()  # from now on, nobody takes the directory for empty
        for path in begun:
            _write_parts(path, members, source, manifest)
            verify_parts(path, manifest.index, manifest.digest, report)
        for name, path in nodes.items():
            incarnation = secrets.randbits(62)
            if origins or restore_id:
                write_origins(path, incarnation, origins, restore_id)
            write_identity(path, name, cluster, members, incarnation)
    except IronKVError, OSError, lmdb.Error:
        for path in begun:
            remove_parts(path)
        raise
    finally:
        release(locks)


def remove_parts(path: Path) -> None:
    """Delete the files that `lay_out` has written. Delete the directory too if it is empty then."""
    for part in (path / name for name in (*PARTS, "LOCK")):
        with contextlib.suppress(OSError):
            shutil.rmtree(part) if is_dir(part) else part.unlink()
    with contextlib.suppress(OSError):
        path.rmdir()


def _write_parts(path: Path, members: Configuration, source: Path, manifest: Manifest) -> None:
    """Copy the snapshot into `path`, and write an empty journal that continues after the snapshot."""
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
        # The index 0 tells a node to read the members from its identity file. That file has no cluster id,
        # so a cluster with an id needs a real index here.
        index = manifest.index if members.cluster_id else 0
        new.finish(replace(manifest, membership=(index, members)))
    finally:
        old.close()
        new.close()
    journal = Journal(path / "journal")
    try:
        # A node with an empty journal normally may not vote until it has caught up. That is unnecessary
        # here, because all members start with the same committed state, and none of them has voted before.
        journal.reset(manifest.index, manifest.term, recovering=False)
    finally:
        journal.close()


def load_libraries(machine: StateMachine, texts: Iterable[bytes]) -> None:
    """Load the source code of function libraries, as FUNCTION LOAD does. Raises CommandError."""
    for text in texts:
        function_load(machine.keyspace.database(0), [b"FUNCTION", b"LOAD", text], 0, Context())


def write_snapshot(
    path: Path, machine: StateMachine, term: int, report: Report, *, received: bool = False
) -> Manifest:
    """Create an LMDB environment at `path` with one snapshot of the whole state, and return its manifest.

    `term` is the term of the last applied entry. Set `received` if the journal (the Raft log on disk) ends
    before that entry. The snapshot is then marked like one that a leader has sent, because only such a
    snapshot may be ahead of the journal. Raises FatalError.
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
        nonempty = {group: digest for group, digest in digests.by_group.items() if digest}
        digest = slot_codec.digest_of_state(nonempty, imaging.extras, stamp_ms)
        manifest = Manifest(
            machine.applied, term, machine.applied, stamp_ms, digest, machine.membership,
            stamp_ms, keys=imaging.keys, bytes_written=written,
        )  # fmt: skip
        snapshots.finish(manifest, received=received)
        return manifest
    finally:
        snapshots.close()


def verify_parts(path: Path, index: int, digest: bytes, report: Report, backlog: int = 0) -> None:
    """Read the new snapshot and journal in `path` back from disk, and raise FatalError if they are wrong.

    The snapshot must be at entry `index` and have this `digest`. The journal (the Raft log on disk) must
    begin at entry `index + 1 - backlog`. `backlog` is the number of entries that the snapshot covers, but
    that are kept because a continuous backup still needs them.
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
                f"{path}: verification failed, because the new journal (the Raft log on disk) begins at the "
                f"wrong entry, {journal.first_index}. Nothing was changed"
            )
        for _ in journal.replay():
            pass
    finally:
        snapshots.close()
        journal.close()
