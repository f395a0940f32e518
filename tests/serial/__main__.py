"""Command that runs the serial oracle on real nodes, round after round. See `--help`."""

import argparse
import itertools
import random
import sys
import time

from tests.programs import REDIS
from tests.serial import real_nodes, server
from tests.sim.checks import Violation

ROUND_S = 15.0


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.serial", description="Three real nodes under kills, compared with one Redis."
    )
    parser.add_argument(
        "--minutes", type=float, default=1, metavar="M", help="begin no round after M minutes"
    )
    parser.add_argument("--first", type=int, metavar="SEED", help="seed of the first round (else any)")
    asked = parser.parse_args()
    first = asked.first if asked.first is not None else random.SystemRandom().randrange(1 << 40)
    until = time.monotonic() + 60 * asked.minutes
    with server.running(REDIS.find()) as redis:
        if redis is None:
            sys.exit(f"no {REDIS} here ({REDIS.how_to_install})")
        for seed in itertools.count(first):
            try:
                tally = real_nodes.run(seed, ROUND_S, redis)
            except Violation as violation:
                print(f"seed {seed}: {violation}")
                return 1
            print(
                f"seed {seed}: {tally.operations:,} operations, {tally.compared:,} replies equal to Redis's, "
                f"{tally.unknown:,} unknown, {tally.entries:,} entries, {tally.faults} faults",
                flush=True,
            )
            if time.monotonic() > until:
                break
    return 0


if __name__ == "__main__":
    sys.exit(main())
