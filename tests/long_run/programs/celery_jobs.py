"""Celery, with its broker and its results in the store."""

import sys
from concurrent.futures import ThreadPoolExecutor

from celery import Celery, signals

from tests.long_run.programs import RESULT_S, TIMEOUT_S, protocol

app = Celery(broker=sys.argv[2], backend=sys.argv[2])
app.conf.broker_transport_options = {"socket_timeout": TIMEOUT_S}
app.conf.redis_socket_timeout = TIMEOUT_S
app.conf.result_expires = RESULT_S
app.conf.task_publish_retry = False  # a retry would hide the error
task = app.task(name="carry_out")(protocol.carry_out)
callers = ThreadPoolExecutor(4)


@signals.setup_logging.connect
def keep_log_handlers(**_: object) -> None:
    """Do nothing. Celery leaves the logging alone if this signal has a receiver."""


def send(payload: str) -> None:
    """Send a task. As in most applications, only some tasks have a result."""
    task.apply_async([payload], ignore_result=len(payload) % 10 != 0)


def submit(payloads: list[str]) -> None:
    list(callers.map(send, payloads))


def work() -> None:
    app.worker_main(["worker", "--pool", "solo", "--without-mingle", "--without-gossip"])


protocol.main(work, submit)
