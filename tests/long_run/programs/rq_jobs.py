"""RQ. Its worker does not fork, because 100,000 forks would take most of the run."""

import logging
import sys

import redis
from rq import Queue, SimpleWorker
from rq.job import Job

from tests.long_run.programs import IDLE, RESULT_S, TIMEOUT_S, protocol

connection = redis.from_url(sys.argv[2], socket_timeout=TIMEOUT_S)
queue = Queue(connection=connection)


def submit(payloads: list[str]) -> None:
    jobs = [Queue.prepare_data(protocol.carry_out, [each], result_ttl=RESULT_S) for each in payloads]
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
    """Stops between two jobs. At SIGTERM, RQ would drop a job that it is just fetching, also on Redis.

    This worker writes a heartbeat whenever it looks for the signal. So it cannot stand for a worker that
    only waits: an outage could find it with a write in flight.
    """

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
    # Minutes after BUSY has ended a worker, another one warns of its job. The ledger judges that job.
    logging.getLogger("rq.registry").addFilter(lambda record: "AbandonedJobError" not in record.getMessage())
    worker = SimpleWorker if IDLE in sys.argv else PollingWorker
    worker([queue], connection=connection).work(logging_level="WARNING")


protocol.main(work, submit, finish_in_bulk)
