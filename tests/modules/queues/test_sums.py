"""Every job is in exactly one column: with each real library, the columns add up to its own count.

That must hold without a worker, with a worker that is busy with a job that never ends, and after that worker
was killed. `tools/newest-libraries` runs this with the newest releases, too.
"""

import json
import subprocess
import sys
from itertools import count
from typing import NamedTuple

import pytest

from ironkv.testing import Server, wait_for
from tests.applications import catalog
from tests.modules.queues.real_libraries import PATIENCE_S, Application
from tests.programs import NODE, SIDEKIQ

pytestmark = [pytest.mark.system, pytest.mark.nightly]

PYTHON = sys.executable
OWN = catalog.OWN_PYTHON
TASKIQ = catalog.OWN / "taskiq"
UUID_QUEUE = "customer-4f2a61c0-77aa-4c5e-9d0b-2f6f1f0a9c11"


class Case(NamedTuple):
    queue: str
    program: tuple
    worker: tuple
    busy: dict
    killed: dict
    """Figures that the row reaches while the worker runs, and after it was killed."""
    environment: dict = {}  # noqa: RUF012


def celery(queue, **options):
    worker = PYTHON, "-m", "celery", "-A", "celery_options", "worker", "-P", "threads", "-c", "1"
    figures = {"kind": "Celery", "waiting": 8, "running": None}
    environment = {"QUEUE": queue, "OPTIONS": json.dumps(options)}
    name = options.get("global_keyprefix", "") + queue
    return Case(name, (PYTHON, "celery_options.py"), worker, figures, figures | {"waiting": 9}, environment)


def arq(queue):
    figures = {"kind": "arq", "waiting": 2, "running": 1, "delayed": 1}
    worker = OWN, "-m", "arq", "arq_jobs.WorkerSettings"
    return Case(queue, (OWN, "arq_jobs.py"), worker, figures, figures, {"QUEUE": queue})


def taskiq(broker, **figures):
    python = str(TASKIQ / "bin" / "python")
    worker = python, "-m", "taskiq", "worker", "taskiq_jobs:broker", "--workers", "1"
    figures["kind"] = "Taskiq"
    return Case("taskiq", (python, "taskiq_jobs.py"), worker, figures, figures, {"BROKER": broker})


CASES = {
    "Celery-priorities": celery("mail", priority_steps=[*range(10)], sep=":"),
    "Celery-prefix": celery(UUID_QUEUE, global_keyprefix="{shop}:"),
    "RQ": Case(
        "{rq}:invoices",
        (PYTHON, "rq_options.py"),
        (PYTHON, "-m", "rq.cli", "worker", "invoices", "--with-scheduler"),
        {"waiting": 5, "running": 1, "delayed": 2, "failed": 1, "workers": 1},
        {"waiting": 6, "running": 0, "workers": 0},
        {"RQ_KEY_PREFIX": "{rq}"},
    ),
    "Dramatiq": Case(
        "exports",
        (PYTHON, "dramatiq_jobs.py"),
        (PYTHON, "-m", "dramatiq", "dramatiq_jobs", "-p", "1", "-t", "4"),
        {"waiting": 0, "running": 6, "delayed": 1, "failed": 1},
        {"waiting": 6, "running": 0},
    ),
    "BullMQ": Case(
        "{shop}:mail",
        ("node", "bullmq_options.cjs"),
        ("node", "bullmq_options.cjs", "work"),
        {"waiting": 2, "running": 1, "delayed": 2},
        {"waiting": 3, "running": 0, "state": "busy"},
    ),
    "Sidekiq": Case(
        "mailers",
        ("ruby", "sidekiq_jobs.rb"),
        ("sidekiq", "-r", "./sidekiq_jobs.rb", "-q", "mailers", "-c", "2"),
        {"waiting": 1, "running": 2, "delayed": 1, "workers": 2},
        {"waiting": 1, "running": 0, "workers": 0},  # Sidekiq loses the jobs of a killed process
    ),
    "arq": arq("arq:queue"),
    "SAQ": Case(
        "shop:mail",
        (OWN, "saq_jobs.py"),
        (OWN, "-m", "saq", "saq_jobs.settings"),
        {"kind": "SAQ", "waiting": 2, "running": 1, "delayed": 1, "workers": 1},
        {"waiting": 3, "running": 0, "workers": 0},
    ),
    "Taskiq-list": taskiq("ListQueueBroker", waiting=0),
    "Taskiq-stream": taskiq("RedisStreamBroker", waiting=0, running=3),
}


@pytest.fixture(scope="module")
def store():
    """Yield a node, and the numbers of its unused databases."""
    NODE.require()
    SIDEKIQ.require()
    catalog.install()
    # Taskiq needs a newer redis-py than arq allows.
    subprocess.run([PYTHON, "-m", "venv", TASKIQ], check=True)
    subprocess.run([TASKIQ / "bin" / "python", "-m", "pip", "install", "-qU", "taskiq-redis"], check=True)
    with Server() as server:
        yield server, count()


@pytest.mark.parametrize("name", CASES)
def test_the_columns_add_up_to_the_librarys_own_count(store, name):
    case = CASES[name]
    server, databases = store
    application = Application(server, next(databases), case.environment)

    def check(**figures):
        application.expect(case.queue, **figures)
        own = int(application.run(*case.program, "count"))

        def total():
            row = application.rows().get(case.queue, {})
            return sum(row.get(column) or 0 for column in ("waiting", "running", "delayed"))

        wait_for(lambda: total() == own, f"the columns add up to {own}", PATIENCE_S, pause=0.5)
        assert application.rows().keys() - {"{rq}:other"} == {case.queue}

    application.run(*case.program)
    check()
    with application.worker(*case.worker):
        check(**case.busy)
    check(**case.killed)
