"""Search for the requests that exceed their estimates most, with fresh seeds: `python -m tests.rows`."""

from __future__ import annotations

import argparse
import logging
import random
import sys
import tempfile
import time
from functools import partial
from itertools import count
from pathlib import Path

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import Command, every
from tests.rows import direct, search
from tests.rows.data import LARGE, SMALL, Data
from tests.rows.limits import NO_EXCESS, Excess
from tests.rows.requests import Requests
from tests.rows.served import Served, serving

STEPS = 40
"""Requests for each row in one round, for each of the three kinds of tests."""
SHOWN = 25


class Search:
    """The worst request of each row so far, for its handler and for the node."""

    def __init__(self, served: Served) -> None:
        self._served = served
        self._small = Data(SMALL)
        self._large = Data(LARGE)
        self.worst: dict[tuple[str, str], Excess] = {}

    def step(self, row: Command, seed: int) -> None:
        """Continue the search for one row. Raises what a hook, the handler or the node must not raise."""
        requests = Requests(row, self._small, seed)
        direct.call_hooks(row, self._small, requests.drawn(STEPS))
        self._served.prepare(row)
        self._climb("node", requests, partial(self._served.excess, row))
        self._served.finish(row)
        if direct.runs_alone(row):
            self._large.restore_all()
            self._climb("handler", Requests(row, self._large, seed), partial(direct.excess, row, self._large))

    def _climb(self, kind: str, requests: Requests, measure: search.Measure) -> None:
        name = requests.row.name, kind
        worst = search.climb(requests, measure, STEPS, self.worst.get(name, NO_EXCESS))
        if worst.ratio > 1:
            worst = search.worst_confirmed(requests.row, [worst.args], measure)
        self.worst[name] = worst


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.rows", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="COMMAND", help="such as ZADD or 'ACL|SETUSER' (else all)")
    parser.add_argument("--minutes", type=float, default=0, help="begin no round after this time")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="seed of the first round")
    options = parser.parse_args()
    logging.getLogger().setLevel(logging.ERROR)
    rows = [row for row in every() if row.name in options.rows or not options.rows]
    ends_at = time.monotonic() + 60 * options.minutes
    with tempfile.TemporaryDirectory() as path, serving(Path(path)) as served:
        found = Search(served)
        for seed in count(options.seed):
            print(f"seed {seed}", flush=True)
            for row in rows:
                found.step(row, seed)
            if time.monotonic() >= ends_at:
                break
    ranked = sorted(found.worst.values(), reverse=True)
    failures = sum(excess.ratio > 1 for excess in ranked)
    print(*ranked[: failures + SHOWN], sep="\n")
    print(f"{failures} requests exceed their limits")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
