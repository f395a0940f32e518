"""The columns of the table: each application, its load, and the settings that the guides give it.

The settings are read from the pages. If a page is rearranged, only the `guide` of a workload has to follow.
"""

import re
import sys
from collections.abc import Mapping
from random import Random
from typing import Final, NamedTuple

from tests.applications.catalog import (
    CELERY_IN_THE_WEB,
    DJANGO_SETTINGS,
    JOB_QUEUES,
    OF_BULLMQ,
    Application,
    advice_for,
    code_of,
    section_of,
    settings_for,
)

GUIDE: Final = "guide"
DEFAULTS: Final = "defaults"
SETTINGS: Final = (GUIDE, DEFAULTS)
PLAIN: Final = "plain"
"""The kind of call that needs no store, and so is no job."""


class Order(NamedTuple):
    """What one call of a producer submits: `count` jobs, each with `size` bytes of data or of result."""

    kind: str
    count: int = 1
    size: int = 0


class Workload(NamedTuple):
    """An application with its load."""

    application: Application
    guide: Mapping[str, str]
    """Environment that gives the programs the settings of the guides."""
    calls_per_s: float
    packages: tuple[str, ...] = ()
    """What the programs import, apart from redis-py."""
    queue: str = ""
    """Key of the list in which the jobs wait for a worker."""
    kinds: tuple[str, ...] = ("job",)
    """The kinds from which each call is drawn."""
    senders: int = 4
    """Most calls that are open at a time. Further calls are skipped, as in a program with so many threads."""
    job_s: float = 0.1
    fetch: int = 1
    """Most jobs that the worker takes with one request. 0 if the jobs are requests, which no worker takes."""
    in_hand: int = 1
    """Most jobs that the worker has taken and not acknowledged yet. It runs them during a fault, too."""
    backlog: Order | None = None
    """An order that the store has accepted before the load begins."""
    largest: Order | None = None
    """An order that is sent once in the row without a fault. In the other rows, the seed may draw it."""

    def draw(self, chance: Random) -> Order:
        """Return the next order. Most jobs have about 150 bytes, 5 % have 5 kB, and 1 % have 100 kB."""
        kind = chance.choice(self.kinds)
        (size,) = chance.choices((chance.randrange(20, 300), 5_000, 100_000), (94, 5, 1))
        if self.largest and chance.random() < 0.002:
            return self.largest
        return Order(kind, chance.randrange(2, 6) if kind in ("group", "chord") else 1, size)


def _options_of_redis_py() -> tuple[str, str]:
    """Return the arguments that the proxy's guide gives to a worker, and to a web process."""
    table = section_of("proxy.md", "When the client gives up first")
    (row,) = re.findall(r"^\| redis-py.*", table, re.MULTILINE)
    patient, impatient = re.findall(r"`(.*?)`", row)
    return patient, impatient


_PATIENT, _IMPATIENT = _options_of_redis_py()
_OF_BLPOP: Final = f"""
from redis.backoff import NoBackoff
from redis.retry import Retry
from keepalive import KEEPALIVE
worker = dict({_PATIENT}, **KEEPALIVE)
producer = dict({_IMPATIENT})
"""
(OF_ASYNCIO,) = code_of("proxy.md", "Use persistent connections")
OF_DRAMATIQ: Final = dict(re.findall(r"(\w+)=(\d+)", settings_for("Dramatiq")))
(_RQ_URL_OPTIONS,) = re.findall(r"rq worker --url '[^?']*(\?[^']*)'", advice_for("RQ"))
(_DRAMATIQ_URL_OPTIONS,) = re.findall(r'url="[^?"]*(\?[^"]*)"', advice_for("Dramatiq"))

