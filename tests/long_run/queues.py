"""Job queues whose backlogs grow and drain. Each accepted job must be carried out once, with its payload."""

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

from ironkv.system import clock
from ironkv.testing import wait_for
from tests.long_run.clients import LIMIT_S, InDoubt
from tests.long_run.library import LibraryProcess
from tests.long_run.recording import NOTE, Recorder

BATCH: Final = 100
REST_S: Final = 0.5
"""Seconds between two jobs, beside those of a backlog."""
WAITING_MAX: Final = 4
"""Waiting jobs at which the producer pauses, unless it builds a backlog."""
LOST_AFTER_S: Final = 90.0
"""Seconds without progress after which waiting jobs count as lost. BullMQ finds a stalled job within 60.

They count from the end of a long script, during which no worker can make progress.
"""
NEAR_JOBS: Final = 2 * BATCH
"""Most jobs between the newest finished job and a job in a worker's hand. A batch arrives in any order."""
REPEAT_WITHIN_S: Final = 1_200.0
"""Seconds in which a job that an error has hit runs again. RQ looks for such jobs every ten minutes."""
KEPT_JOBS: Final = 100
"""Completed jobs that BullMQ keeps when it removes the others."""


class QueueLibrary(NamedTuple):
    name: str
    file: str
    queue: str
    """Name of the queue in the doctor's findings."""
    workers: int
    in_hand: int
    """Most jobs that one error of a worker can affect."""
    repeats_after: tuple[str, ...] = ()
    """Words in the errors of an outage after which the library runs the job in hand again, by design."""
    keeps_completed: bool = False
    is_slow: bool = False
    """Whether the workers may need more than the run for a backlog, because a job takes many round trips."""


EXPIRED_LOCK: Final = ("Missing lock for job", "could not renew lock for job")
"""What BullMQ says after an outage of more than 30 s."""
LOST_SUBSCRIPTION: Final = ("Connection to broker lost",)
"""What Celery says when the proxy has disconnected its subscriber."""
LIBRARIES: Final = (
    QueueLibrary(
        "BullMQ",
        "bullmq_jobs.cjs",
        "{bull}:work",
        workers=1,
        in_hand=1,
        repeats_after=EXPIRED_LOCK,
        keeps_completed=True,
    ),
    QueueLibrary("RQ", "rq_jobs.py", "default", workers=8, in_hand=1, is_slow=True),
    QueueLibrary(
        "Celery",
        "celery_jobs.py",
        "celery",
        workers=4,
        in_hand=2,
        repeats_after=LOST_SUBSCRIPTION,
        is_slow=True,
    ),
    QueueLibrary("the stream", "stream_jobs.py", "events (billing)", workers=1, in_hand=100),
)


def payload_of(number: int) -> str:
    """Return the text of a job. Most have about 150 bytes, 1 % have 5 kB, and 0.1 % have 100 kB."""
    chance = Random(number)
    size = chance.randrange(20, 300)
    if number % 1_000 == 250:
        size = 100_000
    elif number % 100 == 10:
        size = 5_000
    return f"{number} {chance.randbytes(size).hex()[:size]}"


class Excuse(NamedTuple):
    """Allows one of `jobs` to run twice, because a worker had it in hand at an error.

    The error does not name the job, so `jobs` has those that were at the head of the queue at that moment.
    """

    jobs: range
    expires_at: float


