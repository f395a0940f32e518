"""Job queues, sessions and chat servers behind `ironkv proxy`, while nodes are killed."""

import argparse
import statistics
import sys
import time

from ironkv.testing import Cluster
from tests import fork_server
from tests.applications import campaign, catalog


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.applications", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(catalog.ALL)} (all)")
    parser.add_argument("--kills", type=int, default=40, help="with stops and transfers (40)")
    parser.add_argument("--interval", type=float, default=0.1, help="seconds between two jobs (0.1)")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    asked = parser.parse_args()
    if unknown := set(asked.names) - set(catalog.ALL):
        parser.error(f"no application is named {unknown.pop()}")
    names = asked.names or catalog.ALL
    chosen = {name: catalog.ALL[name] for name in names}
    if chosen.keys() - catalog.JOB_QUEUES.keys() - catalog.FROM_GUIDES.keys():
        catalog.install()
    fork_server.install()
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


if __name__ == "__main__":
    sys.exit(main())