_REMOTE_PROXY: Final = "A proxy on another machine"
KEEPALIVE_MODULE, _OF_CELERY_WITH_REMOTE_PROXY = code_of("proxy.md", _REMOTE_PROXY)
"""The guide's keepalive.py. Workers use it in every row, which shows that they still wait in an outage."""
_OF_CELERY_WORKERS: Final = settings_for("Celery") + _OF_CELERY_WITH_REMOTE_PROXY
(_RQ_CONNECTION_CLASS,) = re.findall(r"--connection-class ([\w.]+)", section_of("proxy.md", _REMOTE_PROXY))

_CELERY: Final = JOB_QUEUES["Celery"]._replace(worker=(*JOB_QUEUES["Celery"].worker, "--concurrency", "2"))
_DRAMATIQ: Final = Application(
    (sys.executable, "dramatiq_jobs.py"),
    (sys.executable, "-m", "dramatiq", "dramatiq_jobs", "--processes", "1"),
)
_SITE: Final = Application(
    (sys.executable, "visitors.py"),
    (sys.executable, "-m", "gunicorn", "--workers", "4", "--preload", "--no-control-socket", "django_pages"),
)
_BLPOP: Final = Application(
    (sys.executable, "blpop_jobs.py", "producer"), (sys.executable, "blpop_jobs.py", "worker")
)

WORKLOADS: Final = {
    # The producer is a web process here, and a background process that waits for results in the next one.
    "Celery": Workload(
        _CELERY,
        {
            "SETTINGS": _OF_CELERY_WORKERS,
            "PRODUCER_SETTINGS": CELERY_IN_THE_WEB,
            "WEB_PROCESS": "1",
        },
        calls_per_s=5,
        packages=("celery",),
        queue="celery",
        in_hand=2,
    ),
    "Celery-results": Workload(
        _CELERY,
        {"SETTINGS": _OF_CELERY_WORKERS},
        calls_per_s=3,
        packages=("celery",),
        queue="celery",
        kinds=(*["get"] * 7, "countdown", "group", "chord"),
        in_hand=2,
        largest=Order("group", 300, 50_000),
    ),
    "RQ": Workload(
        JOB_QUEUES["RQ"],
        {
            "SETTINGS": settings_for("RQ"),
            "WORKER_URL_OPTIONS": _RQ_URL_OPTIONS,
            "RQ_CONNECTION_CLASS": _RQ_CONNECTION_CLASS,
        },
        calls_per_s=1,
        packages=("rq",),
        queue="rq:queue:default",
        job_s=0.3,
    ),
    # Eight threads need more than half a minute for the backlog, so the fault meets it.
    "Dramatiq": Workload(
        _DRAMATIQ,
        OF_DRAMATIQ
        | {"WORKER_URL_OPTIONS": _DRAMATIQ_URL_OPTIONS, "SETTINGS": "from keepalive import Redis"},
        calls_per_s=2,
        packages=("dramatiq",),
        queue="dramatiq:default",
        job_s=1,
        fetch=16,
        in_hand=16,
        backlog=Order("job", 300, 100),
    ),
    "BullMQ": Workload(
        JOB_QUEUES["BullMQ"],
        {"SETTINGS": OF_BULLMQ},
        calls_per_s=4,
        packages=("bullmq", "ioredis"),
        queue="bull:work:wait",
    ),
    "Django": Workload(
        _SITE,
        {"SETTINGS": DJANGO_SETTINGS, "WEB_PROCESS": "1"},
        calls_per_s=8,
        packages=("django", "django_redis", "gunicorn"),
        kinds=("job", PLAIN),
        senders=200,
        fetch=0,
        in_hand=0,
    ),
    "asyncio": Workload(
        Application((sys.executable, "asyncio_counters.py")),
        {"SETTINGS": OF_ASYNCIO},
        calls_per_s=20,
        senders=1_000,
        fetch=0,
        in_hand=0,
    ),
    # A pop that the worker has given up takes a job only if one is waiting, hence the backlog.
    "BLPOP": Workload(
        _BLPOP, {"SETTINGS": _OF_BLPOP}, calls_per_s=4, queue="jobs", backlog=Order("job", 100, 100)
    ),
}
