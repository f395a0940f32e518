"""The table of libraries against the real libraries, each in a database of its own on one real node.

Each program queues some jobs. Its worker then takes one that never ends, and is killed.
"""

import sys
from pathlib import Path

import pytest

from ironkv.testing import Server
from tests.modules.queues.real_libraries import Application
from tests.programs import NODE, SIDEKIQ

pytestmark = pytest.mark.system

BULLMQ = Path(__file__).parents[2] / "clients/node/bullmq_queues.mjs"
PYTHON = sys.executable


@pytest.fixture(scope="module")
def server():
    with Server() as started:
        yield started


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
    celery.expect("celery", idle=0, waiting=4)  # the job that had started was acknowledged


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
    dramatiq.expect("exports", kind="Dramatiq", waiting=7, delayed=1, failed=0, running=0, state="ok")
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
    bullmq.expect("thumbnails", waiting=4, running=0, state="ok")
    assert set(bullmq.rows()) == {"thumbnails", "{shop}:reports"}


def test_sidekiq(server):
    program = SIDEKIQ.require()
    sidekiq = Application(server, 5)
    sidekiq.run("ruby", "sidekiq_jobs.rb")
    row = sidekiq.expect("mailers", kind="Sidekiq", waiting=3, running=0, workers=0, delayed=1, state="ok")
    assert row["oldest_s"] is not None
    assert not row["oldest_is_minimum"]
    with sidekiq.worker(program, "-r", "./sidekiq_jobs.rb", "-q", "mailers", "-c", "2"):
        sidekiq.expect("mailers", waiting=1, running=2, workers=2, state="busy")
