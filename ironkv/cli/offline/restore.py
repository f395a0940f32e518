"""`ironkv restore`: make data directories for a new cluster from a backup and, if given, a later journal."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Final

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline.backup_file import Reader, opened
from ironkv.cli.offline.create import founders, lay_out, must_be_empty, scratch_in, write_snapshot
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.output import Report, as_json, counted, line
from ironkv.raft.messages import Entry, EntryKind
from ironkv.replication import entry_codec
from ironkv.replication.state_machine import StateMachine
from ironkv.snapshots.store import Manifest, SnapshotStore

UNLIMITED: Final = 1 << 62

EPILOG = """\
examples:
  ironkv restore monday.backup --cluster shop2 --into a=data/a --into b=data/b --into c=data/c
  ironkv restore monday.backup --cluster shop2 --into a=data/a --journal old/a --at 2026-11-23T10:15:00Z

The new cluster needs another name, so that no node of the old cluster can join it. Set `cluster.name` and the
nodes' ids accordingly. A single --into makes a node that runs alone. --journal names the data directory of a
stopped node. Its entries after the backup that are known to be committed are added, up to --at (an entry or a
time)."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "file",
        type=arguments.path_or_stream,
        metavar="FILE",
        help="file of `ironkv backup`; - for standard input",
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
        "--journal", type=arguments.path, metavar="DIR", help="a stopped node with entries after the backup"
    )
    parser.add_argument(
        "--at", type=_limit, metavar="INDEX|TIME", help="with --journal: the last entry or time to restore"
    )
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    if options.at is not None and not options.journal:
        raise WrongUsage("--at needs --journal: a backup holds the state as of one entry only")
    nodes: dict[str, Path] = options.into
    must_be_empty(nodes)
    with opened(options.file) as reader, output.progress(options.quiet) as report:
        header = reader.header
        if header.cluster == options.cluster and not options.same_name:
            raise Refused(
                f"the backup is of a cluster named {options.cluster!r} too, and its nodes could join: choose "
                "another name (or --same-name if the old cluster is gone)"
            )
        with scratch_in(nodes) as scratch:
            source = scratch / "snapshots"
            manifest = _unpack(reader, source, report)
            if options.journal:
                manifest, source = _replay_journal(source, manifest, header.cluster, options, scratch, report)
            lay_out(nodes, options.cluster, founders(nodes), source, manifest, report)
    if options.json:
        directories = {name: str(path) for name, path in nodes.items()}
        as_json({"index": manifest.index, "digest": manifest.digest.hex(), "directories": directories})
    else:
        names = ", ".join(f"{name} in {path}" for name, path in nodes.items())
        keys = counted(manifest.keys, "key")
        line(f"cluster {options.cluster}: {names}; entry {manifest.index:,}, {keys}")
        line(f"state {manifest.digest.hex()}")
        line(_next_step(options.cluster, nodes))
    return 0


def _next_step(cluster: str, nodes: Mapping[str, Path]) -> str:
    """Say how to start the nodes, which refuse their directories under another id or cluster name."""
    if len(nodes) > 1:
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


def _replay_journal(
    source: Path,
    manifest: Manifest,
    cluster: str,
    options: argparse.Namespace,
    scratch: Path,
    report: Report,
) -> tuple[Manifest, Path]:
    """Apply later entries from a stopped node's journal, up to an index or a time.

    Returns the manifest and the path of the new snapshot. Raises Refused, Fault.
    """
    machine = _load(source, manifest, report)
    term = manifest.term
    with OfflineNode(options.journal) as node:
        if node.identity.get("cluster") != cluster:
            raise Refused(
                f"{options.journal} is of cluster {node.identity.get('cluster')!r}, the backup of {cluster!r}"
            )
        if node.journal.first_index > manifest.index + 1:
            raise Refused(
                f"{options.journal} begins at entry {node.journal.first_index}, the backup ends at "
                f"{manifest.index}: entries are missing between them"
            )
        if node.journal.last_index >= manifest.index and node.journal.term(manifest.index) != manifest.term:
            raise Refused(f"{options.journal} and the backup have different entries {manifest.index}")
        index, until_ms = options.at or (UNLIMITED, UNLIMITED)
        if index < manifest.index or until_ms < manifest.stamp_ms:
            raise Refused("--at is before the backup: use an older backup")
        if node.committed < index < UNLIMITED:
            raise Refused(
                f"{options.journal} is committed only up to {node.committed}: {index} is out of reach"
            )
        for entry in node.entries(manifest.index + 1, min(index, node.committed)):
            if _stamp(entry) > until_ms:
                break
            machine.apply(entry)
            term = entry.term
            report(f"replaying the journal: entry {entry.index:,}", None)
    path = scratch / "later"
    return write_snapshot(path, machine, term, report), path


def _stamp(entry: Entry) -> int:
    return entry_codec.decode(entry.data)[0] if entry.kind is EntryKind.BATCH else 0


def _limit(at: str) -> tuple[int, int]:
    """Return (last index, last timestamp in ms).

    A number below 10^11 is an index. A larger number is a time in ms.
    """
    if at.isdecimal() and at.isascii():
        return (int(at), UNLIMITED) if int(at) < 10**11 else (UNLIMITED, int(at))
    try:
        return UNLIMITED, int(datetime.fromisoformat(at).timestamp() * 1000)
    except (ValueError, OverflowError):
        raise argparse.ArgumentTypeError(
            "must be a log index, or a time such as 2026-11-23T10:15:00Z"
        ) from None
