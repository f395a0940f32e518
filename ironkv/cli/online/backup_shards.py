"""`ironkv backup` for a sharded cluster: a folder with one backup file for each shard.

All shards take their snapshots at the same moment. If a slot changes its owner just then, no file may have
its keys (`admin.archive.cuts`), and the backup is repeated.
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

from ironkv import exit_status
from ironkv.admin.archive import backup_file, cuts
from ironkv.admin.archive.encryption import Keys, encrypting
from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.admin.client.shards import Shard, Status, status_of
from ironkv.cli import backups, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import must_exist
from ironkv.cli.online import shard_changes
from ironkv.cli.output import Report, counted, line, size
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.shard_map import format_slots
from ironkv.state.tables.sharding import Sharding
from ironkv.storage.directory import replacing
from ironkv.storage.flush import sync_directory
from ironkv.storage.snapshots.store import Manifest

ATTEMPTS: Final = 5


class File(NamedTuple):
    """Backup of one shard."""

    path: Path
    manifest: Manifest
    sharding: Sharding
    size: int


def make(options: argparse.Namespace, way: Access, status: Status, keys: Keys) -> int:
    """Back up all shards. Raises Refused, OSError."""
    began = time.monotonic()
    with _new_folder(options.file, force=options.force) as folder, output.progress(options.quiet) as report:
        for attempt in range(1, ATTEMPTS + 1):
            report(f"backing up {counted(len(status.shards), 'shard')}: attempt {attempt}", None)
            files = _fetch_all(way, status, folder, keys, only_leaders=options.leader)
            if not (flaw := flaw_of(files)):
                break
            for each in files:
                each.path.unlink()
            with way.connect() as client:  # shards may have come or gone
                status = status_of(client) or status
        else:
            raise Refused(f"{flaw}, in {ATTEMPTS} attempts: try again when the moves have ended")
    _print(options, files, f"backed up in {time.monotonic() - began:.1f} s")
    return 0


def verify(options: argparse.Namespace, keys: Keys) -> int:
    """Check each file of a folder, and that all together have every slot. Raises Refused, Fault, OSError."""
    with output.progress(options.quiet) as report:
        files = [_read(path, keys, report) for path in sorted(options.file.glob(f"*{backups.SUFFIX}"))]
    if flaw := flaw_of(files):
        raise Refused(f"{options.file} cannot be restored: {flaw}", exit_status.FAULT)
    _print(options, files, "ok")
    return 0


def flaw_of(files: list[File]) -> str:
    """Return why these files cannot be restored together, or an empty string."""
    if not any(each.sharding.is_first for each in files):
        return "there is no file of the first shard"
    if len({each.sharding.map.id for each in files}) > 1:
        return "the files are of different clusters"
    states = [cuts.State(each.manifest.index, each.sharding) for each in files]
    unsure = cuts.choose({each.sharding.name: cuts.Excerpt(each.sharding, each) for each in states}).unsure
    return f"no file has the newest keys of the slots {format_slots(unsure)}" if unsure else ""


def _read(path: Path, keys: Keys, report: Report) -> File:
    keyspace = Keyspace()
    with backups.opened(path, keys) as reader:
        backup_file.load(reader, keyspace, report)
    if keyspace.sharding is None:
        raise Refused(f"{path} is not the backup of a shard: verify it alone")
    return File(path, reader.header.manifest, keyspace.sharding, path.stat().st_size)


@contextlib.contextmanager
def _new_folder(path: Path | None, *, force: bool) -> Iterator[Path]:
    """Provide an empty folder, which takes the place of `path` once it is complete and on disk."""
    if path is None:
        raise WrongUsage("the backup of a sharded cluster is a folder with a file for each shard: name one")
    path = path.resolve()
    must_exist(path.parent)
    if path.exists() and not force:
        raise Refused(f"{path} already exists (--force replaces it)")
    new, old = (path.with_name(f"{path.name}.{ending}") for ending in ("new", "old"))
    for each in filter(Path.exists, (path, new, old)):
        if not (each.is_dir() and all(backups.SUFFIX in file.suffixes for file in each.iterdir())):
            raise Refused(f"{each} is not the backup of a sharded cluster: remove it, or choose another name")
    shutil.rmtree(new, ignore_errors=True)
    new.mkdir()
    try:
        yield new
        if path.exists():
            shutil.rmtree(old, ignore_errors=True)
            path.rename(old)
        new.rename(path)
        sync_directory(path.parent)
        shutil.rmtree(old, ignore_errors=True)
    finally:
        shutil.rmtree(new, ignore_errors=True)


def _fetch_all(way: Access, status: Status, folder: Path, keys: Keys, *, only_leaders: bool) -> list[File]:
    shards = [shard for shard in status.shards if shard.members]  # else it was added a moment ago
    connected = threading.Barrier(len(shards))

    def fetch(shard: Shard) -> File:
        path = folder / f"{shard.name}{backups.SUFFIX}"
        with contextlib.ExitStack() as stack:
            try:
                client = stack.enter_context(_connect(way, shard, only_leader=only_leaders))
                out = stack.enter_context(encrypting(stack.enter_context(replacing(path)), keys))
            except BaseException:
                connected.abort()
                raise
            connected.wait()
            try:
                manifest, sharding = backup_file.fetch(client, out, lambda doing, done: None)
            except ErrorReply as error:
                if shard_changes.is_unjoined(client):
                    raise Refused(shard_changes.LOST.format(name=shard.name)) from error
                raise Refused(f"{shard.name} replied: {error}") from error
            if sharding is None or sharding.name != shard.name:
                raise Refused(f"a node of {shard.name} does not have that shard's state yet: try again")
        return File(path, manifest, sharding, path.stat().st_size)

    with ThreadPoolExecutor(len(shards)) as pool:
        futures = [pool.submit(fetch, shard) for shard in shards]
    futures.sort(key=lambda each: isinstance(each.exception(), threading.BrokenBarrierError))
    return [each.result() for each in futures]


def _connect(way: Access, shard: Shard, *, only_leader: bool) -> Client:
    """Connect to a shard's leader, or else to any of its nodes. Raises Refused."""
    nodes = [way.for_node(each.host, each.port, each.id) for each in shard.members]
    try:
        with ClusterClient(way, nodes, patience_s=0) as cluster:
            return cluster.find_leader().connect(timeout=backup_file.TIMEOUT_S)
    except (Unreachable, ErrorReply) as error:
        why = str(error)
    if not only_leader:
        for node in nodes:
            with contextlib.suppress(Unreachable):
                return node.connect(timeout=backup_file.TIMEOUT_S)
    raise Refused(f"{shard.name} cannot be backed up: {why}", exit_status.UNAVAILABLE)


def _print(options: argparse.Namespace, files: list[File], what: str) -> None:
    if options.json:
        shards = [
            {
                "shard": each.sharding.name, "file": str(options.file / each.path.name),
                "index": each.manifest.index, "stamp_ms": each.manifest.stamp_ms,
                "digest": each.manifest.digest.hex(), "bytes": each.size,
            }
            for each in files
        ]  # fmt: skip
        output.as_json({"file": str(options.file), "shards": shards})
        return
    for each in files:
        line(f"{each.path.name}: entry {each.manifest.index:,}, {size(each.size)}")
    line(f"{options.file}: {what}; {counted(len(files), 'shard')}, {size(sum(each.size for each in files))}")
