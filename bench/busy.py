"""Elections and client errors while one heavy command occupies a node's event loop.

The cluster has the default Raft timeouts, and every core runs another program at the same time.
"""

import contextlib
import multiprocessing
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from bench.goals import Goal
from ironkv.admin.client.connection import Argument, Client, ErrorReply
from ironkv.testing import Cluster, Node

MIB: Final = 1 << 20
TIMEOUT_S: Final = 60.0
SETTINGS: Final = {"server": {"enable_debug_command": "local"}}
"""Settings that allow DEBUG SLEEP."""
LONGER_WRITES: Final = {"limits": {"max_write_work_ms": 10_000}}
"""Sorting a million elements takes about 5 s on a 2 GHz Xeon, so the default limit would abort some runs."""
ELECTIONS: Final = Goal("elections caused by heavy commands", 0)


@dataclass(frozen=True, slots=True)
class Case:
    """Heavy command. `prepare` builds its data once, `before_each` builds the data that each run consumes."""

    name: str
    command: Callable[[], Sequence[Argument]]
    prepare: Callable[[Client], None] = lambda client: None
    before_each: Callable[[Client], None] = lambda client: None


@dataclass(slots=True)
class Outcome:
    """Effects of all runs of one case. Times are in seconds."""

    took: list[float] = field(default_factory=list)
    longest_wait: float = 0.0
    elections: int = 0
    errors: list[str] = field(default_factory=list)


def _fill(client: Client, commands: Iterator[Sequence[Argument]]) -> None:
    """Send commands in small pipelines: the preparation must not occupy the loop itself."""
    while some := [command for _, command in zip(range(200), commands, strict=False)]:
        for reply in client.pipeline(some):
            if isinstance(reply, ErrorReply):
                raise reply


def _keys(count: int) -> Callable[[Client], None]:
    """Add `count` string keys."""

    def prepare(client: Client) -> None:
        _fill(client, (["MSET", *(word for i in range(at, at + 500) for word in (f"key:{i}", i))]
                       for at in range(0, count, 500)))  # fmt: skip

    return prepare


def _numbers(count: int) -> Callable[[Client], None]:
    """Make a list of `count` unsorted numbers."""

    def prepare(client: Client) -> None:
        client.call("DEL", "numbers")
        starts = range(0, count, 1_000)
        _fill(client, (["RPUSH", "numbers", *(i * 7_919 % 1_000_003 for i in range(at, at + 1_000))]
                       for at in starts))  # fmt: skip

    return prepare


