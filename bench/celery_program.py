"""The Celery application of `bench.celery_jobs`. Run as a program, this is its producer.

The producer reads lines such as `200 50`, adds 200 jobs at 50 a second, and then prints an empty line.
Each job appends one byte to a file, so the size of that file is the number of finished jobs.
"""

import multiprocessing
import os
import sys
import time
from typing import Final

from celery import Celery
from kombu import Queue

PRODUCERS: Final = 4
BROKER: Final = os.environ["BENCH_BROKER"]

app = Celery("jobs", broker=BROKER)
app.conf.update(task_ignore_result=True, task_acks_late=True, task_default_queue="jobs")
if BROKER.startswith("amqp"):  # RabbitMQ makes IronKV's promise only with these two settings
    app.conf.update(
        task_queues=[Queue("jobs", queue_arguments={"x-queue-type": "quorum"})],
        broker_transport_options={"confirm_publish": True},
    )


def _note_job() -> None:
    with open(os.environ["BENCH_DONE"], "ab") as done:
        done.write(b".")


job = app.task(name="job")(_note_job)


def _produce(number: int, jobs: int, per_second: float) -> None:
    """Add every fourth job, beginning with job `number`."""
    began = time.monotonic()
    for position in range(number, jobs, PRODUCERS):
        time.sleep(max(began + position / per_second - time.monotonic(), 0.0))
        job.delay()


def main() -> None:
    with multiprocessing.get_context("fork").Pool(PRODUCERS) as pool:
        for line in sys.stdin:
            jobs, per_second = line.split()
            pool.starmap(_produce, [(n, int(jobs), float(per_second)) for n in range(PRODUCERS)], chunksize=1)
            print(flush=True)


if __name__ == "__main__":
    main()
