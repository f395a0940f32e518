"""`ironkv backup`: write the state of a running node, as of one entry, to one file."""

from __future__ import annotations

import argparse
import time
from itertools import chain, groupby
from pathlib import Path
from typing import Any, Final

from ironkv.cli import arguments, output
from ironkv.cli.offline.backup_file import Header, Reader, Writer, now_ms
from ironkv.cli.offline.data_dir import Progress
from ironkv.cli.online.connection import access, add_options
from ironkv.cli.output import as_json, line, size
from ironkv.client.connection import Client, ErrorReply
from ironkv.errors import Fault
from ironkv.keyspace.keyspace import Keyspace
from ironkv.snapshots.slot_codec import GROUPS
from ironkv.snapshots.store import Group, Manifest, Record, SnapshotStore, check_whole, loading
from ironkv.storage.directory import replacing

TIMEOUT_S: Final = 600.0

EPILOG = """\
Any node can be backed up, and it serves clients meanwhile. The backup holds everything that the node had
applied at the time of the request. With --leader, that includes every acknowledged write. `ironkv restore`
makes data directories from the file."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument("file", type=arguments.path, metavar="FILE", help="the backup")
    parser.add_argument(
        "--leader", action="store_true", help="back up the leader, which has every acknowledged write"
    )
    parser.add_argument("--verify", action="store_true", help="read and check FILE instead of writing it")
    parser.add_argument("--force", action="store_true", help="replace FILE if it exists")
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    return _verify(options) if options.verify else make(options)


def make(options: argparse.Namespace) -> int:
    """Back up a node into `options.file`. Raises Fault, OSError."""
    if options.file.exists() and not options.force:
        raise FileExistsError(f"{options.file} exists already (--force replaces it)")
    began = time.monotonic()
    way = access(options)
    if options.leader:
        found = way.to_leader()
        if found is None:
            raise Fault(f"{way.host}:{way.port} does not know a leader: retry, or omit --leader")
        way = found
    with output.progress(options.quiet) as report:
        try:
            with way.connect(timeout=TIMEOUT_S) as client:
                manifest = fetch(client, options.file, report)
        except ErrorReply as error:
            raise Fault(f"{way.host}:{way.port} replied: {error}") from error
    _print(options, manifest, f"backed up in {time.monotonic() - began:.1f} s")
    return 0


def fetch(client: Client, path: Path, report: Progress) -> Manifest:
    """Let the node take a snapshot, and write its records to the file `path`."""
    packed, cluster, version = _begin(client)
    manifest = Manifest.unpacked(packed)
    header = Header(manifest, cluster.decode(), version.decode(), now_ms())
    with replacing(path) as out:
        writer = Writer(out, header)
        after = b""
        while True:
            flat: Any = client.call("IRONKV", "RECORDS", manifest.index, after)
            if not flat:
                break
            writer.add(flat)
            after = flat[-2]
            report(
                "reading the snapshot", min(0.99, after[0] / 255 + int.from_bytes(after[1:3], "big") / 2048)
            )
        writer.finish()
    return manifest


def _begin(client: Client) -> Any:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return client.call("IRONKV", "BACKUP")
        except ErrorReply as error:
            if "in progress" not in str(error) or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def _verify(options: argparse.Namespace) -> int:
    with Reader(output.must_exist(options.file)) as reader, output.progress(options.quiet) as report:
        manifest, keyspace = reader.header.manifest, Keyspace()
        images = groupby(
            chain.from_iterable(reader.records()), lambda record: SnapshotStore.group_of(record[0])
        )
        held = (_whole(options.file, group, list(records)) for group, records in images)
        for done, _ in enumerate(loading(options.file, manifest, held, keyspace, {})):
            report("verifying", min(0.99, done / (GROUPS * max(len(keyspace.used()), 1))))
    if (keys := sum(map(len, keyspace.used()))) != manifest.keys:
        raise Fault(f"{options.file} holds {keys} keys, but was made with {manifest.keys}")
    _print(options, manifest, "whole")
    return 0


def _whole(path: Path, group: Group, records: list[Record]) -> list[Record]:
    check_whole(path, group, records)
    return records


def _print(options: argparse.Namespace, manifest: Manifest, what: str) -> None:
    written = options.file.stat().st_size
    if options.json:
        as_json(
            {
                "file": str(options.file), "index": manifest.index, "term": manifest.term,
                "keys": manifest.keys, "stamp_ms": manifest.stamp_ms, "digest": manifest.digest.hex(),
                "bytes": written,
            }
        )  # fmt: skip
    else:
        line(
            f"{options.file}: {what}; entry {manifest.index:,}, {manifest.keys:,} keys, {size(written)}, "
            f"state {manifest.digest.hex()}"
        )
