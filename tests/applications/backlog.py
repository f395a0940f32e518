"""The rows of the table in which a backlog fills the store, and one worker must then drain it.

The workers are down, and a producer sends jobs until they are refused. Sessions take what is left, so that
the store is completely full. Then one worker starts, while the producer and the sessions keep arriving. Each
job takes a lock, writes a cache entry and stores a result, and each tenth job fails at its first run. A full
store affects all its applications, so each library gets a store of its own.

The first three rows tell only that story. Each of the others changes one thing in it.
"""

import re
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.testing import NeverHappened
from tests.applications.backlog_trial import BacklogTrial, Drained
from tests.applications.catalog import ALL, JOB_QUEUES, Application
from tests.applications.report import table
from tests.applications.stores import IronKV, Limits, Redis

BLOCK: Final = re.compile(r"(?<=<!-- measured: full-store -->\n).*?(?=<!-- end -->)", re.DOTALL)
LIBRARIES: Final = {
    "Celery": JOB_QUEUES["Celery"]._replace(worker=(*JOB_QUEUES["Celery"].worker, "--concurrency", "2")),
    "RQ": JOB_QUEUES["RQ"],
    "Dramatiq": JOB_QUEUES["Dramatiq"]._replace(
        worker=(sys.executable, "-m", "dramatiq", "dramatiq_jobs", "--processes", "1")
    ),
    "BullMQ": Application(("node", "bullmq_apart.cjs"), ("node", "bullmq_apart.cjs", "worker")),
    **{name: ALL[name] for name in ("Sidekiq", "arq", "SAQ")},
}
LIKE_SIDEKIQS: Final = ("j|{}", "h|{}", "name:123:{}")
"""Keys that look like Sidekiq's metrics, its histograms, and the hash of one of its processes."""
FAST_SESSION_BYTES: Final = 100_000
FAST_SESSIONS_PER_S: Final = 80
FAST_SESSIONS_MAX: Final = 3_000
REFUSED_S: Final = 3
"""Seconds for which the fast sessions go on after the first of them was refused."""


def _drain(trial: BacklogTrial) -> None:
    trial.fill()
    trial.start_worker()


def _fan_out(trial: BacklogTrial) -> None:
    trial.application.call(0, "fan-out", trial.job_bytes)
    trial.start_worker()
    trial.run_until(lambda: trial.application.noted("full"))
    if not trial.application.noted("full"):
        raise NeverHappened("the store has refused none of the added jobs")


