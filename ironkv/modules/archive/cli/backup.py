"""`ironkv backup`: saves a consistent snapshot of a running cluster to a file, or verifies such a file.

The backup of a sharded cluster is a folder with one file per shard. All shards take their snapshots at about
the same moment. If a hash slot moves to another shard just then, its keys may be in none of the files
(`modules.archive.store.restore_points`). The tool detects that, and takes the backup again. A cluster without
shards is treated as a single shard.
"""

import argparse
import contextlib
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

from ironkv import exit_status
from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.cluster_client import ClusterClient, NoLeader
from ironkv.admin.client.connection import Client, ErrorReply, mapped
from ironkv.admin.client.shard_status import ONLY_SHARD, ShardInfo, status_of
from ironkv.admin.client.snapshot_wait import STALLED_S
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import Destination, must_exist
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.output import Report, counted, line, size
from ironkv.modules.archive.cli import backups
from ironkv.modules.archive.store import backup_file, restore_points
from ironkv.modules.archive.store.encryption import Keys, encrypting
from ironkv.modules.shards.cli import shard_changes
from ironkv.modules.shards.state.sharding import SHARDING, Sharding
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slot_ranges import format_slots
from ironkv.storage.flush import sync_directory
from ironkv.storage.snapshots.store import Manifest
from ironkv.system.file_status import exists, is_dir, is_file
from ironkv.system.user_input import files_in

ATTEMPTS: Final = 5
"""Maximum number of times that the snapshots are taken while slots move."""
LEADER_S: Final = 30.0
"""Seconds for which --leader waits for a leader."""

EPILOG = """\
examples:
  ironkv backup monday.backup -p 7000 --leader
  ironkv backup monday.backup --verify
  ironkv backup monday.backup.age -p 7000 --recipient age1...
  ironkv backup - -p 7000 | ssh vault 'cat > monday.backup'

You can back up any node, and the node keeps serving clients. The backup contains every write that the node
had applied when the command started. With --leader, that includes every acknowledged write. `ironkv restore`
creates data directories from the backup. For a sharded cluster, FILE is a folder with one file per shard."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "file",
        type=arguments.path_or_stream,
        metavar="FILE",
        help="the backup file; - means standard output, or standard input with --verify",
    )
    parser.add_argument(
        "--leader", action="store_true", help="back up the leader, so that no acknowledged write is missing"
    )
    parser.add_argument("--verify", action="store_true", help="read and check FILE instead of writing it")
    parser.add_argument("--force", action="store_true", help="replace FILE if it exists")
    backups.add_recipients(parser)
    arguments.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    add_options(parser)


class BackupFile(NamedTuple):
    """Backup of one shard, after it was written or read."""

    name: str
    """Path, or `standard input` or `standard output`."""
    manifest: Manifest
    sharding: Sharding | None
    """The shard's name, slots and shard map; None for a cluster without shards."""
    size: int
    """Length in bytes."""


def run(options: argparse.Namespace) -> int:
    return _verify(options) if options.verify else _make(options)


# -- writing


def _make(options: argparse.Namespace) -> int:
    """Back up all shards. Raises Refused, OSError."""
    keys = backups.recipients(options)
    began = time.monotonic()
    if not (options.file and is_dir(options.file)):
        Destination(options.file, force=options.force)  # wrong arguments show before any connection
    access = access_from(options)
    shards = _shards_of(access)
    with contextlib.ExitStack() as stack:
        folder = None
        if shards != [ONLY_SHARD]:
            folder = stack.enter_context(_new_folder(options.file, shards, force=options.force))
        report = stack.enter_context(output.progress(options.quiet))
        for attempt in range(1, ATTEMPTS + 1):
            if folder is None:
                paths = [options.file]
            else:
                report(f"backing up {counted(len(shards), 'shard')}: attempt {attempt}", None)
                paths = [folder / _file_name(shard) for shard in shards]
            destinations = [Destination(path, force=options.force) for path in paths]
            files = _fetch_all(access, shards, destinations, keys, report, only_leaders=options.leader)
            if not (flaw := flaw_of(files)):
                break
            for path in paths:
                path.unlink()
            if (current := _shards_of(access)) != [ONLY_SHARD]:  # shards may have come or gone
                shards = current
        else:
            raise Refused(
                f"{flaw}, because slots moved between shards during each of {ATTEMPTS} attempts. Try again "
                "when the slot moves have finished"
            )
    with destinations[0].report():
        _print(options, files, f"backed up in {time.monotonic() - began:.1f} s", is_folder=folder is not None)
    return 0


