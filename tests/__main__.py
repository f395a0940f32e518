"""Test runner of `tools/test`: some tiers of the suite in parallel, or the nightly campaigns.

No process that a test starts outlives the run, even if pytest crashes or is interrupted. Orphaned processes
become children of the runner (PR_SET_CHILD_SUBREAPER), which kills them before it exits. Only Linux supports
this.
"""

import contextlib
import ctypes
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import FrameType

ROOT = Path(__file__).resolve().parents[1]
COVERAGE = ROOT / "build" / "coverage"
PR_SET_CHILD_SUBREAPER = 36
GRACE_S = 15
"""Seconds that an interrupted pytest has to unmount disks and to remove network namespaces."""

PYTEST = (sys.executable, "-m", "pytest", "-rfE")
IN_PARALLEL = ("-n", str(os.cpu_count() or 1))
"""One worker for each core. The suite computes, so more workers would only starve its real nodes."""
EACH_CHANGE = (*IN_PARALLEL, "--tiers=logic,lint,smoke", "-m", "not nightly and not slow")
"""What every change must pass. CI runs it in two parts: `SHORT_RUN`, and then `EXTENDED`."""
SHORT_RUN = (*EACH_CHANGE[:-1], f"{EACH_CHANGE[-1]} and not extended")
EXTENDED = (*EACH_CHANGE[:-1], f"{EACH_CHANGE[-1]} and extended")
LEFT_OUT = """\
This short run leaves out the slower tests and most tests of the optional modules: --extended runs those.
./tools/test --all runs both parts, and adds the slowest tests and the system tests with real processes."""
WHOLE_SUITE = (*IN_PARALLEL, "--tiers=logic,lint,smoke,system", "-m", "not nightly")
ALONE = "tests/long_run/test_short_run.py"
"""Tests that `--all` runs last. Their nodes have ten times the usual share of the CPU, and starve others."""
LIVE_REDIS = {"IRONKV_LIVE_REDIS": "1"}
"""Environment in which the tests of commands ask a real Redis instead of its recorded answers."""
QUICK = (
    "tests/state/commands", "tests/state/keyspace", "tests/state/types", "tests/raft", "tests/resp",
    "tests/state/lua", "tests/modules/json",
    "tests/features/management", "tests/features/cluster", "tests/storage/snapshots",
    *(str(path.relative_to(ROOT)) for path in sorted(Path(__file__).parent.glob("test_*.py"))),
)  # fmt: skip
LONG = (
    "real_sizes", "other_hash_seeds", "equally_likely", "bytes_are_those_of_redis", "replies_as_in_redis",
    "alike", "calendar", "large", "test_state_machine", "hostile", "match_as_in_c",
)  # fmt: skip
"""Parts of the names of tests that take seconds. `--quick` leaves these tests out."""

LONG_RUN = (sys.executable, "-m", "tests.long_run")
NIGHT = {
    "whole nodes in virtual time, fresh seeds": ("tools/sim", "--minutes", "120"),
    "whole nodes in virtual time, seeds that have failed": ("tools/sim", "--failed"),
    "shards in virtual time, fresh seeds": (sys.executable, "-m", "tests.sim.shards", "--seeds", "5000"),
    "the Raft core in virtual time": (sys.executable, "-m", "tests.sim", "1", "20000"),
    "real nodes under kills, beside one Redis": (sys.executable, "-m", "tests.serial", "--minutes", "60"),
    "real nodes under faults": ("tools/chaos", "--minutes", "35"),
    "faults that stay": ("tools/chaos", "--liveness"),
    "faults that no client may notice": (sys.executable, "-m", "tests.chaos.unnoticed"),
    "applications behind the proxy, under kills": (sys.executable, "-m", "tests.applications"),
    "applications under each fault, beside Redis": (sys.executable, "-m", "tests.applications.table"),
    "job queues that lose a machine": (
        sys.executable, "-m", "tests.applications.sentinel", "--setups", "ironkv",
    ),
    "applications behind two proxies, with growth": (sys.executable, "-m", "tests.applications.growth"),
    "the guides with the newest libraries": ("tools/newest-libraries",),
    "the tests with the oldest libraries": ("tools/oldest-libraries",),
    "change feeds in virtual time": ("tools/sim", "--feeds", "--seeds", "1000"),
    "change feeds under kills": (sys.executable, "-m", "tests.modules.feeds"),
    "a large migration from Redis": (sys.executable, "-m", "tests.modules.migration"),
    "an archive under kills and an absent bucket": (sys.executable, "-m", "tests.modules.archive"),
    "shards that grow and shrink under kills": (sys.executable, "-m", "tests.modules.shards.campaign"),
    "shards beside a Redis Cluster": (sys.executable, "-m", "tests.redis_cluster"),
    "large keys on nodes with little memory": (sys.executable, "-m", "tests.sizes"),
    "an ordinary month in an hour": LONG_RUN,
    "an ordinary month in an hour, with a cache": (*LONG_RUN, "--cache"),
    "the clients of that month against Redis": (*LONG_RUN, "--redis", "--cache", "--minutes", "10"),
    "an upgrade, and an hour of outages with shards": (*LONG_RUN, "--shards"),
    "an hour of partitions, with shards": (sys.executable, "-m", "tests.partitions", "--shards"),
    "an hour of partitions, with JSON, indexes and a feed": (sys.executable, "-m", "tests.partitions"),
    "long tests, benchmarks, upgrades and time limits": ("tools/test", "-m", "nightly"),
    "the Helm chart on a real kubelet": ("tools/kubernetes-test",),
    "planted bugs": ("tools/mutate",),
    "the whole suite with more and fresh examples": ("tools/test", "--all"),
    "the suite without outside programs": (sys.executable, "-m", "tests.without_programs"),
    "every state of the disk in a power cut": ("tools/test", "tests/storage/test_power_cuts.py"),
}  # fmt: skip
MORE = {
    "CI": "", "HYPOTHESIS_PROFILE": "full", "IRONKV_EXAMPLES": "3000",
    "IRONKV_HOSTILE_SCRIPTS": "200", "POWER_CUTS": "100000",
}  # fmt: skip


