"""An application under a load that goes on during a fault, and the count of what became of its jobs."""

import bisect
import contextlib
import math
import re
import statistics
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import redis

from ironkv.testing import NeverHappened, wait_for
from tests.applications.running import Running, kill_with_children
from tests.applications.workloads import PLAIN, Order, Workload

IN_FLIGHT_S: Final = 3.0
"""Seconds from the start of a fault in which a request may still be accepted, and take effect later."""
LAST_JOB_S: Final = 8.0
"""Seconds in which a worker finishes a job that is no longer in the store."""
IDLE_S: Final = 20
"""Seconds without a finished job after which a worker that has had its time to recover takes no more jobs."""
LOGGED_ERROR: Final = re.compile(r"[\w.]*(Error|Exception)\b|error: |.*could not connect to Redis")
"""The last line of a Python traceback, the first line of an error in Node.js, or RQ's line for an error."""
CHAINED_ERROR: Final = re.compile(r"During handling of the above|The above exception was")
CHILD_EXIT: Final = re.compile(r"WORKER TIMEOUT|Process '.*' pid:\d+ exited with|[Ww]ork.horse.* terminated")
"""What gunicorn, Celery and RQ log when they lose a child process."""


class Period(NamedTuple):
    """Monotonic times in seconds."""

    began: float
    ended: float


@dataclass(slots=True)
class Call:
    """One call of the producer, with monotonic times in seconds."""

    order: Order
    jobs: range
    began: float
    ended: float = math.inf
    is_accepted: bool = False
    has_failed: bool = False

    @property
    def is_open(self) -> bool:
        return self.ended == math.inf


class Counts(NamedTuple):
    """What became of one application on one store."""

    accepted: int
    lost: int
    """Accepted jobs that have not run, and are not in the store."""
    repeated: int
    """Runs of jobs beyond their first."""
    reserved: int
    """Jobs that a worker has taken from the queue, and that the store still has as unfinished."""
    exits: int
    hanging: int
    """Calls that never returned, except those that wait for the result of a job that has not run."""
    errors: int
    pause_s: float
    """Longest time without a finished job, from the last job before the fault."""
    in_flight: int
    """Jobs whose calls were open in the first `IN_FLIGHT_S` of the fault."""
    was_reached: bool
    """Whether the application made calls during the fault, none of which got through an outage."""
    plain_page_s: float | None = None
    """Median latency of the page without the store, from the tenth second of the fault to its end."""
    hung: int = 0
    """1 if the worker is alive, but has stopped taking the jobs that wait in its queue."""
    failed: int = 0
    """Calls that have raised an exception."""
    call_s: float = 0.0
    """Longest call since the fault began. A call that never returned counts for as long as it was watched."""
    has_resumed: bool = True
    """False if the pause has outlasted the trial, because the worker or the producer hangs."""


class Access(NamedTuple):
    """How one application reaches its database."""

    url: str
    environment: Mapping[str, str]
    """The settings of the programs."""
    client: redis.Redis
    """The connection with which the jobs in the database are counted. `UnderLoad` closes it."""


