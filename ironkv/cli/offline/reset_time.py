"""The option `--reset-time`: set the time of a state back when it becomes that of a new cluster.

Within one log, the time never goes back: replicas, reads and archives rely on that. So only the tools that
begin a new history can undo what a clock far ahead has done.
"""

from __future__ import annotations

import argparse

from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.system import clock


def add_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--reset-time",
        action="store_true",
        help="if the cluster clock is ahead, set it back to this machine's time; keys keep their "
        "remaining TTL",
    )


def apply(keyspace: Keyspace) -> int:
    """Set the time of a state back to that of this machine. Return by how many ms; 0 if it is not ahead."""
    ahead_ms = keyspace.stamp_ms - int(clock.wall_ms())
    if ahead_ms <= 0:
        return 0
    keyspace.set_time_back(ahead_ms)
    return ahead_ms
