"""`ironkv restore`: make data directories for a new cluster from a snapshot and the entries after it.

The snapshot is a backup file or part of an archive. The entries come from a journal or from that archive.
"""

from __future__ import annotations

import argparse
import shlex
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.admin.archive.backup_file import Header, Reader, sharding_of
from ironkv.admin.archive.bucket import is_url
from ironkv.admin.archive.catalog import UNLIMITED, Catalog
from ironkv.admin.archive.objects import Archive, stamp_of
from ironkv.cli import arguments, backups, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline import one_shard, restore_shards
from ironkv.cli.offline.create import founders, lay_out, must_be_empty, of_history, scratch_in, write_snapshot
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.output import Report, as_json, counted, line
from ironkv.raft.messages import Entry
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.sharding import Sharding
from ironkv.storage.snapshots.store import EXTRAS, Manifest, SnapshotStore


class Limit(NamedTuple):
    """Last entry and last timestamp in ms to restore."""

    entry: int = UNLIMITED
    time_ms: int = UNLIMITED


class Later(NamedTuple):
    """Entries after a snapshot, up to entry `last` and the timestamp `time_ms` at most."""

    entries: Iterator[Entry]
    last: int
    time_ms: int


NEWEST: Final = Limit()

EPILOG = """\
examples:
  ironkv restore monday.backup --cluster shop2 --into a=data/a --into b=data/b --into c=data/c
  ironkv restore s3://backups/shop --cluster shop2 --into a=data/a --at 2026-11-23T10:15:00Z
  ironkv restore monday.backup --cluster shop2 --into a=data/a --journal old/a --at 2026-11-23T10:15:00Z

The new cluster needs another name, so that no node of the old cluster can join it. Set `cluster.name` and the
nodes' ids accordingly. A single --into makes a node that runs alone. An archive is restored to its newest
point, or to --at (an entry or a time). For a file, --journal names the data directory of a stopped node. Its
entries after the backup that are known to be committed are added, up to --at.

All shards of a sharded cluster are restored together, from the folder of `ironkv backup`, an archive, or a
folder with a backup file or a stopped node's directory for each shard. Then --into has the form SHARD/ID=DIR,
and each node of the first shard needs --address. The new shards are named NAME-1, NAME-2 and so on, or keep
their names with --same-name."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "file",
        type=lambda text: backups.url(text) if is_url(text) else arguments.path_or_stream(text),
        metavar="FILE|URL",
        help="file of `ironkv backup`, - for standard input, or the URL of `ironkv archive`",
    )
    parser.add_argument(
        "--into", action=arguments.NodeDirectories, required=True, metavar="ID=DIR",
        help="a node and the data directory to create; repeat it for each node",
    )  # fmt: skip
    parser.add_argument(
        "--cluster", type=arguments.name, required=True, metavar="NAME", help="name of the new cluster"
    )
    parser.add_argument(
        "--same-name", action="store_true", help="allow the old cluster's name for the new one"
    )
    parser.add_argument(
        "--joinable", action="store_true", help="with one --into: make a cluster that other nodes can join"
    )
    parser.add_argument(
        "--journal", type=arguments.path, metavar="DIR", help="a stopped node with entries after the backup"
    )
    parser.add_argument(
        "--at",
        type=_limit,
        metavar="INDEX|TIME",
        help="with a URL or --journal: the last entry or time to restore",
    )
    parser.add_argument(
        "--address", type=restore_shards.address, action="append", default=[],
        metavar="SHARD/ID=HOST:PORT:CLUSTER_PORT", help="for all shards: where a new node will listen",
    )  # fmt: skip
    parser.add_argument(
        "--accept-loss", action="store_true",
        help="for all shards: use an earlier history of a shard if the archive lacks its current one",
    )  # fmt: skip
    backups.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    one_shard.add_options(parser)


def run(options: argparse.Namespace) -> int:
    is_archive = isinstance(options.file, str)
    if is_archive and options.journal:
        raise WrongUsage("--journal is for a backup file: an archive has its own log")
    if options.at is not None and not (is_archive or options.journal):
        raise WrongUsage("--at needs --journal: a backup holds the state as of one entry only")
    nodes: dict[str, Path] = options.into
    must_be_empty(nodes)
    keys = backups.identities(options)
    limit = options.at or NEWEST
    if restore_shards.is_wanted(options):
        return restore_shards.run(options, *limit)
    with ExitStack() as stack:
        if is_archive:
            archive, catalog = backups.listed(options.file, keys)
            backup, later = from_archive(archive, catalog, limit)
            for problem in catalog.problems():  # none of them concerns this point
                print(f"{options.program}: warning: {arguments.one_line(problem)}", file=sys.stderr)
        else:
            backup = stack.enter_context(backups.opened(options.file, keys))
            later = None
        if backup.header.cluster == options.cluster and not (options.same_name or options.rejoin):
            raise Refused(
                f"the backup is of a cluster named {options.cluster!r} too, and its nodes could join: choose "
                "another name (or --same-name if the old cluster is gone)"
            )
        if options.journal:
            later = _from_journal(stack.enter_context(OfflineNode(options.journal)), backup.header, limit)
        report = stack.enter_context(output.progress(options.quiet))
        joinable = options.joinable or options.rejoin
        manifest = create(backup, later, nodes, options.cluster, report, joinable=joinable, options=options)
    if options.json:
        directories = {name: str(path) for name, path in nodes.items()}
        as_json({"index": manifest.index, "digest": manifest.digest.hex(), "directories": directories})
    else:
        names = ", ".join(f"{name} in {path}" for name, path in nodes.items())
        keys = counted(manifest.keys, "key")
        line(f"cluster {options.cluster}: {names}; entry {manifest.index:,}, {keys}")
        line(f"state {manifest.digest.hex()}")
        line(_next_step(options.cluster, nodes, joinable))
    return 0


def create(
    backup: Reader,
    later: Later | None,
    nodes: dict[str, Path],
    cluster: str,
    report: Report,
    *,
    joinable: bool = False,
    options: argparse.Namespace | None = None,
) -> Manifest:
    """Make the directories from a backup and the entries after it. Raises Refused, Fault, OSError.

    `options` say what becomes of a single shard (`one_shard`). Without them, its state stays as it is.
    """
    with scratch_in(nodes) as scratch:
        source = scratch / "snapshots"
        members = founders(nodes, joinable=joinable)
        manifest = _unpack(backup, source, report)
        if later is not None and later.last > manifest.index:
            manifest = _replay(source, manifest, later, scratch / "later", report)
            source = scratch / "later"
        if options is not None:
            one_shard.check(sharding := sharding_at(source, manifest), options)
            if sharding is not None:
                machine = _load(source, manifest, report)
                source = scratch / "adapted"
                one_shard.adapt(machine.keyspace, options)
                one_shard.begin_history(machine.keyspace, options)
                members = of_history(members, machine.keyspace.sharding)
                manifest = write_snapshot(source, machine, manifest.term, report)
        lay_out(nodes, cluster, members, source, manifest, report)
    return manifest


def from_archive(archive: Archive, catalog: Catalog, limit: Limit) -> tuple[Reader, Later]:
    """Return what `create` needs for a point of an archive. Raises Fault, OSError."""
    snapshot, last = catalog.plan(*limit)
    entries = archive.entries(catalog, snapshot.point.entry, last)
    return archive.backup(snapshot), Later(entries, last, limit.time_ms)


def _from_journal(node: OfflineNode, header: Header, limit: Limit) -> Later:
    """Return the entries of a stopped node that follow a backup. Raises Refused."""
    manifest = header.manifest
    journal = node.journal
    if node.identity.get("cluster") != header.cluster:
        raise Refused(
            f"{node.path} is of cluster {node.identity.get('cluster')!r}, the backup of {header.cluster!r}"
        )
    if journal.first_index > manifest.index + 1:
        raise Refused(
            f"{node.path} begins at entry {journal.first_index}, the backup ends at {manifest.index}: "
            "entries are missing between them"
        )
    if journal.last_index >= manifest.index and journal.term(manifest.index) != manifest.term:
        raise Refused(f"{node.path} and the backup have different entries {manifest.index}")
    if limit.entry < manifest.index or limit.time_ms < manifest.stamp_ms:
        raise Refused("--at is before the backup: use an older backup")
    if node.committed < limit.entry < UNLIMITED:
        raise Refused(f"{node.path} is committed only up to {node.committed}: {limit.entry} is out of reach")
    last = min(limit.entry, node.committed)
    return Later(node.entries(manifest.index + 1, last), last, limit.time_ms)


def _next_step(cluster: str, nodes: Mapping[str, Path], joinable: bool) -> str:
    """Say how to start the nodes, which refuse their directories under another id or cluster name."""
    if len(nodes) > 1 or joinable:
        return (
            f'To start the nodes, set cluster.name = "{cluster}" and node.data_dir in the settings of each.'
        )
    ((name, path),) = nodes.items()
    words = ["ironkv", "serve", "--dir", str(path), "--node-id", name, "--cluster.name", cluster]
    return f"To start the server: {shlex.join(words)}"


def _unpack(reader: Reader, path: Path, report: Report) -> Manifest:
    """Write the backup's snapshot to a new LMDB environment in `path`."""
    path.mkdir()
    snapshots = SnapshotStore(path)
    try:
        for records in reader.records():
            snapshots.put_records(records)
            report(f"reading the backup: {output.size(reader.offset)}", None)
        manifest = replace(reader.header.manifest, base=reader.header.manifest.index)
        snapshots.finish(manifest)
        return manifest
    finally:
        snapshots.close()


