"""Shards on real processes: growth under kills, times, and the clients of Redis Cluster.

Without a row, all run. The exit status is 1 if a limit is missed. Times need a machine without other work.
"""

import argparse
import signal
import sys

from tests.modules.shards.campaign import growth, libraries, timing

ROWS = {
    "pause": (timing.pause, 200_000),
    "rate": (timing.rate, 200_000),
    "cost": (timing.cost, 0),
    "clients": (libraries.run, 100_000),
    "growth": (growth.run, 1_000_000),
}
"""Function of each row, and its default number of keys."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.modules.shards.campaign", description=__doc__)
    parser.add_argument("row", nargs="?", choices=ROWS)
    parser.add_argument("--keys", type=int)
    parser.add_argument("--kills", type=int, default=40, help="growth: leaders to depose during moves (40)")
    parser.add_argument("--rate", type=int, default=2_000, help="growth: maximum writes per second (2000)")
    parser.add_argument("--nodes", type=int, default=1, help="cost: nodes of each shard (1)")
    parser.add_argument("--rounds", type=int, default=9, help="cost: runs of each load (9)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that all servers are stopped
    reached = []
    for name in [options.row] if options.row else ROWS:
        print(f"== {name}", flush=True)
        run, keys = ROWS[name]
        reached.append(run(argparse.Namespace(**{**vars(options), "keys": options.keys or keys})))
    return 0 if all(reached) else 1


if __name__ == "__main__":
    sys.exit(main())
