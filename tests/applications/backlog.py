"""The rows of the table in which a backlog fills the store, and one worker must then drain it.

The workers are down, and a producer sends jobs until they are refused. Sessions take what is left, so that
the store is completely full. Then one worker starts, while the producer keeps sending, and each tenth job
fails at its first run. A full store affects all its applications, so each library gets a store of its own.
"""

import contextlib
import os
import re
import sys
import time
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import NeverHappened
from tests.applications.catalog import ALL, JOB_QUEUES, Application
from tests.applications.load import CHILD_EXIT
from tests.applications.report import table
from tests.applications.running import Running
from tests.applications.stores import IronKV, Limits, Redis, Store

REFUSALS: Final = 10
"""Refused calls in a row after which the store counts as full."""
CALLS_MAX: Final = 20_000
INTERVAL_S: Final = 0.2
"""Seconds between two calls while the worker runs."""
IDLE_S: Final = 60
"""Seconds without a finished job after which the rest is given up. Sidekiq retries a job after up to 40 s."""
BLOCK: Final = re.compile(r"(?<=<!-- measured: full-store -->\n).*?(?=<!-- end -->)", re.DOTALL)


class Filling(NamedTuple):
    """A row of the table."""

    title: str
    limits: Limits
    job_bytes: int


FAULTS: Final = {
    "backlog-memory": Filling("the backlog fills the memory", Limits(maxmemory_mb=8), 30_000),
    "backlog-disk": Filling("the backlog fills the disk", Limits(disk_mb=96), 200_000),
    "backlog-container": Filling("the backlog fills a container", Limits(container_mb=512), 400_000),
}
LIBRARIES: Final = {
    "Celery": JOB_QUEUES["Celery"]._replace(worker=(*JOB_QUEUES["Celery"].worker, "--concurrency", "2")),
    "RQ": JOB_QUEUES["RQ"],
    "Dramatiq": JOB_QUEUES["Dramatiq"]._replace(
        worker=(sys.executable, "-m", "dramatiq", "dramatiq_jobs", "--processes", "1")
    ),
    "BullMQ": Application(("node", "bullmq_apart.cjs"), ("node", "bullmq_apart.cjs", "worker")),
    **{name: ALL[name] for name in ("Sidekiq", "arq", "SAQ")},
}


class Drained(NamedTuple):
    """What became of one library on one store."""

    backlog: int
    """Jobs that were accepted before the worker started."""
    accepted: int
    run: int
    """Accepted jobs that have run to their end."""
    exits: int
    has_sessions: bool
    """Whether the store still took other data when it refused jobs."""

    @property
    def is_green(self) -> bool:
        return self.run == self.accepted and not self.exits and self.has_sessions

    def __str__(self) -> str:
        harms = ["worker exited"] * bool(self.exits) + ["sessions failed"] * (not self.has_sessions)
        return ", ".join([f"{self.run:,} of {self.accepted:,} jobs run", *harms])


class Backlogged(Running):
    """An application whose worker starts late, and whose calls the trial makes one by one."""

    def __init__(self, name: str, url: str, logs: Path, job_bytes: int) -> None:
        application = LIBRARIES[name]
        self._worker = application.worker
        self._url = url
        self._job_bytes = job_bytes
        self._numbers = count(1)
        self.accepted: set[int] = set()
        producer = application._replace(worker=(), environment={"FAILS_ONCE": "yes"})
        super().__init__(name, producer, url, logs, 0)

    def _feed(self) -> None:
        pass

    def send(self) -> bool:
        """Make one call, and return whether its job was accepted. Raises NeverHappened."""
        producer = self._processes[0]
        assert producer.stdin is not None
        assert producer.stdout is not None
        number = next(self._numbers)
        producer.stdin.write(b"%d kept 1 %d\n" % (number, self._job_bytes))
        answer = producer.stdout.readline()
        if answer.split()[:1] != [b"%d" % number] or number > CALLS_MAX:
            raise NeverHappened(
                "\n".join([f"{self.name} has not filled the store:", *self.log_lines()[-15:]])
            )
        if b"failed" not in answer:
            self.accepted.add(number)
        return number in self.accepted

    def start_worker(self) -> None:
        self._processes.append(self._start(self._worker, self._url, is_producer=False))

    @property
    def has_worker(self) -> bool:
        return self._processes[1].poll() is None


def run(fault: str, library: str, logs: Path, python: str, *, on_redis: bool) -> Drained:
    """Run one cell on one store, and leave all logs in the directory `logs`."""
    filling = FAULTS[fault]
    logs.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        store = Redis(logs, None, filling.limits) if on_redis else IronKV(logs, None, python, filling.limits)
        stack.enter_context(store).start()
        url = f"redis://127.0.0.1:{store.port}/0"
        application = stack.enter_context(
            contextlib.closing(Backlogged(library, url, logs, filling.job_bytes))
        )
        _fill(application.send)
        has_sessions = _store_session(store, 1_000)
        _fill(lambda: _store_session(store, filling.job_bytes))
        _fill(lambda: _store_session(store, 1_000))
        backlog = {*application.accepted}
        application.start_worker()
        _drain(application, backlog)
        exits = sum(bool(CHILD_EXIT.search(line)) for line in application.log_lines())
        finished = application.accepted.intersection(application.done())
        exits += not application.has_worker
        return Drained(len(backlog), len(application.accepted), len(finished), exits, has_sessions)


def _fill(write: Callable[[], bool]) -> None:
    """Write until the store has refused for a second. A snapshot may give some disk space back."""
    refusals = 0
    for _ in range(CALLS_MAX):
        refusals = 0 if write() else refusals + 1
        if refusals == REFUSALS:
            return
        time.sleep(0.1 if refusals else 0)
    raise NeverHappened("the store never gets full")


def _store_session(store: Store, size: int) -> bool:
    with contextlib.suppress(ErrorReply), Client("127.0.0.1", store.port, 60) as client:
        client.call("SET", f"session:{os.urandom(8).hex()}", os.urandom(size))
        return True
    return False


def _drain(application: Backlogged, backlog: set[int]) -> None:
    """Keep sending until the backlog is done, and then wait for the jobs that were accepted meanwhile."""
    done: set[int] = set()
    moved_s = time.monotonic()
    while application.has_worker and application.accepted - done and time.monotonic() < moved_s + IDLE_S:
        if backlog - done:
            application.send()
        time.sleep(INTERVAL_S)
        before = done
        done = {*application.done()}
        if (done - before) & (backlog - before or done):  # newer jobs must not hide a loss in the backlog
            moved_s = time.monotonic()


type Results = Mapping[tuple[str, str], tuple[Drained, Drained]]
"""By fault and library: the outcomes on IronKV and on Redis."""


def write_block(page: Path, results: Results) -> None:
    """Replace the block of these rows in `page`, or add them to a page that has none."""

    def cells(ironkv: Drained, redis: Drained) -> list[str]:
        mark = "" if ironkv.is_green else "**✗** "
        return [f"{mark}{ironkv}", str(redis)]

    lines = [[FAULTS[fault].title, library, *cells(*both)] for (fault, library), both in results.items()]
    text = f"\n{table(['fault', 'library', 'IronKV', 'Redis'], lines)}\n\n"
    before = page.read_text() if page.exists() else ""
    after, found = BLOCK.subn(lambda _: text, before, count=1)  # an empty block would match twice
    page.write_text(after if found else before + text)
