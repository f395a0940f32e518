"""All applications of a run. They are the same for IronKV and for Redis."""

from __future__ import annotations

import argparse
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from random import Random
from typing import Final

from tests.long_run.applications import PARTS, DriftingCache, Exporter
from tests.long_run.clients import working
from tests.long_run.clocks import Clocks
from tests.long_run.crowds import BlockedReaders, ShortConnections, Subscribers
from tests.long_run.programs import IDLE
from tests.long_run.queues import LIBRARIES, JobQueue
from tests.long_run.recording import Recorder

MAIN_DB: Final = 1
"""Database of the queues and the web application. The keys with exact replies are in database 0."""
CACHE_DB: Final = 2


def memory_mb_for(options: argparse.Namespace) -> int:
    """Return the size of a container whose default `maxmemory` holds all backlogs and connections at once."""
    return 512 + 64 * (options.backlog // 4_000) + 64 * (options.crowd // 1_000)


class Workload:
    """The applications. They connect anew in each block, and at its end all accepted jobs are done."""

    def __init__(
        self,
        url: str,
        admin_url: str,
        cache_url: str | None,
        options: argparse.Namespace,
        recorder: Recorder,
        clocks: Clocks,
        chance: Random,
    ) -> None:
        """Prepare the applications. The URLs name no database. Without `cache_url`, there is no cache."""
        self._recorder = recorder

        def arguments(server_url: str) -> tuple[str, Recorder, Clocks, Random]:
            return f"{server_url}/{MAIN_DB}", recorder, clocks, Random(chance.random())

        self._parts = [part(*arguments(url)) for part in (*PARTS, ShortConnections)]
        self._parts.append(Exporter(*arguments(admin_url)))
        subscribers = options.crowd * 4 // 7
        self._crowds = [
            Subscribers(subscribers, *arguments(url)),
            BlockedReaders(options.crowd - subscribers, *arguments(url)),
        ]
        self._queues = [
            JobQueue(library, f"{url}/{MAIN_DB}", recorder, options.backlog) for library in LIBRARIES
        ]
        self._caches = []
        if cache_url is not None:
            self._caches = [
                DriftingCache(f"{cache_url}/{CACHE_DB}", recorder, clocks, Random(chance.random()))
            ]
        self.maintenance = threading.Lock()
        """Held during each operation on the cluster, and while BullMQ removes a whole backlog."""

    @contextmanager
    def with_waiting_workers(self) -> Iterator[None]:
        """Run the web application, and workers that get jobs only from `run_one_job_each`.

        The workers have no job during a fault, because Redis, too, would let them drop that job.
        """
        with ExitStack() as stack:
            for queue in self._queues:
                stack.enter_context(queue.running_workers(1, IDLE))
            self.run_one_job_each()
            with working({part.name: part.run for part in self._parts}, self._recorder):
                yield

    def run_one_job_each(self) -> None:
        """Require that the running workers of each queue carry out a new job."""
        for queue in self._queues:
            queue.run_one_job()

    def without_queues(self) -> AbstractContextManager[None]:
        """Run only the web application, while some jobs wait. After an error, a worker might drop its job."""
        for queue in self._queues:
            queue.leave_jobs()
        return working({part.name: part.run for part in self._parts}, self._recorder)

    def light(self) -> AbstractContextManager[None]:
        """Run the web application, and queues whose workers keep up."""
        tasks = {part.name: part.run for part in self._parts}
        tasks |= {queue.name: queue.run_steadily for queue in self._queues}
        return working(tasks, self._recorder)

    def full(self, duration_s: float) -> AbstractContextManager[None]:
        """Run all applications. The backlogs of the queues should drain in this time."""
        tasks = {part.name: part.run for part in (*self._parts, *self._crowds, *self._caches)}
        tasks |= {
            queue.name: partial(queue.run_with_backlog, self.maintenance, duration_s)
            for queue in self._queues
        }
        return working(tasks, self._recorder)

    @property
    def has_started(self) -> bool:
        return all(part.turns for part in self._parts) and all(queue.ledger.done for queue in self._queues)

    @property
    def needs_more_time(self) -> bool:
        """Whether a backlog has yet to drain, or the cache to fill. A violation ends the wait."""
        has_drained = all(queue.has_drained for queue in self._queues)
        has_evicted = all(cache.evicted for cache in self._caches)
        return not (has_drained and has_evicted) and not self._recorder.violations

    def counts(self) -> dict[str, int]:
        """Return the numbers of jobs, of turns and of evicted keys."""
        counts = {queue.name: queue.ledger.done for queue in self._queues}
        counts |= {part.name: part.turns for part in (*self._parts, *self._crowds, *self._caches)}
        return {**counts, "evicted": sum(cache.evicted for cache in self._caches)}
