"""`ironkv export DIR dump.rdb`: writes the data of a stopped node, a backup or an archive as RDB.

A node saves its commit index only occasionally, so its last log entries may be committed without being marked
as such. By default, the export therefore includes all entries in the log. That covers every write that the
node has acknowledged, but may also include a few final writes that were never acknowledged.
"""

import argparse
import os
import re
import sys
import time
from collections.abc import Iterator
from itertools import chain

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import Destination
from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import DataSource, open_backup
from ironkv.cli.offline.undo import Undone, replay_without
from ironkv.cli.output import Report
from ironkv.modules.archive.cli.archive_source import ArchiveSource
from ironkv.modules.feeds.state.change_feeds import FEEDS
from ironkv.modules.migration.state.migration import MIGRATION
from ironkv.modules.search.state.indexes import INDEXES, IndexCatalog
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.resp.quoting import quoted
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.rdb import file
from ironkv.state.rdb.file import RdbKey
from ironkv.state.rdb.formats.numbers import FORMATS, VERSION, VERSION_FIELDS, VERSION_MAX, VERSION_VALKEY

_is_plain = re.compile(rb"[\w.:$*,-]+").fullmatch
"""Matches an argument that redis-cli reads without quotes."""


def items(keyspace: Keyspace) -> Iterator[RdbKey]:
    """Yield every key that has not expired at the state's own time."""
    for key in key_listing.keys(keyspace):
        yield RdbKey(key.database, key.name, key.value, key.deadline_ms)


def marks_of_undo(source: DataSource, undone: Undone) -> dict[str, str]:
    """Return the fields by which the import checks an undo for later writes (`later_writes`)."""
    machine = undone.machine
    if not undone.omissions or SHARDING.of(machine.keyspace) is not None:  # each shard has its own log
        return {}
    last_whole = machine.applied - 1 if undone.is_partial else machine.applied
    marks = {"ironkv-undo": "1", "ironkv-index": str(last_whole)}
    if isinstance(source, ArchiveSource):
        marks["ironkv-log-id"] = source.cluster_id
    return marks


def deletions_of(undone: Undone) -> list[RdbKey]:
    """Return the keys that exist only because of the mistake, as expired keys.

    The import deletes a key whose expiry time has passed, and Redis does not load such a key.
    """
    return [RdbKey(database, name, b"", 1) for database, name in undone.surplus]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Write the data of a stopped node, a backup or an archive as an RDB file for Redis or Valkey."
    )
    parser.epilog = (
        "The data directory is not changed. Export from the node that was the leader last, because a "
        "follower may be missing the latest writes."
    )
    arguments.add_directory(parser, or_copy=True)
    parser.add_argument(
        "file",
        type=arguments.path_or_stream,
        metavar="FILE",
        help="file to write, such as dump.rdb; - for standard output",
    )
    arguments.add_replay_options(parser)
    parser.add_argument("--force", action="store_true", help="replace the file if it exists")
    target = parser.add_mutually_exclusive_group()
    target.add_argument(
        "--format",
        choices=FORMATS,
        default="redis",
        help="redis writes RDB version 10, for Redis 7.0 and later and for Valkey; if any hash field has a "
        "TTL, it writes version 12, for Redis 7.4 and later. valkey writes version 80, for Valkey 9.0 and "
        "later (default: %(default)s)",
    )
    target.add_argument(
        "--rdb-version",
        type=int,
        choices=(*range(VERSION, VERSION_MAX + 1), VERSION_VALKEY),
        help="write exactly this RDB version. Version 11 is for Redis 7.2 and later and for Valkey, and adds "
        "the last active time of stream consumers",
    )
    arguments.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def _version(keyspace: Keyspace, options: argparse.Namespace) -> int:
    """Return the RDB version of the file, and warn if fewer servers can load it. Raises Refused."""
    version: int = options.rdb_version or FORMATS[options.format]
    if version >= VERSION_FIELDS or not keyspace.has_field_deadlines():
        return version
    if options.rdb_version:
        raise Refused(
            f"some hash fields have a TTL, which RDB version {version} cannot store: use --format redis for "
            "Redis 7.4 and later, or --format valkey for Valkey 9.0 and later"
        )
    print(
        "warning: some hash fields have a TTL, so only Redis 7.4 and later can load the file. For Valkey 9.0 "
        "and later, use --format valkey",
        file=sys.stderr,
    )
    return VERSION_FIELDS


