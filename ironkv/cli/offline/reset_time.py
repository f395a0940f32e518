"""The option `--reset-time`, which sets the cluster clock back while a tool creates a new cluster.

If the clocks of the machines were once far ahead, the timestamps in the log are ahead too. Within one log,
time never goes backwards, because replicas, reads and archives rely on that. So only the tools that start a
new log, `ironkv recover` and `ironkv restore`, can correct the cluster clock.
"""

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
    """Set the keyspace's time back to this machine's. Return the change in ms, or 0 if it was not ahead."""
    ahead_ms = keyspace.stamp_ms - int(clock.wall_ms())
    if ahead_ms <= 0:
        return 0
    keyspace.set_time_back(ahead_ms)
    return ahead_ms
