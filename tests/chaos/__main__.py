"""`tools/chaos`: real nodes and disks under random faults, then a check of every reply to a client.

Each of five hosts gets a network namespace on a bridge, and three of them have a node at first. The run
creates and removes all of this, and does not touch the machine's own network. A seed chooses one or two
faults at a time:

- `kill -9` of the leader, of another node or of all nodes, and SIGSTOP for longer than a lease.
- An isolated node, a broken link, a split into halves, or a node that can only send or only receive.
- Calls of fsync that take 5 to 1,500 ms longer or fail, and wall clocks that jump by half a second or by
  eleven days. The preloaded library `weather.c` causes both.
- Transfers of leadership, nodes that join with an empty disk, and the removal of dead or running nodes.

Six clients send commands to any node, and record every reply. After the faults, all nodes must have the same
log within a minute, their directories must verify, and the history of each key must be linearizable.

Delay and loss of packets are left to the simulation, and full disks to `tests.storage`.
"""

import argparse
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import wait_for
from tests.chaos import lasting_faults
from tests.chaos.clients import Load
from tests.chaos.faults import Faults
from tests.chaos.hosts import Hosts, build_weather
from tests.chaos.network import Network, NotAllowed
from tests.sim.checks import Violation

PROGRESS_S = 60.0
"""Seconds after the last fault within which all members must follow one leader."""


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    seed = options.seed if options.seed is not None else int(time.time())
    directory = Path(tempfile.mkdtemp(prefix="ironkv-chaos-"))
    try:
        if options.liveness is not None:
            return _check_liveness(directory, options, seed)
        build_weather(directory)
        with Network(options.hosts) as network:
            network.enter()
            run = Run(network, directory, options, seed)
            try:
                run.go()
                run.judge()
            except (Violation, AssertionError, ExceptionGroup) as error:
                found = error.exceptions if isinstance(error, ExceptionGroup) else [error]
                print(f"\n✗ {'; '.join(map(repr, found))}\n{directory} is kept")
                print(f"again: tools/chaos --seed {seed} --minutes {options.minutes:g}")
                print(f"values from clients' caches: {run.load.cache_record}")
                options.keep = True
                return 1
            finally:
                run.hosts.close()
            run.report()
            return 0
    except NotAllowed as error:
        print(f"NOT RUN: {error}")
        return 77
    finally:
        if not options.keep:
            shutil.rmtree(directory, ignore_errors=True)


def _check_liveness(directory: Path, options: argparse.Namespace, seed: int) -> int:
    """Run each chosen fault that stays, also after one has failed. Return the exit status."""
    began = time.monotonic()

    def say(line: str) -> None:
        if not options.quiet:
            print(f"{time.monotonic() - began:8.2f}  {line}", flush=True)

    status = 0
    for name in options.liveness or lasting_faults.FAULTS:
        try:
            longest_s = lasting_faults.run(name, directory / name, options.clients, seed, say)
        except (Violation, AssertionError, ExceptionGroup, OSError, ErrorReply) as error:
            print(f"✗ {name}: {error!r}\n{directory / name} is kept")
            print(f"again: tools/chaos --seed {seed} --liveness {name}", flush=True)
            options.keep = True
            status = 1
        else:
            print(f"✓ {name}: new clients were served within {longest_s:.1f} s", flush=True)
    return status


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="tools/chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=1.0, help="of trouble (1)")
    parser.add_argument("--seed", type=int, help="of what happens, though not of when: this is no simulation")
    parser.add_argument("--clients", type=int, default=6)
    parser.add_argument("--caches", type=int, default=4, help="clients that also cache what they read (4)")
    parser.add_argument("--hosts", type=int, default=5, help="three are members at first (5)")
    parser.add_argument(
        "--liveness",
        nargs="*",
        choices=lasting_faults.FAULTS,
        metavar="FAULT",
        help="instead, inject faults that stay, and check that new clients are served. By default, all of: "
        + ", ".join(lasting_faults.FAULTS),
    )
    parser.add_argument("--keep", action="store_true", help="keep the nodes' directories and logs")
    parser.add_argument("--quiet", action="store_true", help="tell only the end")
    return parser


class Run:
    def __init__(self, network: Network, directory: Path, options: argparse.Namespace, seed: int) -> None:
        self._options = options
        self._seed = seed
        self._began = time.monotonic()
        self.hosts = Hosts(options.hosts, network, directory)
        self.load = Load(options.clients, options.caches, network.addresses, seed)
        self.faults = Faults(self.hosts, seed, self._say)
        self._trouble = (0.0, 0.0)

    def _say(self, line: str) -> None:
        if not self._options.quiet:
            print(f"{time.monotonic() - self._began:8.2f}  {line}", flush=True)

    def go(self) -> None:
        """Start the nodes, inject faults, end the faults, and wait for progress."""
        for host in self.hosts.members:
            host.start()
        self.hosts.found()
        wait_for(self.hosts.level, "a cluster", PROGRESS_S, 0.1)
        clients = threading.Thread(target=self.load.run)
        clients.start()
        began = time.monotonic()
        try:
            self.faults.run(began + 60 * self._options.minutes)
        finally:
            self._trouble = began, time.monotonic()
            try:
                self.hosts.calm_down()
                time.sleep(1.0)
            finally:  # else the thread of the clients would keep this process alive
                self.load.stop()
                clients.join(60)
        if self.load.failures:
            raise self.load.failures[0]
        wait_for(self.hosts.level, "all members level, now that the trouble is over", PROGRESS_S, 0.1)
        self.load.read_all()
        self._compare()

    def _compare(self) -> None:
        """Check that all members end at the same entry and that their directories agree."""
        members = self.hosts.members
        for host in members:
            host.terminate()
        for host in members:
            host.stop(grace=30.0)
        directories = [str(host.data_dir) for host in members]
        tool = [sys.executable, "-m", "ironkv.cli", "verify", "--json", *directories]
        found = subprocess.run(tool, capture_output=True, text=True, check=False)
        if found.returncode != 0:
            raise Violation(f"the directories do not verify, or differ:\n{found.stdout}{found.stderr}")

    def judge(self) -> None:
        self._say(f"judging {len(self.load.record.history):,} operations")
        self.load.record.history.check()

    def report(self) -> None:
        record = self.load.record
        history = self.load.record.history
        caches = self.load.cache_record
        faults = self.faults
        outages = [
            after - moment for moment in faults.leader_kills if (after := record.next_ack(moment)) is not None
        ]
        rows = {
            "seed": self._seed,
            "minutes of trouble": round((self._trouble[1] - self._trouble[0]) / 60, 1),
            "operations": f"{len(history):,} on {history.judged:,} keys; " + _counts(record.outcomes),
            "troubles": _counts(faults.counts),
            "longest time without an acknowledged write": f"{record.longest_outage(*self._trouble):.2f} s",
            "kill -9 of the leader to the next write": (
                f"median {statistics.median(outages):.2f} s, worst {max(outages):.2f} s of {len(outages)}"
                if outages
                else "never with all else well"
            ),
            "values from clients' caches": caches,
            "violations": 0,
            "keys with too many open ends to judge": history.undecided,
        }
        width = max(map(len, rows))
        print()
        for name, value in rows.items():
            print(f"{name:<{width}}  {value}")


def _counts(counter: dict[str, int]) -> str:
    return ", ".join(
        f"{count:,} {name}" for name, count in sorted(counter.items(), key=lambda each: -each[1])
    )


if __name__ == "__main__":
    sys.exit(main())
