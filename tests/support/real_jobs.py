"""A shop for each job queue library, which leaves real jobs in every stage.

The program of a shop queues the orders 1041, 1042 and, for an hour later, 1045. Its worker fails at 1041, and
is killed while 1042 hangs. Then the program queues 1043 and 1044, which wait.
The proof that the worker lives is made permanent, so that 1042 counts as running however slow a test is.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import redis

from ironkv.modules.queues.state.view import Place
from tests.programs import NODE, ROOT, SIDEKIQ

PROGRAMS = ROOT / "tests/modules/queues/jobs/shop"
ORDERS = {"waiting": [1043, 1044], "running": [1042], "delayed": [1045], "failed": [1041]}
PATIENCE_S = 90


class Shop(NamedTuple):
    place: Place
    task: str = "orders.send_receipt"
    arguments: str = "({}, 'zoë@shop.test')"
    error: str = "smtplib.SMTPServerDisconnected: Connection unexpectedly closed"
    stages: tuple[str, ...] = (*ORDERS,)

    def check(self, stage, jobs):
        """Assert that these documents are the shop's jobs in one stage."""
        wanted = [(self.task, self.arguments.format(order)) for order in ORDERS[stage]]
        assert [(job["task"], job["arguments"]) for job in jobs] == wanted, (self.place.kind, stage, jobs)
        for job in jobs:
            assert job["id"]
            assert job["error"] == (self.error if stage == "failed" else "")
            assert 3_000 < job["due_in_s"] <= 3_600 if stage == "delayed" else job["due_in_s"] is None
            has_no_time = stage == "waiting" and self.place.kind == "Celery"
            assert job["age_s"] is None if has_no_time else job["age_s"] < 600


SHOPS = {
    "Celery": Shop(Place("Celery", 1, b"mail", b"", b"\x06\x16"), stages=("waiting", "running", "delayed")),
    "RQ": Shop(Place("RQ", 2, b"mail", b"rq:")),
    "Dramatiq": Shop(Place("Dramatiq", 3, b"mail", b"dramatiq:"), error=""),  # only a retry stores one
    "BullMQ": Shop(
        Place("BullMQ", 4, b"mail", b"bull:"), "sendReceipt", '{{"order":{},"address":"zoë@shop.test"}}',
        "Connection unexpectedly closed",
    ),
    "Sidekiq": Shop(
        Place("Sidekiq", 5, b"mail"), "SendReceipt", '[{}, "zoë@shop.test"]',
        "IOError: Connection unexpectedly closed",
    ),
    "arq": Shop(
        Place("arq", 6, b"arq:queue"), error="SMTPServerDisconnected('Connection unexpectedly closed')"
    ),
    "SAQ": Shop(Place("SAQ", 7, b"mail", b"saq:"), arguments="(order={}, address='zoë@shop.test')"),
    "Taskiq": Shop(Place("Taskiq", 8, b"mail", detail=b"taskiq"), stages=("waiting", "running")),
}  # fmt: skip
INSTALLED = ("Celery", "RQ", "Dramatiq", "BullMQ", "Sidekiq")
"""The libraries that the tests' environment has. The keys of the others are only recorded."""


def _command(library: str, role: str) -> list[str | Path]:
    if library == "BullMQ":
        return [NODE.require(), ROOT / "tests/clients/node/bullmq_shop.mjs", role]
    if library == "Sidekiq":
        worker = [SIDEKIQ.require(), "-r", "./with_sidekiq.rb", "-q", "mail", "-c", "1"]
        return worker if role == "work" else ["ruby", "with_sidekiq.rb", role]
    return [sys.executable, f"with_{library.lower()}.py", role]


def run_shop(library: str, port: int) -> None:
    """Run one shop against the node at this port, in the shop's own database."""
    url = f"redis://127.0.0.1:{port}/{SHOPS[library].place.db}"
    options = {"cwd": PROGRAMS, "env": {**os.environ, "REDIS_URL": url, "C_FORCE_ROOT": "1"}}
    subprocess.run(_command(library, "before"), check=True, timeout=PATIENCE_S, **options)
    work = _command(library, "work")
    with subprocess.Popen(work, stdout=subprocess.PIPE, start_new_session=True, **options) as worker:
        try:
            assert b"hanging\n" in worker.stdout, f"the worker of {library} has exited"
        finally:
            os.killpg(worker.pid, signal.SIGKILL)
    with redis.Redis.from_url(url) as client:
        for key in client.keys("bull:mail:*:lock"):
            client.persist(key)
        for key in client.keys("rq:worker:*"):
            if client.type(key) == b"hash":
                client.hset(key, "last_heartbeat", "2100-01-01T00:00:00.0Z")
                client.persist(key)
        for process in client.zrange("dramatiq:__heartbeats__", 0, -1):
            client.zincrby("dramatiq:__heartbeats__", 3_600_000, process)
    subprocess.run(_command(library, "after"), check=True, timeout=PATIENCE_S, **options)
