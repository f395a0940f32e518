"""`ironkv snapshot`: take snapshots now, one node after the other."""

import argparse
import time
from dataclasses import replace
from functools import partial

from ironkv.admin.client.connection import maps
from ironkv.admin.client.shard_status import status_of
from ironkv.admin.client.snapshot_wait import SnapshotWait
from ironkv.cli import arguments, output
from ironkv.cli.online.connection_options import access_from, add_options


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--all", action="store_true", help="take a snapshot on every node, one at a time")
    arguments.add_json(parser)
    arguments.add_quiet(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Take snapshots one at a time, because simultaneous ones would slow down the whole cluster."""
    access = access_from(options)
    nodes = {f"{access.host}:{access.port}": access}
    with access.connect() as client:
        members = maps(client.call("RAFT", "MEMBERS"))
        status = status_of(client) if options.all else None
    if options.all and status is not None and status.in_map:
        nodes = {
            f"{shard.name}/{each.id}": replace(access, host=each.host, port=each.port, name=each.id)
            for shard in status.shards
            for each in shard.members
        }
    elif options.all:
        nodes = {
            each["id"]: replace(access, host=each["host"], port=each["port"], name=each["id"])
            for each in members
        }
    taken = []
    for name, node in nodes.items():
        with node.connect() as client, output.progress(options.quiet) as report:
            began = time.monotonic()
            report_share = partial(report, f"taking a snapshot on {name}")
            report_share(0.0)
            SnapshotWait(node, report_share).call(client, "RAFT", "SNAPSHOT")
            seconds = time.monotonic() - began
        taken.append({"node": name, "seconds": round(seconds, 3)})
        if not options.json:
            output.line(f"{name}: snapshot taken in {seconds:.1f} s")
    if options.json:
        output.as_json(taken)
    return 0
