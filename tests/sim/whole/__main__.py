"""Command that runs many seeds, or replays one. See `--help`."""

import argparse
import contextlib
import logging
import os
import random
import re
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from multiprocessing import get_context
from multiprocessing.queues import Queue
from pathlib import Path

from tests.modules.feeds.trials import REFUSED, TRIALS
from tests.programs import REDIS
from tests.serial import server
from tests.sim import proxy_waits
from tests.sim.whole import branches, cluster, pairs, seeds

SECONDS_A_RUN = (cluster.STORM_MS + cluster.CALM_MS + 1500) / 1000
"""Simulated seconds in one run."""
FAILURES = Path("build/failed_seeds.txt")


@dataclass
class Tally:
    """Counts of events in one run or in many."""

    runs: int = 0
    entries: int = 0
    operations: int = 0
    leaders: int = 0
    snapshots: int = 0
    disks_lost: int = 0
    changes: int = 0
    orders: int = 0
    undecided: int = 0
    evicted: int = 0
    cache_hits: int = 0
    compared: int = 0
    records: int = 0
    marks: int = 0
    """Sum of the checksums of what clients were sent. Equal runs have equal sums."""
    trials: Counter[str] = field(default_factory=Counter)
    """Successful trials of change feeds, by command."""
    met: Counter[pairs.Pair] = field(default_factory=Counter)
    """Number of runs in which two mechanisms were active at once."""
    waits: Counter[str] = field(default_factory=Counter)
    """Waits that the proxy's clients have entered, by name."""
    backlog: Counter[str] = field(default_factory=Counter)
    """What has happened while a job queue filled the memory."""

    def __add__(self, other: Tally) -> Tally:
        return Tally(*(a + b for a, b in zip(vars(self).values(), vars(other).values(), strict=True)))


def one(seed: int, redis: Path | None, *, finds_pairs: bool) -> tuple[int, str | None, Tally]:
    """Run one seed. Return the seed, the violation (or None), and the counts."""
    try:
        run = cluster.run(seed, redis=redis, finds_pairs=finds_pairs)
    except Exception as error:
        return seed, f"{type(error).__name__}: {error}", Tally(runs=1)
    checks = run.checks
    tally = Tally(
        1,
        len(checks.log),
        len(checks.history),
        len(checks.leaders),
        run.snapshots,
        run.wiped + run.damaged,
        len(checks.configurations) - 1,
        run.orders_done,
        checks.history.undecided,
        run.evicted,
        run.cache_hits,
        run.serial.compared if run.serial else 0,
        run.feeds.records if run.feeds else 0,
        run.mark,
        run.feeds.trials if run.feeds else Counter(),
        Counter(run.pairs),
        run.waits,
        run.backlog_counts,
    )
    return seed, None, tally


class Pathless(logging.Formatter):
    """Formatter that removes the temporary directory, so that two replays of a seed have the same output."""

    def format(self, record: logging.LogRecord) -> str:
        return re.sub(r"\S*/ironkv-sim-\w+", "", super().format(record))


def replay(seed: int) -> int:
    """Run one seed, and print its trace and the log lines of the nodes."""
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(Pathless("           log: %(message)s"))
    logging.basicConfig(handlers=[handler])
    try:
        with server.running(REDIS.find()) as redis:
            run = cluster.run(seed, trace=True, redis=redis)
    except Exception:
        traceback.print_exc(file=sys.stdout)
        return 1
    print(f"no violation; {len(run.checks.log)} entries; the run's mark is {run.mark:08x}")
    return 0