class UnderLoad(Running):
    """An application that gets single jobs until `begin_load`, and then calls at its workload's rate."""

    def __init__(self, name: str, workload: Workload, access: Access, logs: Path, chance: Random) -> None:
        self._workload = workload
        self._client = access.client
        self._chance = chance
        self._calls: dict[int, Call] = {}
        self._sending = threading.Lock()
        self._open_calls: set[int] = set()
        self._progress: list[float] = []
        """Times at which a job was seen to finish."""
        self._exits = 0
        self._load = Period(math.inf, math.inf)
        self.is_supervised = False
        """Whether a worker that exits is started again, as a supervisor does."""
        self._restarting = threading.Lock()
        environment = {"JOB_S": str(workload.job_s), "SENDERS": str(workload.senders), **access.environment}
        self._worker_url = access.url + environment.get("WORKER_URL_OPTIONS", "")
        application = workload.application._replace(environment=environment)
        super().__init__(name, application, access.url, logs, 0, self._worker_url)

    def _start(self, words: Sequence[str], url: str, *, is_producer: bool) -> subprocess.Popen[bytes]:
        # In production, the store has its own machines. Here, dozens of busy processes would starve it.
        words = ("nice", "-n", "5", *words)
        if is_producer and (own := self._environment.get("PRODUCER_SETTINGS")):
            words = ("env", f"SETTINGS={own}", *words)
        return super()._start(words, url, is_producer=is_producer)

    # -- the load

    @property
    def is_working(self) -> bool:
        """Whether a job has gone all the way. After `begin_load`, only the jobs since then count.

        Raises NeverHappened if a process has exited, for example because a package is missing.
        """
        if self.is_broken:
            raise NeverHappened("\n".join([f"{self.name} has exited:", *self.log_lines()[-15:]]))
        return bool(self._progress) and (
            self._load.began == math.inf or self.last_progress > self._load.began
        )

    def send_backlog(self) -> None:
        """Send the workload's backlog, and send it again if a busy machine lets the producer time out."""
        if not (backlog := self._workload.backlog):
            return
        for _ in range(3):
            call = self._send(backlog)
            wait_for(lambda call=call: not call.is_open, f"{self.name} has sent its backlog", 120)
            if call.is_accepted:
                return
        raise NeverHappened(f"the backlog of {self.name} is never accepted")

    def send_largest_order(self) -> None:
        if self._workload.largest:
            self._send(self._workload.largest)

    def begin_load(self) -> None:
        self.skip_banner()
        self._load = Period(time.monotonic(), math.inf)

    def end_load(self) -> None:
        self._load = self._load._replace(ended=time.monotonic())

    def _feed(self) -> None:
        reader = threading.Thread(target=self._read_answers, name=f"answers of {self.name}")
        reader.start()
        workload = self._workload
        next_call_at = 0.0
        done_bytes = 0
        while not self._over.wait(min(0.05, 0.5 / workload.calls_per_s)):
            if self.is_supervised:
                self._restart_exited_worker()
            now = time.monotonic()
            if (size := self._done.stat().st_size) > done_bytes:
                done_bytes = size
                self._progress.append(now)
            if now < next_call_at or now > self._load.ended:
                continue
            if now < self._load.began:
                next_call_at = now + 1
                if not self._open_calls and not self._accepted():
                    self._send(Order(workload.kinds[0]))
                continue
            next_call_at = max(next_call_at, now - 1) + self._chance.uniform(0.5, 1.5) / workload.calls_per_s
            order = workload.draw(self._chance)
            if len(self._open_calls) < workload.senders:
                self._send(order)
        reader.join()

    def _send(self, order: Order) -> Call:
        producer = self._processes[0]
        assert producer.stdin is not None
        with self._sending:
            last = next(reversed(self._calls.values()), None)
            number = last.jobs.stop if last else 1
            call = self._calls[number] = Call(order, range(number, number + order.count), time.monotonic())
            self._open_calls.add(number)
            with contextlib.suppress(BrokenPipeError):
                producer.stdin.write(f"{number} {order.kind} {order.count} {order.size}\n".encode())
        return call

    def _read_answers(self) -> None:
        producer = self._processes[0]
        assert producer.stdout is not None
        with open(producer.stdout.fileno(), closefd=False) as answers:
            for line in answers:
                number, _, word = line.strip().partition(" ")
                call = self._calls[int(number)]
                call.has_failed = word == "failed"
                call.is_accepted |= not call.has_failed
                if word != "accepted":
                    call.ended = time.monotonic()
                    self._open_calls.remove(int(number))
                if not word and not self._workload.fetch and call.order.kind != PLAIN:
                    self._progress.append(call.ended)

    def _restart_exited_worker(self) -> None:
        words = self._workload.application.worker
        with self._restarting:
            if words and not self._over.is_set() and self._processes[1].poll() is not None:
                self._exits += 1
                kill_with_children(self._processes[1])
                self._processes[1] = self._start(words, self._worker_url, is_producer=False)

    def close(self) -> None:
        with self._restarting:  # or else a new worker might start after the old one was killed
            self._over.set()
        super().close()
        self._client.close()

    # -- the count

    @property
    def last_progress(self) -> float:
        return self._progress[-1]

    def is_settled(self) -> bool:
        """Return whether all calls have returned and no job is left, so that no count can change."""
        if self._open_calls:
            return False
        # A job that has neither run nor is in the store is lost, unless the worker is just running it.
        may_run = (
            time.monotonic() < self.last_progress + LAST_JOB_S and self._accepted() - self._runs().keys()
        )
        return not may_run and not self._unfinished_in_store()

    def count(self, fault: Period, *, stops_writes: bool) -> Counts:
        """Count what has happened. `stops_writes` says that no job can be accepted during the fault."""
        unfinished = self._unfinished_in_store()
        runs = self._runs()
        accepted = self._accepted()
        undone = accepted - runs.keys()
        calls = [each for each in self._calls.values() if each.order.kind != PLAIN]
        lines = self.log_lines()
        exited = sum(each.poll() is not None for each in self._processes)
        moments = self._progress[bisect.bisect(self._progress, fault.began) - 1 :]
        now = time.monotonic()
        queued = self._client.llen(self._workload.queue) if self._workload.queue else 0
        is_hung = queued > 0 and now > self.last_progress + IDLE_S
        has_resumed = not is_hung and self.last_progress > self._load.ended - IDLE_S
        moments.append(max(moments[-1], self._load.ended) if has_resumed else now)
        latencies = [
            min(each.ended, now) - each.began
            for each in self._calls.values()
            if each.order.kind == PLAIN and fault.began + 10 < each.began < fault.ended
        ]
        in_flight = _open_during(calls, Period(fault.began, fault.began + IN_FLIGHT_S))
        since_fault = _open_during(calls, Period(fault.began, now))
        # Calls end a moment before the harness sees that the store is back.
        core = Period(fault.began + 1, fault.ended - 2)
        got_through = any(
            core.began < each.began and each.ended < core.ended and each.is_accepted for each in calls
        )
        return Counts(
            accepted=len(accepted),
            lost=len(undone - unfinished),
            repeated=runs.total() - len(runs),
            reserved=max(0, len(unfinished) - queued) if is_hung else len(unfinished),
            exits=self._exits + exited + _matches(CHILD_EXIT.search, lines),
            hanging=sum(each.is_open and undone.isdisjoint(each.jobs) for each in self._calls.values()),
            errors=_matches(LOGGED_ERROR.match, lines) - _matches(CHAINED_ERROR.match, lines),
            pause_s=max(later - earlier for earlier, later in pairwise(moments)),
            in_flight=sum(each.order.count for each in in_flight),
            was_reached=bool(_open_during(calls, fault)) and not (stops_writes and got_through),
            plain_page_s=statistics.median(latencies) if latencies else None,
            hung=int(is_hung),
            failed=sum(each.has_failed for each in calls),
            call_s=max((min(each.ended, now) - each.began for each in since_fault), default=0),
            has_resumed=has_resumed,
        )

    def write_calls(self, path: Path, fault: Period) -> None:
        """Write a line for each call, with its times in seconds from the start of the fault."""
        runs = self._runs()
        with path.open("w") as file:
            for number, call in self._calls.items():
                times = f"{call.began - fault.began:.2f} to {call.ended - fault.began:.2f}"
                fate = " accepted" * call.is_accepted + " failed" * call.has_failed
                print(
                    number, *call.order, f"{times}{fate}, runs:", *map(runs.__getitem__, call.jobs), file=file
                )

    def _accepted(self) -> set[int]:
        calls = [*self._calls.values()]
        return {job for each in calls if each.is_accepted and each.order.kind != PLAIN for job in each.jobs}

    def _runs(self) -> Counter[int]:
        """Return how often each job has run. A job without a worker increments a counter in the store."""
        if self._workload.fetch:
            return Counter(self.done())
        keys = [*self._client.scan_iter("*done:*", count=1_000)]
        counters = zip(keys, self._client.mget(keys), strict=True)
        return +Counter({int(key.rpartition(b":")[2]): int(value) for key, value in counters})

    def _unfinished_in_store(self) -> set[int]:
        """Return the jobs whose data is in a list or a hash. RQ and BullMQ also keep their finished jobs."""
        if not self._workload.fetch:
            return set()
        texts = []
        for key in self._client.scan_iter(count=1_000, _type="list"):
            texts += self._client.lrange(key, 0, -1)
        hashes = self._client.pipeline(transaction=False)
        for key in self._client.scan_iter(count=1_000, _type="hash"):
            hashes.hgetall(key)
        for fields in hashes.execute():
            if fields.get(b"status") != b"finished" and b"returnvalue" not in fields:
                texts += fields.values()
        return {int(number) for text in texts for number in re.findall(rb"job#(\d+)#", text)}


def _open_during(calls: Iterable[Call], period: Period) -> list[Call]:
    return [each for each in calls if each.began < period.ended and each.ended > period.began]


def _matches(matcher: Callable[[str], object], lines: Iterable[str]) -> int:
    return sum(bool(matcher(line)) for line in lines)