def sharding_at(path: Path, manifest: Manifest) -> Sharding | None:
    """Return the place in its cluster of the only snapshot in `path`, without loading its keys."""
    snapshots = SnapshotStore(path, readonly=True)
    try:
        return sharding_of(path, snapshots.records(EXTRAS, manifest.index))
    finally:
        snapshots.close()


def _load(path: Path, manifest: Manifest, report: Report) -> StateMachine:
    snapshots = SnapshotStore(path, readonly=True)
    try:
        machine = StateMachine()
        for done in snapshots.load(manifest, machine.keyspace):
            report("loading the backup", done)
        machine.applied = manifest.index
        return machine
    finally:
        snapshots.close()


def _replay(source: Path, manifest: Manifest, later: Later, path: Path, report: Report) -> Manifest:
    """Apply entries to the snapshot in `source`, and write the result as a snapshot in `path`."""
    machine = _load(source, manifest, report)
    term = manifest.term
    entries = later.entries
    if later.time_ms != UNLIMITED:
        entries = takewhile(lambda entry: stamp_of(entry) <= later.time_ms, entries)
    for entry in entries:
        machine.apply(entry)
        term = entry.term
        done = (entry.index - manifest.index) / (later.last - manifest.index)
        report(f"replaying the log: entry {entry.index:,}", done)
    return write_snapshot(path, machine, term, report)


def _limit(at: str) -> Limit:
    """Parse --at. A number below 10^11 is an index, and a larger one is a time in ms."""
    if at.isdecimal() and at.isascii():
        return Limit(entry=int(at)) if int(at) < 10**11 else Limit(time_ms=min(int(at), UNLIMITED - 1))
    try:
        since_epoch = datetime.fromisoformat(at).astimezone(UTC) - datetime.fromtimestamp(0, UTC)
    except (ValueError, OverflowError):
        raise argparse.ArgumentTypeError(
            "must be a log index, or a time such as 2026-11-23T10:15:00Z"
        ) from None
    return Limit(time_ms=since_epoch // timedelta(milliseconds=1))  # a float could lose a millisecond