def _shards_of(access: Access) -> list[ShardInfo]:
    """Return the shards to back up. A new shard without known nodes is left out, since it has no slots."""
    status = None
    with access.connect() as client, contextlib.suppress(ErrorReply):  # the user may not be allowed to ask
        status = status_of(client)
    if status is None:
        return [ONLY_SHARD]
    return [shard for shard in status.shards if shard.members]


def _file_name(shard: ShardInfo) -> str:
    return f"{shard.name}{backups.SUFFIX}"


@contextlib.contextmanager
def _new_folder(path: Path | None, shards: Sequence[ShardInfo], *, force: bool) -> Iterator[Path]:
    """Yield an empty temporary folder, and rename it to `path` if the block succeeds.

    An existing backup at `path` is deleted only after the new one is in place. The temporary names are
    unique, so concurrent runs do not interfere.
    """
    if path is None:
        raise WrongUsage(
            "a sharded cluster cannot be backed up to standard output: name a folder, which gets one file "
            "for each shard"
        )
    path = path.resolve()
    must_exist(path.parent)
    _check_replaceable(path, [*map(_file_name, shards)], force=force)
    temporary = Path(tempfile.mkdtemp(".new", f"{path.name}.", path.parent))
    new = temporary / "new"
    old = temporary / "old"
    try:
        new.mkdir()
        yield new
        _check_replaceable(path, [file.name for file in new.iterdir()], force=force)  # hours may have passed
        if exists(path):
            path.rename(old)
        new.rename(path)
        sync_directory(path.parent)
        shutil.rmtree(old, ignore_errors=True)
    finally:
        shutil.rmtree(new, ignore_errors=True)
        with contextlib.suppress(OSError):
            temporary.rmdir()  # fails if the old backup is still in it, and is the only one


def _check_replaceable(folder: Path, names: Collection[str], *, force: bool) -> None:
    """Raise Refused if `folder` exists and may not be replaced by a new backup with the file names `names`.

    An existing folder is replaced only with `force`, and only if all its files are in `names`. A file with
    another name could be an unrelated backup, which must not be deleted. Its header cannot be used to find
    out, because the header may be encrypted.
    """
    if not exists(folder):
        return
    if not is_dir(folder):
        raise Refused(
            f"{folder} already exists and is not a folder, but the backup of a sharded cluster needs a "
            "folder: move that file away, or choose another name"
        )
    for file in sorted(folder.iterdir()):
        if file.name not in names or not is_file(file):
            raise Refused(
                f"{folder} holds {file.name}, which is not the backup of a current shard and will not be "
                "deleted. Move that file away, or name a new folder"
            )
    if not force:
        raise Refused(f"{folder} already exists (--force replaces it)")


