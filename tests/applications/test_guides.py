"""What the guides promise to applications beyond the faults that the campaign and the table cover."""

import asyncio
import contextlib
import os
import subprocess
import time
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import dramatiq
import pytest
import redis
from dramatiq.brokers.redis import RedisBroker

from ironkv.testing import Cluster, Server, wait_for
from tests.applications.campaign import wait_for_jobs
from tests.applications.catalog import CELERY_IN_THE_WEB, FROM_GUIDES, JOB_QUEUES, PROGRAMS, Application
from tests.applications.running import Running
from tests.applications.workloads import OF_ASYNCIO, OF_DRAMATIQ
from tests.programs import NODE

pytestmark = [pytest.mark.system, pytest.mark.nightly]

KEYS_OF_RUNNING_JOBS = {"BullMQ-guide": "bull:work:active", "Celery-guide": "unacked", "RQ-guide": "rq:wip:*"}
ABANDONED_S = 95
"""Seconds after which RQ regards the job of a silent worker as abandoned. BullMQ needs less."""


@contextlib.contextmanager
def started(
    applications: Mapping[str, Application], port: int, directory: Path, interval_s: float
) -> Iterator[list[Running]]:
    """Run each application on a database of its own, and end with SIGKILL."""
    NODE.require()
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(
                contextlib.closing(Running(*each, f"redis://127.0.0.1:{port}/{db}", directory, interval_s))
            )
            for db, each in enumerate(applications.items())
        ]


def job_queues(job_s: int) -> dict[str, Application]:
    """Return the job queues, of which Celery waits only 30 s for a dead worker."""
    found = {}
    for name in KEYS_OF_RUNNING_JOBS:
        settings = FROM_GUIDES[name].environment["SETTINGS"].replace("3600", "30")
        found[name] = FROM_GUIDES[name]._replace(environment={"SETTINGS": settings, "JOB_S": str(job_s)})
    return found


def test_a_job_survives_the_crash_of_its_worker(tmp_path: Path) -> None:
    with Server(parent=tmp_path) as server:
        with started(job_queues(job_s=170), server.port, tmp_path / "first", interval_s=3600):
            for db, pattern in enumerate(KEYS_OF_RUNNING_JOBS.values()):
                with redis.Redis(port=server.port, db=db, socket_timeout=None) as client:
                    wait_for(partial(client.keys, pattern), f"{pattern} has the job", 120)
        time.sleep(ABANDONED_S)
        # The new producers submit another job with the number 1.
        with started(job_queues(job_s=0), server.port, tmp_path / "second", interval_s=3600) as running:
            for each in running:
                wait_for(lambda each=each: each.done() == [1, 1], f"{each.name} has done both jobs", 120)


def test_a_web_process_gets_an_exception_in_an_outage(tmp_path: Path) -> None:
    """The exception ends each producer. Celery's producer gets the additional settings for web processes."""
    of_celery = {"SETTINGS": CELERY_IN_THE_WEB, "JOB_S": "0.01", "WEB_PROCESS": "1"}
    applications = FROM_GUIDES | {"Celery-guide": FROM_GUIDES["Celery-guide"]._replace(environment=of_celery)}
    with (
        Cluster(parent=tmp_path) as cluster,
        started(applications, cluster.proxy().port, tmp_path / "logs", interval_s=3) as running,
    ):
        assert wait_for_jobs(running) == running
        for node in cluster.nodes:
            node.kill()
        began = time.monotonic()
        for each in running:
            wait_for(lambda each=each: each.is_broken, f"{each.name} gives up", 30)
            print(f"{each.name} has given up within {time.monotonic() - began:.0f} s")


def test_the_requests_of_an_asyncio_process_wait_for_a_frozen_leader(tmp_path: Path) -> None:
    """The default pool would raise an error for each request after the first 100."""

    async def count_to_150(client: Any) -> list[int]:
        async with client:
            return sorted(await asyncio.gather(*(client.incr("n") for _ in range(150))))

    with Cluster(parent=tmp_path) as cluster:
        names: dict[str, Any] = {}
        exec(OF_ASYNCIO.replace("redis://127.0.0.1:6379", cluster.proxy().url), names)
        with redis.Redis(port=cluster.proxy().port, socket_timeout=None) as client:
            client.set("n", 0)
        cluster.wait_for_leader().pause()
        assert asyncio.run(count_to_150(names["client"])) == [*range(1, 151)]


def test_a_dramatiq_worker_starts_on_thousands_of_similar_delayed_jobs(tmp_path: Path) -> None:
    """With its default prefetch, the worker would time out in its first fetch, and run none of them."""
    count = 4_000
    done = tmp_path / "done"
    done.touch()
    with Server(parent=tmp_path) as server:
        broker = RedisBroker(url=server.url)
        with contextlib.closing(broker.client.connection_pool):
            for number in range(count):
                message: Any = dramatiq.Message("default", "record", (number, "x" * 10_000), {}, {})
                broker.enqueue(message, delay=1)
        environment = {**os.environ, **OF_DRAMATIQ, "URL": server.url, "DONE": str(done)}
        with subprocess.Popen(JOB_QUEUES["Dramatiq"].worker, cwd=PROGRAMS, env=environment) as worker:
            try:
                wait_for(lambda: len(set(done.read_text().split())) == count, "all jobs have run", 600, 1)
            finally:
                worker.terminate()
