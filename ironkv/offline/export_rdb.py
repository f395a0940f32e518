"""`ironkv-export DIR dump.rdb`: write the state in a stopped node's data directory as an RDB file.

A node records its commit index only now and then. So by default the tool exports all entries of the
directory. These include every write that the node has acknowledged. The last ones may be writes with unknown
outcome.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from ironkv.exit_status import ArgumentParser
from ironkv.keyspace.keyspace import Keyspace
from ironkv.offline import key_listing, output
from ironkv.offline.data_dir import OfflineNode
from ironkv.rdb import file
from ironkv.rdb.file import Item
from ironkv.rdb.values import FORMATS, VERSION, VERSION_FIELDS, VERSION_MAX, VERSION_VALKEY
from ironkv.storage.directory import replacing


def items(keyspace: Keyspace) -> Iterator[Item]:
    """Yield every key that has not expired at the state's own time."""
    for key in key_listing.keys(keyspace):
        yield Item(key.database, key.name, key.value, key.deadline_ms)


def _options(arguments: list[str] | None) -> argparse.Namespace:
    parser = ArgumentParser(
        prog="ironkv-export",
        description="Write the state in a stopped node's data directory as an RDB file, for Redis or Valkey. "
        "The directory is not changed.",
        epilog="Export from the last leader: a follower may lack the last writes.",
    )
    parser.add_argument("directory", type=Path, help="the data directory, such as data/node1")
    parser.add_argument("file", type=Path, help="the file to write, such as dump.rdb")
    upto = parser.add_mutually_exclusive_group()
    upto.add_argument("--at", type=int, metavar="INDEX", help="the state as of this entry of the log")
    upto.add_argument(
        "--certain",
        action="store_true",
        help="export only entries known to be committed: the last writes may be missing",
    )
    parser.add_argument("--force", action="store_true", help="replace the file if it exists")
    target = parser.add_mutually_exclusive_group()
    target.add_argument(
        "--format",
        choices=FORMATS,
        default="redis",
        help="redis: RDB version 10, which Redis 7.0 and later and Valkey load, or 12 for Redis 7.4 and "
        "later if hash fields have deadlines; valkey: version 80, with these deadlines, for Valkey 9.0 "
        "and later (default: %(default)s)",
    )
    target.add_argument(
        "--rdb-version",
        type=int,
        choices=(*range(VERSION, VERSION_MAX + 1), VERSION_VALKEY),
        help="exactly this version. 11 is for Redis 7.2 and later, and Valkey, and adds the last active "
        "time of stream consumers",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    parser.add_argument("--quiet", action="store_true", help="show no progress")
    return parser.parse_args(arguments)


def _index(node: OfflineNode, options: argparse.Namespace) -> int:
    if options.certain:
        return node.committed
    return node.last if options.at is None else int(options.at)


def _version(keyspace: Keyspace, options: argparse.Namespace) -> int:
    """Return the RDB version of the file, and warn if fewer servers can load it. Raises Refused."""
    version: int = options.rdb_version or FORMATS[options.format]
    if version >= VERSION_FIELDS or not keyspace.has_field_deadlines():
        return version
    if options.rdb_version:
        raise output.Refused(
            f"hash fields have deadlines, which RDB version {version} cannot hold: use --format redis for "
            "Redis 7.4 and later, or --format valkey for Valkey 9.0 and later"
        )
    print(
        "warning: hash fields have deadlines, so only Redis 7.4 and later can load the file. For Valkey 9.0 "
        "and later, use --format valkey",
        file=sys.stderr,
    )
    return VERSION_FIELDS


def run(options: argparse.Namespace) -> int:
    """Export the state, and return the exit status. Raises Fault, Refused, OSError."""
    began = time.monotonic()
    if options.file.exists() and not options.force:
        raise FileExistsError(f"{options.file} exists already (--force replaces it)")
    with OfflineNode(output.must_exist(options.directory)) as node:
        with output.progress(options.quiet or options.json) as report:
            machine = node.state(_index(node, options), report)
        aux = {"redis-ver": "7.2.0", "redis-bits": "64", "ctime": str(int(time.time()))}
        aux |= {"ironkv-node": str(node.identity["node"]), "ironkv-index": str(machine.applied)}
        libraries = [library.text for library in machine.keyspace.libraries]
        version = _version(machine.keyspace, options)
        with replacing(options.file) as stream:
            count = file.write(stream, items(machine.keyspace), aux=aux, libraries=libraries, version=version)
    seconds = time.monotonic() - began
    if options.json:
        size = options.file.stat().st_size
        print(
            json.dumps(
                {
                    "keys": count,
                    "index": machine.applied,
                    "bytes": size,
                    "rdb_version": version,
                    "seconds": round(seconds, 3),
                }
            )
        )
    else:
        print(f"{count:,} keys as of entry {machine.applied:,} written to {options.file} in {seconds:.1f} s")
    return 0


def main(arguments: list[str] | None = None) -> int:
    """Run the tool and return its exit status."""
    options = _options(arguments)
    return output.guarded(lambda: run(options))


if __name__ == "__main__":
    sys.exit(main())