def _fetch_all(
    access: Access,
    shards: Sequence[ShardInfo],
    destinations: Sequence[Destination],
    keys: Keys,
    report: Report,
    *,
    only_leaders: bool,
) -> list[BackupFile]:
    """Back up all shards in parallel. Connect to all first, so that the snapshots start together."""
    connected = threading.Barrier(len(shards))
    showing = threading.Lock()

    def fetch(shard: ShardInfo, destination: Destination) -> BackupFile:
        is_shown = False

        def report_progress(doing: str, done: float | None) -> None:
            """Show the progress of only one shard at a time, because there is only one line for it."""
            nonlocal is_shown
            if not is_shown and showing.acquire(blocking=False):
                is_shown = True
                stack.callback(showing.release)
            if is_shown:
                report(f"{doing} of {shard.name}" if len(shards) > 1 else doing, done)

        with contextlib.ExitStack() as stack:
            try:
                node = _choose_node(access, shard, only_leader=only_leaders)
                client = stack.enter_context(node.connect(timeout=STALLED_S))
                out = stack.enter_context(encrypting(stack.enter_context(destination.open()), keys))
                connected.wait()
            except BaseException:
                connected.abort()  # or the other shards would wait for ever
                raise
            try:
                if only_leaders and not backup_file.is_current(client):
                    why = (
                        f"{node.host}:{node.port} cannot confirm with a majority that it has every "
                        "acknowledged write"
                    )
                    raise Refused(f"{why}: retry, or omit --leader", exit_status.UNAVAILABLE)
                begun = backup_file.take_snapshot(node, client, report_progress)
                manifest, sharding = backup_file.fetch(client, begun, out, report_progress)
                if not only_leaders:
                    _check_in_contact(client, node)
            except ErrorReply as error:
                if shard.name and shard_changes.is_unjoined(client):
                    raise Refused(shard_changes.LOST.format(name=shard.name)) from error
                raise Refused(f"{shard.name or f'{node.host}:{node.port}'} replied: {error}") from error
            _check_origin(shard, sharding)
        return BackupFile(destination.name, manifest, sharding, destination.written)

    # The first shard needs no thread, so Ctrl-C immediately aborts the backup of an unsharded cluster.
    files = []
    with ThreadPoolExecutor(len(shards)) as pool:
        others = [pool.submit(fetch, *each) for each in zip(shards[1:], destinations[1:], strict=True)]
        with contextlib.suppress(threading.BrokenBarrierError):  # another shard has the reason
            files.append(fetch(shards[0], destinations[0]))
    others.sort(key=lambda each: isinstance(each.exception(), threading.BrokenBarrierError))
    return files + [each.result() for each in others]


def _choose_node(access: Access, shard: ShardInfo, *, only_leader: bool) -> Access:
    """Return the node of `shard` to back up. Raises Refused if none fits.

    In a cluster without shards, this is normally `access`, the node that the operator has named. In a sharded
    cluster, the shard's leader is preferred, because a follower may not have applied the latest slot move.
    `only_leader` asks for the leader in both cases, and waits for an election.
    """
    if not (shard.name or only_leader):
        return access
    nodes = [access.for_node(each.host, each.port, each.id) for each in shard.members]
    try:
        with ClusterClient(access, nodes, patience_s=LEADER_S if only_leader else 0) as cluster:
            return cluster.find_leader()
    except (NoLeader, ErrorReply) as error:
        failure = error
    if not shard.name:
        if isinstance(failure, ErrorReply):
            if failure.code == "NOPERM":
                # The user may not ask who leads. A follower will do, because the caller waits until the
                # node has every acknowledged write.
                return access
            raise failure
        raise Refused(f"{failure}. Retry, or omit --leader", exit_status.UNAVAILABLE)
    if not only_leader:
        for node in nodes:
            with contextlib.suppress(Unreachable), node.connect():
                return node
    raise Refused(f"{shard.name} cannot be backed up: {failure}", exit_status.UNAVAILABLE)


def _check_in_contact(client: Client, node: Access) -> None:
    """Warn if a node has no leader, since its data may be old. Raises Refused if it is not a member."""
    (reply,) = client.pipeline([["RAFT", "STATUS"]])
    if isinstance(reply, ErrorReply):  # the user may not be allowed to ask
        return
    status = mapped(reply)
    where = f"{node.host}:{node.port}"
    if not status["member"]:
        raise Refused(
            f"{where} is not a member of the cluster, so its data is out of date: back up another node"
        )
    if status["leader"] is None:
        print(f"warning: {where} does not know a leader, so the backup may be out of date", file=sys.stderr)


