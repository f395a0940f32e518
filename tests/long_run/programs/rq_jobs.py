"""RQ. Its worker does not fork, because 100,000 forks would take most of the run."""

import sys

import redis
from rq import Queue, SimpleWorker

from tests.long_run.programs import RESULT_S, TIMEOUT_S, protocol

connection = redis.from_url(sys.argv[2], socket_timeout=TIMEOUT_S)
queue = Queue(connection=connection)


def submit(payloads: list[str]) -> None:
    jobs = [Queue.prepare_data(protocol.carry_out, [each], result_ttl=RESULT_S) for each in payloads]
    queue.enqueue_many(jobs)


def work() -> None:
    SimpleWorker([queue], connection=connection).work(logging_level="WARNING")


protocol.main(submit, work)
