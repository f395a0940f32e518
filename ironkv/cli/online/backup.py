"""`ironkv backup`: write the state of a running node, as of one entry, to one file."""

from __future__ import annotations

import argparse
import time
from contextlib import suppress

from ironkv import exit_status
from ironkv.admin.archive import backup_file
from ironkv.admin.archive.encryption import encrypting
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient, NoLeader
from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.shards import Status, status_of
from ironkv.cli import arguments, backups, output
from ironkv.cli.failure import Refused
from ironkv.cli.files import Destination
from ironkv.cli.online import backup_shards
from ironkv.cli.online.connection import access, add_options
from ironkv.cli.output import counted, size
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.snapshots.store import Manifest

EPILOG = """\
examples:
  ironkv backup monday.backup -p 7000 --leader
  ironkv backup monday.backup --verify
  ironkv backup monday.backup.age -p 7000 --recipient age1...
  ironkv backup - -p 7000 | ssh vault 'cat > monday.backup'

Any node can be backed up, and it serves clients meanwhile. The backup holds everything that the node had
applied at the time of the request. With --leader, that includes every acknowledged write. `ironkv restore`
makes data directories from the file. For a sharded cluster, FILE is a folder with a file per shard."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "file",
        type=arguments.path_or_stream,
        metavar="FILE",
        help="the backup; - for standard output, or with --verify for standard input",
    )
    parser.add_argument(
        "--leader", action="store_true", help="back up the leader, which has every acknowledged write"
    )
    parser.add_argument("--verify", action="store_true", help="read and check FILE instead of writing it")
    parser.add_argument("--force", action="store_true", help="replace FILE if it exists")
    backups.add_recipients(parser)
    backups.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    return _verify(options) if options.verify else _make(options)


def _make(options: argparse.Namespace) -> int:
    keys = backups.recipients(options)
    began = time.monotonic()
    if not (options.file and options.file.is_dir()):
        Destination(options.file, force=options.force)  # wrong arguments show before any connection
    way = access(options)
    if (shards := _shards(way)) is not None:
        return backup_shards.make(options, way, shards, keys)
    destination = Destination(options.file, force=options.force)
    if options.leader:
        try:
            with ClusterClient(way, patience_s=0) as cluster:
                way = cluster.find_leader()
        except NoLeader:
            why = f"{way.host}:{way.port} does not know a leader: retry, or omit --leader"
            raise Refused(why, exit_status.UNAVAILABLE) from None
    with output.progress(options.quiet) as report:
        try:
            with (
                way.connect(timeout=backup_file.TIMEOUT_S) as client,
                destination.open() as file,
                encrypting(file, keys) as out,
            ):
                manifest, sharding = backup_file.fetch(client, out, report)
                if sharding is not None:
                    raise Refused("the cluster has shards, and their backup needs the command SHARDS STATUS")
        except ErrorReply as error:
            raise Refused(f"{way.host}:{way.port} replied: {error}") from error
    with destination.report():
        took = f"backed up in {time.monotonic() - began:.1f} s"
        _print(options, destination.name, destination.written, manifest, took)
    return 0


def _shards(way: Access) -> Status | None:
    """Return the shards of the cluster; None if it has none, or does not tell."""
    with way.connect() as client, suppress(ErrorReply):
        return status_of(client)
    return None


def _verify(options: argparse.Namespace) -> int:
    keys = backups.identities(options)
    if options.file is not None and any(options.file.glob(f"*{backups.SUFFIX}")):
        return backup_shards.verify(options, keys)
    with backups.opened(options.file, keys) as reader, output.progress(options.quiet) as report:
        backup_file.load(reader, Keyspace(), report)
    _print(options, reader.name, reader.offset, reader.header.manifest, "ok")
    return 0


def _print(options: argparse.Namespace, name: str, length: int, manifest: Manifest, what: str) -> None:
    digest = manifest.digest.hex()
    output.result(
        options,
        f"{name}: {what}; entry {manifest.index:,}, {counted(manifest.keys, 'key')}, "
        f"{size(length)}, state {digest}",
        file=str(options.file or arguments.STANDARD_STREAM), index=manifest.index, term=manifest.term,
        keys=manifest.keys, stamp_ms=manifest.stamp_ms, digest=digest, bytes=length,
    )  # fmt: skip