def _check_origin(shard: ShardInfo, sharding: Sharding | None) -> None:
    """Raise Refused if a snapshot is not of the shard that was meant."""
    if not shard.name and sharding is not None:
        raise Refused(
            "the cluster has shards, but the backup could not list them with SHARDS STATUS: give the ACL "
            "user the permission +shards|status"
        )
    if shard.name and (sharding is None or sharding.name != shard.name):
        raise Refused(f"a node of {shard.name} has not received the data of that shard yet: try again")


# -- checking


def _verify(options: argparse.Namespace) -> int:
    """Check each file, and that the files of a folder have every slot.

    Raises Refused, FatalError, OSError.
    """
    keys = backups.identities(options)
    in_folder = [] if options.file is None else files_in(options.file, f"*{backups.SUFFIX}")
    with output.progress(options.quiet) as report:
        files = [_read(path, keys, report) for path in in_folder or [options.file]]
    if in_folder:
        for each in files:
            if each.sharding is None:
                raise Refused(
                    f"{each.name} is the backup of a cluster without shards, but a folder is verified as the "
                    "backups of one cluster's shards: name that file instead of its folder"
                )
        if flaw := flaw_of(files):
            raise Refused(f"{options.file} cannot be restored: {flaw}", exit_status.FATAL_ERROR)
        files = [each._replace(size=Path(each.name).stat().st_size) for each in files]  # with the encryption
    _print(options, files, "ok", is_folder=bool(in_folder))
    return 0


def _read(path: Path | None, keys: Keys, report: Report) -> BackupFile:
    keyspace = Keyspace()
    with backups.opened(path, keys) as reader:
        backup_file.load(reader, keyspace, report)
    sharding = SHARDING.of(keyspace)
    keyspace.close()
    return BackupFile(reader.name, reader.header.manifest, sharding, reader.offset)


def flaw_of(files: Sequence[BackupFile]) -> str:
    """Return why these files cannot be restored together, or an empty string."""
    states = [
        restore_points.ShardState(each.manifest.index, each.sharding)
        for each in files
        if each.sharding is not None
    ]
    if not states:
        return ""
    if not any(each.sharding.is_first for each in states):
        return (
            "the backup file of the first shard is missing, and a restore needs that file for the users "
            "and functions"
        )
    if len({each.sharding.map.id for each in states}) > 1:
        return "the files are from different clusters"
    unsure = restore_points.choose(
        {each.sharding.name: restore_points.LogExcerpt(each.sharding, each) for each in states}
    ).unsure
    return f"no backup file has the current keys of the slots {format_slots(unsure)}" if unsure else ""


# -- output


def _print(options: argparse.Namespace, files: Sequence[BackupFile], what: str, *, is_folder: bool) -> None:
    if not is_folder:
        _print_file(options, files[0], what)
    elif options.json:
        shards = [
            {
                "shard": each.sharding.name, "file": str(options.file / Path(each.name).name),
                "index": each.manifest.index, "stamp_ms": each.manifest.stamp_ms,
                "digest": each.manifest.digest.hex(), "bytes": each.size,
            }
            for each in files
            if each.sharding is not None
        ]  # fmt: skip
        output.as_json({"file": str(options.file), "shards": shards})
    else:
        for each in files:
            line(f"{Path(each.name).name}: entry {each.manifest.index:,}, {size(each.size)}")
        total = size(sum(each.size for each in files))
        line(f"{options.file}: {what}; {counted(len(files), 'shard')}, {total}")


def _print_file(options: argparse.Namespace, file: BackupFile, what: str) -> None:
    manifest = file.manifest
    digest = manifest.digest.hex()
    output.result(
        options,
        f"{file.name}: {what}; entry {manifest.index:,}, {counted(manifest.keys, 'key')}, "
        f"{size(file.size)}, state {digest}",
        file=str(options.file or arguments.STANDARD_STREAM), index=manifest.index, term=manifest.term,
        keys=manifest.keys, stamp_ms=manifest.stamp_ms, digest=digest, bytes=file.size,
    )  # fmt: skip
