"""Celery, with its broker and its results in the store."""

import base64
import json
import logging
import sys
from concurrent.futures import ThreadPoolExecutor

import redis
from celery import Celery, signals
from kombu.transport.virtual.base import W_NO_CONSUMERS

from tests.long_run.programs import RESULT_S, TIMEOUT_S, protocol

CALLERS = 34
"""Threads that send tasks. Each task waits for its commit, so a few would need hours for a backlog."""

app = Celery()
app.config_from_object(protocol.settings_of("Celery"))
app.conf.result_expires = RESULT_S
if sys.argv[1] == "producer":
    app.conf.broker_transport_options |= {"socket_timeout": TIMEOUT_S}
    app.conf.broker_pool_limit = CALLERS
    app.conf.redis_socket_timeout = TIMEOUT_S
    app.conf.task_publish_retry = False  # a retry would hide the error
task = app.task(name="carry_out", ignore_result=False)(protocol.carry_out)
callers = ThreadPoolExecutor(CALLERS)


@signals.setup_logging.connect
def keep_log_handlers(**_: object) -> None:
    """Do nothing. Celery leaves the logging alone if this signal has a receiver."""


def send(payload: str) -> None:
    """Send a task. As in most applications, only some tasks have a result."""
    task.apply_async([payload], ignore_result=len(payload) % 10 != 0)


def submit(payloads: list[str]) -> None:
    list(callers.map(send, payloads))


def finish_in_bulk() -> None:
    """Carry out the waiting tasks without a worker, and empty the queue as `celery purge` does."""
    queue = app.conf.task_default_queue
    with redis.from_url(sys.argv[2], socket_timeout=TIMEOUT_S) as connection:
        waiting = connection.llen(queue)
        for start in range(0, waiting, 500):
            for message in connection.lrange(queue, start, start + 499):
                arguments, *_ = json.loads(base64.b64decode(json.loads(message)["body"]))
                protocol.carry_out(*arguments)
    removed = app.control.purge()
    assert removed == waiting


def work() -> None:
    # A stopping worker warns if it has to put back a task that has just arrived. The ledger judges that task.
    logging.getLogger("kombu.transport.virtual.base").addFilter(lambda record: record.msg != W_NO_CONSUMERS)
    pool = "prefork" if protocol.HAS_SLOW_JOBS else "solo"
    app.worker_main(["worker", "--pool", pool, "--concurrency", "2", "--without-mingle", "--without-gossip"])


protocol.main(work, submit, finish_in_bulk)
