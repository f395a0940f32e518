"""The table of libraries against the real libraries, each in a database of its own on one real node.

Each program queues some jobs. Its worker then takes one that never ends, and is killed.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.admin.client.connection import info
from ironkv.testing import NeverHappened, Server, wait_for
from tests.programs import NODE, SIDEKIQ

pytestmark = pytest.mark.system

PROGRAMS = Path(__file__).with_name("programs")
BULLMQ = Path(__file__).parents[2] / "clients/node/bullmq_queues.mjs"
PYTHON = sys.executable
PATIENCE_S = 90


@pytest.fixture(scope="module")
def server():
    with Server() as started:
        yield started


class Application:
    def __init__(self, server, db):
        self.server = server
        self.db = db
        self.url = f"redis://127.0.0.1:{server.port}/{db}"
        self.options = {"cwd": PROGRAMS, "env": {**os.environ, "REDIS_URL": self.url, "C_FORCE_ROOT": "1"}}

    def run(self, *command):
        subprocess.run(command, check=True, timeout=PATIENCE_S, **self.options)

    @contextlib.contextmanager
    def worker(self, *command):
        with subprocess.Popen(command, start_new_session=True, **self.options) as process:
            try:
                yield
            finally:
                os.killpg(process.pid, signal.SIGKILL)

    def rows(self):
        with self.server.connect() as client:
            table = json.loads(info(client.call("INFO", "queues")).get("queue_table", '{"rows": []}'))
        return {row["name"]: row for row in table["rows"] if row["db"] == self.db}

    def expect(self, name, **figures):
        """Wait until the queue has these figures, and return its row."""
        row = {}

        def has_them():
            row.update(self.rows().get(name, {}))
            return figures.items() <= row.items()

        with contextlib.suppress(NeverHappened):
            wait_for(has_them, f"{name} has {figures}", PATIENCE_S, pause=0.5)
        assert {field: row.get(field) for field in figures} == figures
        return row


def test_celery(server):
    celery = Application(server, 1)
    celery.run(PYTHON, "celery_jobs.py")
    celery.expect("celery", kind="Celery", waiting=5, running=None, workers=None, idle=0, next_end="right")
    celery.expect("{shop}:mail", kind="Celery", waiting=2)
    worker = PYTHON, "-m", "celery", "-A", "celery_jobs", "worker", "-P", "threads", "-c", "1", "-E"
    with celery.worker(*worker, "--prefetch-multiplier", "10"):
        celery.expect("celery", waiting=0, idle=1, oldest_s=None)
        assert set(celery.rows()) == {"celery", "{shop}:mail"}
        with server.connect() as client:  # the form in which test_watch.py writes taken jobs
            _, taken = client.pipeline([["SELECT", 1], ["HVALS", "unacked"]])
        assert taken
        assert all(each.endswith(b', "", "celery"]') for each in taken)
    celery.expect("celery", idle=0)


def test_rq(server):
    rq = Application(server, 2)
    rq.run(PYTHON, "rq_jobs.py")
    row = rq.expect("invoices", kind="RQ", waiting=4, running=0, delayed=1, failed=0, workers=0, state="ok")
    assert row["oldest_s"] is not None
    assert not row["oldest_is_minimum"]
    command = PYTHON, "-m", "rq.cli"
    with rq.worker(*command, "worker", "invoices", "-u", rq.url, "-w", "rq.worker.SimpleWorker"):
        rq.expect("invoices", waiting=2, running=1, failed=1, workers=1, state="busy")
    rq.run(*command, "suspend", "-u", rq.url)
    rq.expect("invoices", state="paused")


def test_dramatiq(server):
    dramatiq = Application(server, 3)
    dramatiq.run(PYTHON, "dramatiq_jobs.py")
    dramatiq.expect("exports", kind="Dramatiq", waiting=7, delayed=1, failed=0, running=None, state="ok")
    with dramatiq.worker(PYTHON, "-m", "dramatiq", "dramatiq_jobs", "-p", "1", "-t", "1"):
        dramatiq.expect("exports", waiting=4, delayed=1, failed=1, state="busy")  # one job is prefetched
    assert set(dramatiq.rows()) == {"exports"}


def test_bullmq(server):
    bullmq = Application(server, 4)
    command = NODE.require(), BULLMQ, str(server.port)
    bullmq.run(*command, "fill")
    row = bullmq.expect("thumbnails", kind="BullMQ", waiting=5, running=0, delayed=1, failed=0, state="ok")
    assert row["oldest_s"] is not None
    assert not row["oldest_is_minimum"]
    bullmq.expect("{shop}:reports", waiting=2, delayed=0, state="paused")
    with bullmq.worker(*command, "work"):
        bullmq.expect("thumbnails", waiting=3, running=1, failed=1, state="busy")
    bullmq.expect("thumbnails", waiting=3, running=0, state="ok")
    assert set(bullmq.rows()) == {"thumbnails", "{shop}:reports"}


def test_sidekiq(server):
    program = SIDEKIQ.require()
    sidekiq = Application(server, 5)
    sidekiq.run("ruby", "sidekiq_jobs.rb")
    row = sidekiq.expect("mailers", kind="Sidekiq", waiting=3, running=0, workers=0, delayed=None, state="ok")
    assert row["oldest_s"] is not None
    assert not row["oldest_is_minimum"]
    with sidekiq.worker(program, "-r", "./sidekiq_jobs.rb", "-q", "mailers", "-c", "2"):
        sidekiq.expect("mailers", waiting=1, running=2, workers=2, state="busy")