def _warn_of_indexes(catalog: IndexCatalog) -> None:
    """Print the commands that create the search indexes. The layout of Redis for them changes too often."""
    if not catalog.definitions:
        return
    print("warning: the file has no search indexes. Create them with redis-cli:", file=sys.stderr)
    for command in INDEXES.as_commands(catalog):
        words = [word.decode() if _is_plain(word) else quoted(word) for word in command]
        print(f"  {' '.join(words)}", file=sys.stderr)


def run(options: argparse.Namespace) -> int:
    """Export the state, and return the exit status. Raises FatalError, Refused, OSError."""
    began = time.monotonic()
    if options.file is not None and os.path.realpath(options.file) == os.path.realpath(options.directory):
        raise WrongUsage(f"{options.file} is the input of the export: give the RDB file another name")
    destination = Destination(options.file, force=options.force)
    path = options.directory
    source = open_backup(path, options.identity, options.at, options.history) or OfflineNode(path)
    with source, output.progress(options.quiet) as report:
        source.must_be_complete()
        index = source.chosen_index(options.at, certain=options.certain)
        undone = replay_without(source, options.without, index, report, options.at)
        undone.explain()
        machine = undone.machine
        source.warn_of_doubts(machine)
        aux = {"redis-ver": "7.2.0", "redis-bits": "64", "ctime": str(int(time.time()))}
        aux |= {"ironkv-node": str(source.identity.get("node", "")), "ironkv-index": str(machine.applied)}
        libraries = [library.text for library in machine.keyspace.tables.libraries]
        version = _version(machine.keyspace, options)
        if (sharding := SHARDING.of(machine.keyspace)) is not None:
            print(f"warning: the file has only the keys of the shard {sharding.name}", file=sys.stderr)
        aux |= marks_of_undo(source, undone)
        if (migration := MIGRATION.of(machine.keyspace)) is not None and migration.lacks_keys:
            print(
                f"warning: the migration from Redis at {migration.address} had not copied all keys yet, so "
                "the file is incomplete",
                file=sys.stderr,
            )
        if FEEDS.of(machine.keyspace).by_stream and not options.without:  # after an undo, they still run
            print(
                "warning: the file contains the streams that change feeds have written, but not the feeds "
                "themselves. A server that loads the file adds nothing more to these streams until you run "
                "CHANGEFEED CREATE, which only IronKV has",
                file=sys.stderr,
            )
        catalog = INDEXES.of(machine.keyspace)
        _warn_of_indexes(catalog)
        with destination.open() as stream:
            deletions = deletions_of(undone)
            keys = chain(_reported(machine.keyspace, report), deletions)
            count = file.write(stream, keys, aux=aux, libraries=libraries, version=version) - len(deletions)
    seconds = time.monotonic() - began
    with destination.report():
        output.result(
            options,
            f"{output.counted(count, 'key')} at entry {machine.applied:,} written to {destination.name} "
            f"in {seconds:.1f} s",
            keys=count, index=machine.applied, bytes=destination.written, rdb_version=version,
            indexes_left_out=[quoted(name)[1:-1] for name in catalog.definitions], seconds=round(seconds, 3),
            results_differ=[key.as_json() | result._asdict() for key, result in undone.results.items()],
            other_keys_changed=[each.as_json() for each in undone.other_keys],
            to_delete=[each.as_json() for each in undone.surplus],
        )  # fmt: skip
    return 0


def _reported(keyspace: Keyspace, report: Report) -> Iterator[RdbKey]:
    total = sum(db.key_count() for db in keyspace.used())
    for number, item in enumerate(items(keyspace)):
        report("writing the file", number / total)
        yield item