def work(
    share: Sequence[int],
    until: float,
    results: Queue[tuple[int, str | None, Tally] | None],
    measure: bool,
    finds_pairs: bool,
) -> None:
    """Run seeds, each in a new process: statistics, caches and the Lua state would carry over to the next."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that its redis-server ends, too

    def alone(seed: int, redis: Path | None) -> None:
        with branches.measured() if measure else contextlib.nullcontext():
            results.put(one(seed, redis, finds_pairs=finds_pairs))

    with server.running(REDIS.find()) as redis:
        for seed in share:
            if time.monotonic() > until:
                break
            process = get_context("fork").Process(target=alone, args=(seed, redis), daemon=True)
            process.start()
            process.join()
            if process.exitcode:
                results.put((seed, f"its process has ended with status {process.exitcode}", Tally(runs=1)))
    results.put(None)


def many(
    chosen: Sequence[int],
    minutes: float,
    jobs: int,
    failures: Path,
    *,
    only_one: bool,
    measure: bool,
    finds_pairs: bool,
) -> int:
    """Run the chosen seeds, until the time is reached.

    Each seed that fails is appended to `failures`, as a line for `failed_seeds.txt`.
    """
    started = said = time.monotonic()
    failed: list[int] = []
    total = Tally()
    context = get_context("fork")
    results: Queue[tuple[int, str | None, Tally] | None] = context.Queue()
    processes = [
        context.Process(
            target=work,
            args=(chosen[job::jobs], started + minutes * 60, results, measure, finds_pairs),
        )
        for job in range(jobs)
    ]
    for process in processes:
        process.start()
    ended = 0
    while ended < jobs:
        result = results.get()
        if result is None:
            ended += 1
            continue
        seed, violation, tally = result
        total += tally
        if violation is not None:
            failed.append(seed)
            print(f"seed {seed}: {violation}\n  replay: ./tools/sim --replay {seed}", flush=True)
            failures.parent.mkdir(parents=True, exist_ok=True)
            with failures.open("a") as file:
                print(f"{seed}  # {violation.splitlines()[0][:200]}", file=file)
            if only_one:
                for process in processes:
                    process.terminate()
                break
        now = time.monotonic()
        if now - said >= (2 if sys.stdout.isatty() else 60):
            said = now
            report(total, len(failed), now - started, end="\r" if sys.stdout.isatty() else "\n")
    for process in processes:
        process.join()
    print(proxy_waits.report(total.waits))
    report(total, len(failed), time.monotonic() - started)
    if total.backlog:
        print("with a full queue:", ", ".join(f"{count:,} {what}" for what, count in total.backlog.items()))
    if total.trials:
        rarest = min(sorted({trial.name for trial in TRIALS} - {REFUSED}), key=total.trials.__getitem__)
        print(
            f"{total.trials.total():,} successful trials of {len(total.trials)} writing commands; "
            f"the fewest are {total.trials[rarest]:,}, of {rarest}"
        )
    if finds_pairs:
        pairs.report(total.met)
    if failed:
        print(f"the seeds that failed are in {failures}")
    return 1 if failed else 0


def report(total: Tally, failed: int, seconds: float, end: str = "\n") -> None:
    speed = total.runs * SECONDS_A_RUN / max(seconds, 0.001)
    print(
        f"{total.runs:,} runs, {failed} with a violation; {total.entries:,} entries, "
        f"{total.operations:,} operations ({total.undecided} keys not judged), "
        f"{total.leaders:,} leaders, {total.snapshots:,} snapshots, "
        f"{total.disks_lost:,} disks lost, {total.changes:,} changes of members "
        f"({total.orders:,} orders done), {total.evicted:,} keys evicted, "
        f"{total.cache_hits:,} cached values compared, {total.compared:,} replies equal to Redis's; "
        f"{total.records:,} records of changes; mark {total.marks & 0xFFFFFFFF:08x}; "
        f"{seconds:.0f} s, {speed:.0f} times real time",
        end=end,
        flush=True,
    )


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="tools/sim", description="Whole clusters in virtual time, from seeds."
    )
    parser.add_argument("--seeds", type=int, default=1_000_000_000, metavar="N", help="how many runs")
    parser.add_argument("--minutes", type=float, default=0, metavar="M", help="stop after M minutes")
    parser.add_argument("--first", type=int, metavar="SEED", help="where to begin (else anywhere)")
    parser.add_argument(
        "--failed", action="store_true", help="run the seeds that have failed; with --seeds, the newest"
    )
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes (else one per core)")
    parser.add_argument("--replay", type=int, metavar="SEED", help="one run, with its trace")
    parser.add_argument(
        "--failures", type=Path, default=FAILURES, metavar="FILE", help=f"list of failing seeds ({FAILURES})"
    )
    parser.add_argument(
        "--feeds", action="store_true", help="only clients of change feeds, with every writing command"
    )
    parser.add_argument("--coverage", action="store_true", help="list the branches that no run has reached")
    parser.add_argument("--pairs", action="store_true", help="count the runs in which two mechanisms meet")
    parser.add_argument("-x", action="store_true", help="stop at the first violation")
    asked = parser.parse_args()
    if REDIS.find() is None:
        print(f"no {REDIS} here, so the serial oracle judges nothing ({REDIS.how_to_install})")
    if asked.replay is not None:
        return replay(asked.replay)
    first = asked.first if asked.first is not None else random.SystemRandom().randrange(1 << 40)
    if asked.feeds and first < seeds.FEED_HISTORIES:
        first += seeds.FEED_HISTORIES
    chosen = seeds.FAILED[-asked.seeds :] if asked.failed else range(first, first + asked.seeds)
    minutes = asked.minutes or (float("inf") if len(chosen) < 1_000_000_000 else 1)
    print(f"from seed {chosen[0]} on, {asked.jobs} processes")
    if asked.coverage:
        branches.forget()
    status = many(
        chosen,
        minutes,
        asked.jobs,
        asked.failures,
        only_one=asked.x,
        measure=asked.coverage,
        finds_pairs=asked.pairs,
    )
    if asked.coverage:
        branches.report()
    return status


if __name__ == "__main__":
    sys.exit(main())