class JobLedger:
    """The fate of each job of one queue. Any thread may use it."""

    def __init__(
        self, library: QueueLibrary, recorder: Recorder, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._clock = clock
        self._library = library
        self._recorder = recorder
        self._lock = threading.Lock()
        self._is_done: list[bool] = []
        self._excuses: list[Excuse] = []
        self._newest_done = 0
        self.waiting: set[int] = set()
        """Numbers of the accepted jobs that no worker has reported yet."""
        self.done = 0

    @contextlib.contextmanager
    def submitting(self, count: int) -> Iterator[list[str]]:
        """Yield the payloads of new jobs. If the block raises an error, each of them may run or not."""
        numbers = range(len(self._is_done), len(self._is_done) + count)
        self._is_done += [False] * count
        yield [*map(payload_of, numbers)]
        with self._lock:
            self.waiting.update(number for number in numbers if not self._is_done[number])

    def note_done(self, payload: str) -> None:
        name = self._library.name
        number = int(payload.partition(" ")[0])
        with self._lock:
            if number >= len(self._is_done) or payload != payload_of(number):
                self._recorder.violation(f"{name} has run a job that nobody has sent: {payload:.100}")
            elif self._is_done[number]:
                self._report_repeat(number)
            else:
                self._is_done[number] = True
                self.waiting.discard(number)
                self._newest_done = max(self._newest_done, number)
                self.done += 1

    def note_error_of_worker(self, text: str) -> None:
        """Excuse the jobs in the hand of a worker, if this error would cost them on Redis, too."""
        library = self._library
        with self._lock:
            newest = self._newest_done
            jobs = range(newest - NEAR_JOBS, min(newest + NEAR_JOBS, len(self._is_done)))
            if any(words in text for words in library.repeats_after):
                # The job may go to the end of the queue, so the time counts from the end of a backlog.
                has_backlog = len(self.waiting) > NEAR_JOBS
                expires_at = math.inf if has_backlog else self._clock() + REPEAT_WITHIN_S
                self._excuses += [Excuse(jobs, expires_at)] * library.in_hand

    def close_backlog(self) -> None:
        """Report the jobs that still wait as lost, and let the excuses of this backlog expire."""
        with self._lock:
            if lost := sorted(self.waiting):
                self._recorder.violation(
                    f"{self._library.name} has lost {len(lost)} jobs, such as {lost[:10]}"
                )
            self.waiting.clear()
            latest = self._clock() + REPEAT_WITHIN_S
            self._excuses = [
                each._replace(expires_at=latest) if math.isinf(each.expires_at) else each
                for each in self._excuses
            ]

    def _report_repeat(self, job: int) -> None:
        text = f"{self._library.name} has run job {job} twice"
        if self._use_excuse(job):
            self._recorder.event(NOTE, f"{text}, after an error of its worker")
        else:
            self._recorder.violation(text)

    def _use_excuse(self, job: int) -> bool:
        for excuse in self._excuses:
            if job in excuse.jobs and self._clock() < excuse.expires_at:
                self._excuses.remove(excuse)
                return True
        return False


class JobQueue:
    """The producer and the workers of one library. One thread at a time uses it."""

    def __init__(self, library: QueueLibrary, url: str, recorder: Recorder, backlog: int) -> None:
        self.name = library.name
        self.ledger = JobLedger(library, recorder)
        self.has_drained = False
        """Whether a backlog of the full size has come and gone."""
        self.is_fed = True
        """Whether the producer sends single jobs. Any thread may change this."""
        self._library = library
        self._url = url
        self._recorder = recorder
        self._backlog = backlog
        self._workers: list[LibraryProcess] = []
        self._worker_options: Sequence[str] = ()

    def run_steadily(self, worker_options: Sequence[str], over: threading.Event) -> None:
        """Send single jobs to running workers until `over` is set, and wait until they are done."""
        with self._producer() as producer, self._running_workers(1, *worker_options):
            self._trickle(producer, over)

    def run_with_backlog(self, maintenance: threading.Lock, duration_s: float, over: threading.Event) -> None:
        """Let a backlog grow while the workers are down, let it drain, and then go on with single jobs.

        A long script takes `maintenance`, because together with a slow or absent node it may cause errors.
        So does the start of the workers: BullMQ fetches 40 jobs one by one before it starts the first, and on
        slow disks the first locks expire meanwhile.
        """
        library = self._library
        hurry_at = time.monotonic() + 0.9 * duration_s if library.is_slow else math.inf
        with self._producer() as producer:
            self._recorder.backlogs[library.queue] = clock.boot_s()
            self._grow(producer, self._backlog, over)
            with contextlib.ExitStack() as workers:
                with maintenance:
                    first_job = partial(self.has_done, self.ledger.done + min(1, len(self.ledger.waiting)))
                    count = min(library.workers, 3 + self._backlog // 1_000)
                    workers.enter_context(self._running_workers(count))
                    wait_for(first_job, f"{self.name} finishes a job", LIMIT_S, 0.2)
                    self._recorder.backlogs[library.queue] = math.inf
                self._drain(hurry_at)
            if left := len(self.ledger.waiting):
                with maintenance, self._recorder.long_script():
                    self._recorder.event(NOTE, f"{self.name} finishes {left:,} jobs in bulk")
                    producer.call("finish_in_bulk", limit_s=LIMIT_S + left / 100)
                self.ledger.close_backlog()
            del self._recorder.backlogs[library.queue]
            self._recorder.event(NOTE, f"the backlog of {self.name} has drained")
            with self._running_workers(1):
                if library.keeps_completed:
                    with maintenance, self._recorder.long_script():
                        self._trim(producer)
                self.has_drained = True
                self._trickle(producer, over)

    def has_done(self, count: int) -> bool:
        return self.ledger.done >= count

    def leave_jobs(self) -> None:
        """Send some jobs, which wait until the queue runs again."""
        with self._producer() as producer:
            self._submit(producer, 20)

    def _producer(self) -> contextlib.closing[LibraryProcess]:
        process = LibraryProcess(
            self._library.file, "producer", self._url, self._recorder, self.ledger.note_done
        )
        return contextlib.closing(process)

    def _submit(self, producer: LibraryProcess, count: int, function: str = "submit", *more: Any) -> None:
        try:
            with self.ledger.submitting(count) as payloads:
                producer.call(function, payloads, *more)
        except InDoubt as error:
            self._recorder.error(producer.name, str(error))
            time.sleep(REST_S)

    def _grow(self, producer: LibraryProcess, size: int, over: threading.Event) -> None:
        while len(self.ledger.waiting) < size and not over.wait(0.1):
            self._submit(producer, BATCH)
        self._recorder.event(NOTE, f"{self.name} has a backlog of {len(self.ledger.waiting):,} jobs")

    def _trickle(self, producer: LibraryProcess, over: threading.Event) -> None:
        while not over.wait(REST_S):
            if self.is_fed and len(self.ledger.waiting) < WAITING_MAX:
                self._submit(producer, 1)
            self._restart_ended_workers()
        self._drain()

    def _drain(self, hurry_at: float = math.inf) -> None:
        """Wait until all jobs are done or lost. From the time `hurry_at` on, one batch of them is enough."""
        ledger = self.ledger
        enough = ledger.done + BATCH
        deadline = time.monotonic() + LOST_AFTER_S
        while ledger.waiting and time.monotonic() < deadline:
            done = ledger.done
            began = clock.boot_s()
            if done >= enough and time.monotonic() > hurry_at:
                return
            time.sleep(REST_S)
            self._restart_ended_workers()
            if ledger.done > done or self._recorder.script_ends_at > began:
                deadline = time.monotonic() + LOST_AFTER_S
        ledger.close_backlog()

    def _trim(self, producer: LibraryProcess) -> None:
        """Let BullMQ remove nearly all completed jobs, which it does in one script."""

        def is_trimmed() -> bool:
            try:
                return producer.call("countCompleted") < 2 * KEPT_JOBS
            except InDoubt as error:
                self._recorder.error(producer.name, str(error))
                return False

        self._submit(producer, 1, "submitAndTrim", KEPT_JOBS)
        wait_for(is_trimmed, f"{self.name} removes its completed jobs", LIMIT_S, 0.2)
        self._recorder.event(NOTE, f"{self.name} has removed its completed jobs")

    # -- workers

    def _start_worker(self) -> LibraryProcess:
        callbacks = self.ledger.note_done, self.ledger.note_error_of_worker
        return LibraryProcess(
            self._library.file, "worker", self._url, self._recorder, *callbacks, self._worker_options
        )

    @contextlib.contextmanager
    def _running_workers(self, count: int, *options: str) -> Iterator[None]:
        self._worker_options = options
        self._workers = [self._start_worker() for _ in range(count)]
        try:
            yield
        finally:
            for worker in self._workers:
                worker.close()

    def _restart_ended_workers(self) -> None:
        """Report and replace the workers that have exited."""
        for place, worker in enumerate(self._workers):
            if worker.has_ended:
                self._recorder.violation(f"{worker.name} has exited")
                worker.close()
                self._workers[place] = self._start_worker()