def _zsets(count: int) -> Callable[[Client], None]:
    """Make two sorted sets of `count` members, half of them shared."""

    def prepare(client: Client) -> None:
        for name, offset in (("z1", 0), ("z2", count // 2)):
            client.call("DEL", name)
            _fill(
                client,
                (["ZADD", name, *(word for i in range(at, at + 500) for word in (i * 31 % 10_007, f"m{i}"))]
                 for at in range(offset, offset + count, 500)),
            )  # fmt: skip

    return prepare


def _victims(count: int) -> Callable[[Client], None]:
    """Add the keys that the command will delete."""

    def prepare(client: Client) -> None:
        _fill(client, (["MSET", *(word for i in range(at, at + 500) for word in (f"victim:{i}", "x" * 50))]
                       for at in range(0, count, 500)))  # fmt: skip

    return prepare


LOOP: Final = "local t=0 for i=1,6000000 do t=t+1 end return t"
DELETE: Final = "for i=0,49999 do redis.call('DEL','victim:'..i) end"

CASES: Final = (
    Case("EVAL of 6,000,000 iterations", lambda: ("EVAL", LOOP, 0)),
    Case("EVAL that deletes 50,000 keys", lambda: ("EVAL", DELETE, 0), before_each=_victims(50_000)),
    Case("SET of 32 MB", lambda: (b"SET", b"large", bytes(32 * MIB))),
    # A larger value may cause an election, which docs/limits.md describes.
    Case("SET of 100 MB", lambda: (b"SET", b"large", bytes(100 * MIB))),
    Case("DEL of 50,000 keys", lambda: ("DEL", *(f"victim:{i}" for i in range(50_000))),
         before_each=_victims(50_000)),
    Case("MSET of 300,000 keys",
         lambda: ("MSET", *(word for i in range(300_000) for word in (f"many:{i}", i)))),
    Case("ZUNIONSTORE of two sets of 300,000 members", lambda: ("ZUNIONSTORE", "union", 2, "z1", "z2"),
         _zsets(300_000)),
    Case("SORT of 1,000,000 elements", lambda: ("SORT", "numbers"), _numbers(1_000_000)),
    Case("SORT … STORE of 1,000,000 elements", lambda: ("SORT", "numbers", "STORE", "sorted"),
         _numbers(1_000_000)),
    Case("KEYS * of 1,000,000 keys", lambda: ("KEYS", "*"), _keys(1_000_000)),
    Case("DEBUG SLEEP 2", lambda: ("DEBUG", "SLEEP", 2)),
)  # fmt: skip


class _Others:
    """Two clients of the leader, one for writes and one for reads. Their timeout is `TIMEOUT_S`."""

    def __init__(self, node: Node) -> None:
        self.longest_wait = 0.0
        self.errors: list[str] = []
        self._over = threading.Event()
        self._threads = [
            threading.Thread(target=self._ask, args=(node, command), daemon=True)
            for command in (("SET", "other", "1"), ("GET", "other"))
        ]

    def _ask(self, node: Node, command: Sequence[Argument]) -> None:
        try:
            with node.connect(timeout=TIMEOUT_S) as client:
                while not self._over.wait(0.01):
                    began = time.monotonic()
                    client.call(*command)
                    self.longest_wait = max(self.longest_wait, time.monotonic() - began)
        except (OSError, ErrorReply) as error:
            self.errors.append(f"{command[0]!r}: {error}")

    def __enter__(self) -> _Others:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()


@contextlib.contextmanager
def busy_cores() -> Iterator[None]:
    """Occupy every core with a program that never waits."""
    count = os.cpu_count() or 1
    programs = [multiprocessing.Process(target=_compute, daemon=True) for _ in range(count)]
    for program in programs:
        program.start()
    try:
        yield
    finally:
        for program in programs:
            program.kill()
            program.join()


def _compute() -> None:
    while True:
        sum(range(10_000))


def run(cluster: Cluster, case: Case, runs: int) -> Outcome:
    """Run the command `runs` times; count the elections, and the errors of all clients."""
    outcome = Outcome()
    with cluster.wait_for_leader().connect(timeout=TIMEOUT_S) as client:
        case.prepare(client)
    for _ in range(runs):
        cluster.wait_until_level()
        leader = cluster.wait_for_leader()
        term = _term(leader)
        with leader.connect(timeout=TIMEOUT_S) as client, _Others(leader) as others:
            try:
                case.before_each(client)
                time.sleep(0.2)
                began = time.monotonic()
                client.call(*case.command())
                outcome.took.append(time.monotonic() - began)
            except (OSError, ErrorReply) as error:
                outcome.errors.append(f"the command itself: {error}")
            with contextlib.suppress(OSError, ErrorReply):
                client.call("SET", "behind it", "1")
            time.sleep(1.0)
        cluster.wait_until_level()
        outcome.elections += _term(cluster.wait_for_leader()) - term
        outcome.errors += others.errors
        outcome.longest_wait = max(outcome.longest_wait, others.longest_wait)
    return outcome


def _term(node: Node) -> int:
    facts = node.facts()
    assert facts is not None
    return facts.term


def measure(parent: Path, runs: int, log: Callable[[str], None]) -> dict[str, Outcome]:
    """Run all cases, each on a cluster of its own."""
    found: dict[str, Outcome] = {}
    for case in CASES:
        with busy_cores(), Cluster(3, parent=parent, settings={**SETTINGS, **LONGER_WRITES}) as cluster:
            outcome = found[case.name] = run(cluster, case, runs)
        log(f"{case.name:<45} {answers(outcome)}")
    return found


def answers(outcome: Outcome) -> str:
    took = sorted(outcome.took) or [0.0]
    return (
        f"{len(outcome.took)} runs, median {took[len(took) // 2]:.2f} s, longest {took[-1]:.2f} s; "
        f"elections {outcome.elections}; errors {len(outcome.errors)}, "
        f"longest wait {outcome.longest_wait:.2f} s"
    )
