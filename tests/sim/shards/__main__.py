"""Command that runs many seeds, or replays one. See `--help`."""

import argparse
import gc
import logging
import random
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from itertools import count, islice
from pathlib import Path
from typing import Any

from tests.sim import proxy_waits
from tests.sim.shards import cluster
from tests.sim.shards.faults import FAULTS, STEPS

FAILED = Path(__file__).parent / "failed_seeds.txt"
FAILURES = Path("build/failed_shard_seeds.txt")
COMMAND = "python -m tests.sim.shards"


def replay(seed: int) -> int:
    """Run one seed, and print its trace and the log lines of the nodes."""
    logging.basicConfig(stream=sys.stdout, format="           log: %(message)s")
    try:
        run = cluster.run(seed, trace=True)
    except Exception:
        traceback.print_exc(file=sys.stdout)
        return 1
    print(f"no violation; mark {run.mark:08x}")
    return 0


def many(seeds: Sequence[int], minutes: float, failures: Path, *, only_one: bool) -> int:
    """Run seeds until the time is reached. Each one that fails is appended to `failures`."""
    counts: Counter[Any] = Counter()
    waits: Counter[str] = Counter()
    began = time.monotonic()
    runs = 0
    failed = 0
    mark = 0
    gc.freeze()
    for seed in seeds:
        runs += 1
        try:
            run = cluster.run(seed)
        except Exception as error:
            failed += 1
            violation = f"{type(error).__name__}: {error}".splitlines()[0]
            print(f"seed {seed}: {violation[:500]}\n  replay: {COMMAND} --replay {seed}", flush=True)
            failures.parent.mkdir(parents=True, exist_ok=True)
            with failures.open("a") as file:
                print(f"{seed}  # {violation[:200]}", file=file)
        else:
            counts += run.counts
            waits += run.waits
            mark = run.mark
        if runs % 500 == 0:
            print(f"{runs:,} runs, {failed} with a violation", flush=True)
        if (failed and only_one) or time.monotonic() > began + 60 * minutes:
            break
    print(f"{'':13}", *(f"{step:>9}" for step in STEPS))
    for fault in FAULTS:
        print(f"{fault:13}", *(f"{counts[step, fault]:9,}" for step in STEPS))
    print(proxy_waits.report(waits))
    events = ", ".join(f"{counts[name]:,} {name}" for name in sorted(filter(str.__instancecheck__, counts)))
    print(f"{runs:,} runs, {failed} with a violation; {events}")
    print(f"{time.process_time() / runs:.2f} s of CPU time for each run; the last has the mark {mark:08x}")
    return 1 if failed else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog=COMMAND, description="Shards in virtual time, from seeds.")
    parser.add_argument("--seeds", type=int, default=100, metavar="N", help="how many runs (100)")
    parser.add_argument(
        "--minutes", type=float, default=float("inf"), metavar="M", help="stop after M minutes"
    )
    parser.add_argument("--first", type=int, metavar="SEED", help="where to begin (else anywhere)")
    parser.add_argument("--proxy", action="store_true", help="run only seeds that have a proxy")
    parser.add_argument("--failed", action="store_true", help="run the seeds that have failed")
    parser.add_argument("--replay", type=int, metavar="SEED", help="one run, with its trace")
    parser.add_argument(
        "--failures", type=Path, default=FAILURES, metavar="FILE", help=f"list of failing seeds ({FAILURES})"
    )
    parser.add_argument("-x", action="store_true", help="stop at the first violation")
    asked = parser.parse_args()
    if asked.replay is not None:
        return replay(asked.replay)
    first = asked.first if asked.first is not None else random.SystemRandom().randrange(1 << 40)
    seeds: Sequence[int] = range(first, first + asked.seeds)
    if asked.proxy:
        seeds = [*islice(filter(cluster.has_proxy, count(first)), asked.seeds)]
    if asked.failed:
        seeds = [int(line.split()[0]) for line in FAILED.read_text().splitlines() if line[0] != "#"]
    print(f"from seed {seeds[0]} on", flush=True)
    return many(seeds, asked.minutes, asked.failures, only_one=asked.x)


if __name__ == "__main__":
    sys.exit(main())
