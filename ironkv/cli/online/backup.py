"""`ironkv backup`: write the state of a running node, as of one entry, to one file."""

from __future__ import annotations

import argparse
import time
from itertools import chain, groupby
from pathlib import Path
from typing import Any, Final

from ironkv import exit_status
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused
from ironkv.cli.files import Destination
from ironkv.cli.offline.backup_file import Header, Writer, now_ms, opened
from ironkv.cli.online.connection import access, add_options
from ironkv.cli.output import Report, counted, size
from ironkv.client.connection import Client, ErrorReply, ProtocolFault
from ironkv.errors import Fault
from ironkv.keyspace.keyspace import Keyspace
from ironkv.snapshots.slot_codec import GROUPS
from ironkv.snapshots.store import Group, Manifest, Record, SnapshotStore, check_whole, loading

TIMEOUT_S: Final = 600.0

EPILOG = """\
examples:
  ironkv backup monday.backup -p 7000 --leader
  ironkv backup monday.backup --verify
  ironkv backup - -p 7000 | ssh vault 'cat > monday.backup'

Any node can be backed up, and it serves clients meanwhile. The backup holds everything that the node had
applied at the time of the request. With --leader, that includes every acknowledged write. `ironkv restore`
makes data directories from the file."""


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
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    return _verify(options) if options.verify else _make(options)


def _make(options: argparse.Namespace) -> int:
    destination = Destination(options.file, force=options.force)
    began = time.monotonic()
    way = access(options)
    if options.leader:
        found = way.to_leader()
        if found is None:
            why = f"{way.host}:{way.port} does not know a leader: retry, or omit --leader"
            raise Refused(why, exit_status.UNAVAILABLE)
        way = found
    with output.progress(options.quiet) as report:
        try:
            with way.connect(timeout=TIMEOUT_S) as client:
                manifest = _fetch(client, destination, report)
        except ErrorReply as error:
            raise Refused(f"{way.host}:{way.port} replied: {error}") from error
    with destination.report():
        took = f"backed up in {time.monotonic() - began:.1f} s"
        _print(options, destination.name, destination.written, manifest, took)
    return 0


def _fetch(client: Client, destination: Destination, report: Report) -> Manifest:
    """Let the node take a snapshot, and write its records."""
    report("waiting for the snapshot", None)
    begun = _begin(client)
    if not isinstance(begun, list) or len(begun) != 3:
        raise ProtocolFault(f"not a reply to IRONKV BACKUP: {begun!r:.80}")
    packed, cluster, version = begun
    manifest = Manifest.unpacked(packed)
    header = Header(manifest, cluster.decode(), version.decode(), now_ms())
    with destination.open() as out:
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
    with opened(options.file) as reader, output.progress(options.quiet) as report:
        manifest, keyspace = reader.header.manifest, Keyspace()
        images = groupby(
            chain.from_iterable(reader.records()), lambda record: SnapshotStore.group_of(record[0])
        )
        held = (_whole(Path(reader.name), group, list(records)) for group, records in images)
        for done, _ in enumerate(loading(Path(reader.name), manifest, held, keyspace, {})):
            report("verifying", min(0.99, done / (GROUPS * max(len(keyspace.used()), 1))))
    if (keys := sum(map(len, keyspace.used()))) != manifest.keys:
        raise Fault(f"{reader.name} holds {keys} keys, but was made with {manifest.keys}")
    _print(options, reader.name, reader.offset, manifest, "ok")
    return 0


def _whole(path: Path, group: Group, records: list[Record]) -> list[Record]:
    check_whole(path, group, records)
    return records


def _print(options: argparse.Namespace, name: str, length: int, manifest: Manifest, what: str) -> None:
    digest = manifest.digest.hex()
    output.result(
        options,
        f"{name}: {what}; entry {manifest.index:,}, {counted(manifest.keys, 'key')}, "
        f"{size(length)}, state {digest}",
        file=str(options.file or arguments.STANDARD_STREAM), index=manifest.index, term=manifest.term,
        keys=manifest.keys, stamp_ms=manifest.stamp_ms, digest=digest, bytes=length,
    )  # fmt: skip
