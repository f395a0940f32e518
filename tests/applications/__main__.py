"""Job queues, sessions and chat servers behind `ironkv proxy`, while nodes are killed."""

from __future__ import annotations

import argparse
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from ironkv.testing import Cluster
from tests import fork_server
from tests.applications import campaign, catalog, outages


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.applications", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(catalog.ALL)} (all)")
    parser.add_argument("--kills", type=int, default=40, help="with stops and transfers (40)")
    parser.add_argument("--interval", type=float, default=0.1, help="seconds between two jobs (0.1)")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--outage", type=float, metavar="S", help="in place of kills: outages of S seconds")
    parser.add_argument("--of", choices=outages.SETUPS, action="append", help="what has the outages (all)")
    asked = parser.parse_args()
    if unknown := set(asked.names) - set(catalog.ALL):
        parser.error(f"no application is named {unknown.pop()}")
    names = asked.names or (catalog.JOB_QUEUES if asked.outage else catalog.ALL)
    chosen = {name: catalog.ALL[name] for name in names}
    if chosen.keys() - catalog.JOB_QUEUES.keys() - catalog.FROM_GUIDES.keys():
        catalog.install()
    fork_server.install()
    if asked.outage:
        return _run_outages(chosen, asked.outage, asked.of or [*outages.SETUPS])
    with Cluster() as cluster:
        verdicts = campaign.run(chosen, cluster, asked.kills, asked.seed, interval_s=asked.interval)
        has_failed = any(each.problems for each in verdicts.values())
        if has_failed:
            campaign.keep_logs([cluster])
    for name, verdict in verdicts.items():
        print(f"{name:16}{verdict}")
    if pauses := [pause for each in verdicts.values() for pause in each.pauses_s]:
        print(f"median pause of all applications: {statistics.median(pauses):.2f} s")
    print(
        "✗ applications have noticed" if has_failed else "✓ no error in any log, and each job was done once"
    )
    return int(has_failed)


def _run_outages(chosen: dict[str, catalog.Application], outage_s: float, setups: list[str]) -> int:
    has_failed = False
    for setup in setups:
        directory = Path(tempfile.mkdtemp(prefix="ironkv-applications-"))
        problems = outages.SETUPS[setup](chosen, outage_s, directory)
        for name, found in problems.items():
            print(f"{name:24}" + ("".join(f"\n    ✗ {each}" for each in found) or "✓"))
        if any(problems.values()):
            print(f"the logs are kept in {directory}")
            has_failed |= setup != "redis"
        else:
            shutil.rmtree(directory)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