def _lower_the_limit(trial: BacklogTrial) -> None:
    for _ in range((86 << 20) // trial.job_bytes):
        if not trial.send():
            raise NeverHappened("the store has refused a job below its limit")
    trial.store.restart_with(maxmemory_mb=32)
    trial.start_worker()


def _cache_lookalikes(trial: BacklogTrial) -> None:
    trial.fill()
    for key in LIKE_SIDEKIQS:
        trial.fill_with(key, 100_000)
    trial.start_worker()


def _deploy(trial: BacklogTrial) -> None:
    _drain(trial)
    trial.run_until(lambda: trial.progress > 0.1)
    trial.restart_worker()


def _fail_over(trial: BacklogTrial) -> None:
    """Kill the leader while jobs run above `maxmemory`. Below it, any leader would take their writes."""
    assert isinstance(trial.store, IronKV)
    _drain(trial)
    trial.run_until(lambda: trial.application.noted("began"))
    stored = sum(trial.write(FAST_SESSION_BYTES) for _ in range(60))
    trial.run_until(lambda: trial.progress > 0.3)
    trial.say(f"the leader is killed, after {stored} large sessions")
    trial.store.kill_leader()


def _outpace(trial: BacklogTrial) -> None:
    """Write sessions faster than the worker frees space, from its first job until they are refused."""
    _drain(trial)
    trial.run_until(lambda: trial.application.noted("began"))
    began_s = time.monotonic()
    refused_s = None
    for number in range(FAST_SESSIONS_MAX):
        time.sleep(max(began_s + number / FAST_SESSIONS_PER_S - time.monotonic(), 0))
        if not trial.write(FAST_SESSION_BYTES) and not refused_s:
            refused_s = time.monotonic()
            trial.out_below = _first_waiting(trial)
            trial.say(f"fast session {number} is refused, and job {trial.out_below} is the next in the queue")
        if refused_s and time.monotonic() > refused_s + REFUSED_S:
            trial.say("the fast sessions stop")
            trial.application.release_long_jobs()
            return
    raise NeverHappened("the store has refused none of the fast sessions")


def _first_waiting(trial: BacklogTrial) -> int:
    """Return the number of the job that a worker of Celery or Dramatiq would fetch next."""
    with trial.connect() as client:
        if trial.library == "Celery":
            job = client.call("LINDEX", "celery", -1)
        else:
            job = client.call("LINDEX", "dramatiq:default", 0)
            job = job and client.call("HGET", "dramatiq:default.msgs", job)
    if not (found := re.search(rb"job#(\d+)#", job or b"")):
        raise NeverHappened("the queue was empty before the sessions were refused")
    return int(found[1])


class Filling(NamedTuple):
    """A row of the table."""

    title: str
    limits: Limits
    job_bytes: int
    libraries: tuple[str, ...] = (*LIBRARIES,)
    story: Callable[[BacklogTrial], None] = _drain
    environment: Mapping[str, str] = {"FAILS_ONCE": "yes"}
    """Variables for the programs. programs/ledger.py explains most of them."""

    @property
    def applies_to_redis(self) -> bool:
        return self.limits.apply_to_redis and self.story is not _fail_over


_MEMORY: Final = Limits(maxmemory_mb=8)
_DISK: Final = Limits(disk_mb=96)
_SLOW: Final = {"FAILS_ONCE": "yes", "JOB_S": "0.1"}
# Without retries, jobs leave the queue in the order of their numbers, which shows those that were out.
_SHORT: Final = {"JOB_S": "0.1"}
_LONG: Final = {"LONG_JOBS": "2"}
FAULTS: Final = {
    "backlog-memory": Filling("the backlog fills the memory", _MEMORY, 30_000),
    "backlog-disk": Filling("the backlog fills the disk", _DISK, 200_000),
    "backlog-container": Filling("the backlog fills a container", Limits(container_mb=512), 400_000),
    "backlog-machine": Filling(
        "three nodes fill one machine", Limits(maxmemory_mb=1024, machine_mb=768), 200_000, ("Celery",)
    ),
    "backlog-shared-disk": Filling(
        "three nodes fill one disk", Limits(shared_disk_mb=288), 200_000, ("Celery", "Sidekiq")
    ),
    "backlog-quota": Filling(
        "the backlog fills the quota", Limits(quota_mb=32), 200_000, ("Celery", "BullMQ")
    ),
    "backlog-failover": Filling(
        "the leader is killed in the drain", _MEMORY, 30_000, ("Celery", "Dramatiq"), _fail_over, _SLOW
    ),
    "backlog-lowered": Filling(
        "a restart lowers the limit", Limits(maxmemory_mb=256), 200_000, ("Sidekiq",), _lower_the_limit
    ),
    "backlog-fan-out": Filling(
        "a job adds more jobs than fit", _MEMORY, 100_000, ("Dramatiq",), _fan_out, _SLOW
    ),
    "backlog-lookalikes": Filling(
        "cache keys look like the library's", _MEMORY, 30_000, ("Sidekiq",), _cache_lookalikes
    ),
    "backlog-scheduled": Filling(
        "scheduled jobs, and a SIGTERM", _MEMORY, 30_000, ("Sidekiq",), _deploy,
        {"FAILS_ONCE": "yes", "JOB_S": "0.5", "SCHEDULED": "yes"},
    ),
    "backlog-new-key": Filling(
        "the library writes one more key", _MEMORY, 30_000, ("Celery", "RQ", "Dramatiq"), _drain,
        {"FAILS_ONCE": "yes", "ONE_MORE_KEY": "yes", "RQ_WORKER_CLASS": "one_more_key.Worker"},
    ),
    "backlog-outpaced": Filling(
        "fast sessions fill the memory", _MEMORY, 10_000, ("Celery", "Dramatiq"), _outpace, _SHORT
    ),
    "backlog-outpaced-long": Filling(
        "fast sessions fill the memory, long jobs", _MEMORY, 10_000, ("Celery",), _outpace, _LONG
    ),
    "backlog-outpaced-disk": Filling(
        "fast sessions fill the disk", _DISK, 50_000, ("Celery",), _outpace, _SHORT
    ),
    "backlog-outpaced-disk-long": Filling(
        "fast sessions fill the disk, long jobs", _DISK, 50_000, ("Celery",), _outpace, _LONG
    ),
}  # fmt: skip


def has_cell(fault: str, library: str) -> bool:
    return fault in FAULTS and library in FAULTS[fault].libraries


def run(fault: str, library: str, logs: Path, python: str, *, on_redis: bool) -> Drained | None:
    """Run one cell on one store, and leave all logs in `logs`. Return None if Redis has no such fault."""
    filling = FAULTS[fault]
    if on_redis and not filling.applies_to_redis:
        return None
    logs.mkdir(parents=True)
    application = LIBRARIES[library]._replace(environment={"JOBS_WRITE": "yes", **filling.environment})
    with (
        Redis(logs, None, filling.limits) if on_redis else IronKV(logs, None, python, filling.limits) as store
    ):
        store.start()
        with BacklogTrial(store, library, application, filling.job_bytes) as trial:
            filling.story(trial)
            return trial.finish()


type Results = Mapping[tuple[str, str], tuple[Drained, Drained | None]]
"""By fault and library: the outcomes on IronKV and on Redis."""


def write_block(page: Path, results: Results) -> None:
    """Replace the block of these rows in `page`, or add them to a page that has none."""

    def cells(ironkv: Drained, redis: Drained | None) -> list[str]:
        mark = "" if ironkv.is_green else "**✗** "
        return [f"{mark}{ironkv}", str(redis or "–")]

    lines = [[FAULTS[fault].title, library, *cells(*both)] for (fault, library), both in results.items()]
    text = f"\n{table(['fault', 'library', 'IronKV', 'Redis'], lines)}\n\n"
    before = page.read_text() if page.exists() else ""
    after, found = BLOCK.subn(lambda _: text, before, count=1)  # an empty block would match twice
    page.write_text(after if found else before + text)
