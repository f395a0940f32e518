"""All applications of a run. They are the same for IronKV and for Redis."""

import argparse
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from random import Random
from typing import Final

from ironkv.testing import wait_for
from tests.long_run.applications import PARTS, DriftingCache, Exporter
from tests.long_run.clients import LIMIT_S, working
from tests.long_run.clocks import Clocks
from tests.long_run.crowds import BlockedReaders, ShortConnections, Subscribers
from tests.long_run.programs import SLOW_JOBS
from tests.long_run.queues import LIBRARIES, JobQueue
from tests.long_run.recording import Recorder

MAIN_DB: Final = 1
"""Database of the queues and the web application. The keys with exact replies are in database 0."""
CACHE_DB: Final = 2
IDLE_SHARE: Final = 1 / 3
"""Share of the queues that get no jobs during a fault."""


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
        self._chance = chance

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
    def with_busy_workers(self) -> Iterator[None]:
        """Run the web application, and one worker for each queue, which is always in the middle of a job."""
        with self._running_steadily(self._queues, SLOW_JOBS):
            yield
            for queue in self._queues:
                queue.is_fed = True

    def require_jobs(self) -> None:
        """Require that the workers of each queue carry out further jobs. Raises NeverHappened.

        Afterwards, some queues get no jobs, so that the next fault finds their workers idle.
        """
        for queue in self._queues:
            queue.is_fed = True
        self._wait_for_jobs(self._queues)
        for queue in self._queues:
            queue.is_fed = self._chance.random() > IDLE_SHARE

    def _wait_for_jobs(self, queues: list[JobQueue]) -> None:
        # The first job may be one that the worker had already fetched.
        goals = {queue: queue.ledger.done + 2 for queue in queues}
        for queue, goal in goals.items():
            wait_for(partial(queue.has_done, goal), f"{queue.name} carries out jobs", LIMIT_S, 0.1)

    @contextmanager
    def _running_steadily(self, queues: list[JobQueue], *options: str) -> Iterator[None]:
        """Run the web application and these queues. The block begins once all have done some work."""
        turns = {part: part.turns for part in self._parts}
        tasks = {part.name: part.run for part in self._parts}
        tasks |= {queue.name: partial(queue.run_steadily, options) for queue in queues}
        with working(tasks, self._recorder):
            self._wait_for_jobs(queues)
            wait_for(lambda: all(part.turns > turns[part] for part in turns), "all parts work", LIMIT_S, 0.1)
            yield

    def without_queues(self) -> AbstractContextManager[None]:
        """Run only the web application, while some jobs wait. After an error, a worker might drop its job."""
        for queue in self._queues:
            queue.leave_jobs()
        return working({part.name: part.run for part in self._parts}, self._recorder)

    def light(self) -> AbstractContextManager[None]:
        """Run the web application, and queues whose workers keep up."""
        return self._running_steadily(self._queues)

    def full(self, duration_s: float) -> AbstractContextManager[None]:
        """Run all applications. The backlogs of the queues should drain in this time."""
        tasks = {part.name: part.run for part in (*self._parts, *self._crowds, *self._caches)}
        tasks |= {
            queue.name: partial(queue.run_with_backlog, self.maintenance, duration_s)
            for queue in self._queues
        }
        return working(tasks, self._recorder)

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
