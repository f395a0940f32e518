"""RQ. Its worker forks only for slow jobs, because 100,000 forks would take most of the run."""

import sys

import redis
from rq import Queue, SimpleWorker, Worker
from rq.job import Job

from tests.long_run.programs import RESULT_S, TIMEOUT_S, protocol

connection = redis.from_url(sys.argv[2], socket_timeout=TIMEOUT_S)
queue = Queue(connection=connection)
retry = protocol.settings_of("RQ")["retry"]


def submit(payloads: list[str]) -> None:
    jobs = [
        Queue.prepare_data(protocol.carry_out, [each], result_ttl=RESULT_S, retry=retry) for each in payloads
    ]
    queue.enqueue_many(jobs)


def finish_in_bulk() -> None:
    """Carry out the waiting jobs without a worker, and empty the queue, which RQ does in one script."""
    ids = queue.get_job_ids()
    for start in range(0, len(ids), 500):
        for job in filter(None, Job.fetch_many(ids[start : start + 500], connection)):
            protocol.carry_out(*job.args)
    removed = queue.empty()
    assert removed == len(ids)


class PollingWorker(SimpleWorker):
    """Stops between two jobs. At SIGTERM, RQ would drop a job that it is just fetching, also on Redis."""

    def _shutdown(self) -> None:
        self._stop_requested = True

    def dequeue_job_and_maintain_ttl(
        self, timeout: int | None, max_idle_time: int | None = None
    ) -> tuple[Job, Queue] | None:
        while not self._stop_requested:
            if found := super().dequeue_job_and_maintain_ttl(timeout, max_idle_time=2):
                return found
        return None


def work() -> None:
    worker = Worker if protocol.HAS_SLOW_JOBS else PollingWorker
    own = redis.from_url(sys.argv[2])  # as `rq worker --url` connects; RQ then sets the timeout
    worker([Queue(connection=own)], connection=own).work(logging_level="WARNING")


protocol.main(work, submit, finish_in_bulk)