class Runner:
    """Runs commands one after the other, and kills the processes that each of them leaves."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._interrupted = 0
        with contextlib.suppress(AttributeError):
            ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._interrupt)
        signal.signal(signal.SIGALRM, lambda *_: kill_all())

    def run(self, words: Sequence[str], environment: Mapping[str, str] | None = None) -> int:
        """Run a command and return its exit status."""
        if self._interrupted:
            return 128 + self._interrupted
        self._process = subprocess.Popen(words, cwd=ROOT, env={**os.environ, **(environment or {})})
        status = self._wait(self._process.pid)
        signal.alarm(0)
        kill_all()
        return 128 + self._interrupted if self._interrupted else status

    def _wait(self, pid: int) -> int:
        """Reap ended processes until this child ends, and return its exit status."""
        while True:
            ended, status = os.wait()
            if ended == pid:
                return os.waitstatus_to_exitcode(status)

    def _interrupt(self, number: int, _: FrameType | None) -> None:
        """Interrupt the running command.

        A terminal sends Ctrl-C to all its processes. Any other signal reaches only this process, which then
        sends SIGINT to the others.
        """
        if not self._interrupted and number != signal.SIGINT:
            for pid in [*descendants()]:
                with contextlib.suppress(ProcessLookupError):
                    if os.getpgid(pid) == os.getpgid(0):
                        os.kill(pid, signal.SIGINT)
        self._interrupted = number
        signal.alarm(GRACE_S)


def descendants() -> Iterator[int]:
    """Yield the process ids of all descendants of this process."""
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            state, parent = path.read_text().rpartition(")")[2].split()[:2]
            if state != "Z":
                children.setdefault(int(parent), []).append(int(path.parent.name))
    left = [os.getpid()]
    while left:
        below = children.get(left.pop(), [])
        yield from below
        left += below


def kill_all() -> None:
    """Kill all descendants, and repeat until none is left: a process may start another before it dies."""
    while pids := [*descendants()]:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)


def measure_coverage(runner: Runner, words: list[str]) -> int:
    """Run the tests of each change, or pytest with `words`, and report the branches that they have taken.

    A failed test is no error here, because time limits may not hold in the slower, traced processes.
    """
    coverage = (sys.executable, "-m", "coverage")
    pytest = (*coverage, "run", *PYTEST[1:])
    shutil.rmtree(COVERAGE, ignore_errors=True)
    runner.run([*pytest, *(words or EACH_CHANGE)])
    for step in (["combine"], ["json", "-o", f"{COVERAGE}/all.json"], ["html", "-d", f"{COVERAGE}/html"]):
        if status := runner.run([*coverage, *step, "--quiet"]):
            return status
    totals = json.loads((COVERAGE / "all.json").read_text())["totals"]
    summary = ", ".join(
        f"{100 * totals[covered] / totals[f'num_{kind}']:.1f} % of {totals[f'num_{kind}']:,} {kind}"
        for covered, kind in (("covered_branches", "branches"), ("covered_lines", "statements"))
    )
    (COVERAGE / "summary.txt").write_text(f"{summary}\n")
    print(f"{summary}; details: build/coverage/html/index.html")
    return 0


def main(words: list[str]) -> int:
    os.environ.setdefault("HYPOTHESIS_PROFILE", "ci")
    runner = Runner()
    began = time.monotonic()
    match words:
        case []:
            statuses = [runner.run([*PYTEST, *SHORT_RUN])]
            print(LEFT_OUT)
        case ["--extended"]:
            statuses = [runner.run([*PYTEST, *EXTENDED])]
        case ["--all"]:
            statuses = [
                runner.run([*PYTEST, *WHOLE_SUITE, f"--ignore={ALONE}"], LIVE_REDIS),
                runner.run([*PYTEST, ALONE]),
            ]
        case ["--coverage", *rest]:
            statuses = [measure_coverage(runner, rest)]
        case ["--campaigns"]:
            print(json.dumps([*NIGHT]))
            return 0
        case ["--quick", *rest]:
            short_tests = [
                "--tiers=logic,lint",
                "-m",
                "not nightly and not slow",
                "-k",
                f"not ({' or '.join(LONG)})",
            ]
            statuses = [
                runner.run(
                    [*PYTEST, *IN_PARALLEL, *short_tests, *QUICK, *rest],
                    {"IRONKV_EXAMPLES": "10", "HYPOTHESIS_PROFILE": "quick"},
                )
            ]
        case ["--nightly", *names]:
            if unknown := set(names) - set(NIGHT):
                sys.exit(f"no campaign is named {unknown.pop()!r}: --campaigns lists them")
            statuses = []
            for name in names or NIGHT:
                command = NIGHT[name]
                print(f"\n== {name}: {' '.join(command)}", flush=True)
                statuses.append(runner.run(command, MORE))
        case _:
            return runner.run([*PYTEST, *words])
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = time.monotonic() - began
    worked = used.ru_utime + used.ru_stime
    print(f"{seconds:.0f} s in all, and {worked:.0f} s of CPU time", flush=True)
    return next((status for status in statuses if status), 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
