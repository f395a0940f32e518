"""`ironkv snapshot`: take snapshots now, one node after the other."""

from __future__ import annotations

import argparse
import time

from ironkv.cli import output
from ironkv.cli.online.connection import access, add_options
from ironkv.client.connection import Client, ErrorReply, maps

TIMEOUT_S = 600.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--all", action="store_true", help="take one on every node, one after the other")
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Take snapshots one at a time, because simultaneous ones would slow down the whole cluster."""
    way = access(options)
    if not options.all:
        with way.connect(timeout=TIMEOUT_S) as client:
            _take(client, f"{way.host}:{way.port}")
        return 0
    with way.connect() as client:
        members = maps(client.call("RAFT", "MEMBERS"))
    for each in members:
        with way.connect(each["host"], each["port"], each["id"], TIMEOUT_S) as client:
            _take(client, str(each["id"]))
    return 0


def _take(client: Client, name: str) -> None:
    began = time.monotonic()
    while True:
        try:
            client.call("RAFT", "SNAPSHOT")
            break
        except ErrorReply as error:  # a snapshot in progress lacks the newest writes: take another one
            if "in progress" not in str(error) or time.monotonic() - began > TIMEOUT_S:
                raise
        time.sleep(0.2)
    output.out.print(f"{name}: snapshot taken in {time.monotonic() - began:.1f} s", markup=False)
