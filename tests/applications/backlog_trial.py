"""One job library on one full store: the steps from which backlog.py makes its rows, and the count of jobs.

Besides `DONE`, the programs write one line for each event to files next to it, such as `DONE.refused`:

    began     a job has begun
    refused   a write of a job got OOM or MISCONF
    added     a running job has added this job
    full      a running job could not add this job
"""

import base64
import contextlib
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import NeverHappened
from tests.applications.catalog import Application
from tests.applications.load import CHILD_EXIT
from tests.applications.running import Running
from tests.applications.stores import Redis, Store

REFUSALS: Final = 10
"""Refused calls in a row after which the store counts as full."""
CALLS_MAX: Final = 20_000
INTERVAL_S: Final = 0.2
"""Seconds between two calls, and between two sessions, while the worker runs."""
LATE_JOBS_MAX: Final = 50
"""Jobs that the producer adds to the backlog while the worker runs. Refused calls do not count."""
SESSION_BYTES: Final = 1_000
OVERSHOOT_BYTES: Final = 1 << 20
IDLE_S: Final = 150
"""Seconds without a finished job after which the rest is given up. IronKV may pause a queue for 2 minutes."""
IDLE_ON_REDIS_S: Final = 20
"""Seconds after which a run on Redis is given up. Redis pauses no queue."""
RETRY_S: Final = {"Sidekiq": 45, "Dramatiq": 20}
"""Seconds that a library may take to retry a job, if more than `LAST_WRITES_S`."""
LAST_WRITES_S: Final = 3
"""Seconds that a worker gets after its last job, to store the result or to run a job a second time."""
RESULTS: Final = {
    "Celery": ("celery-task-meta-*", "GET"),
    "RQ": ("rq:results:*", "XRANGE", "-", "+"),
    "Dramatiq": ("dramatiq-results:*", "LRANGE", "0", "-1"),
    "BullMQ": ("bull:work:[0-9]*", "HGET", "returnvalue"),
    "Sidekiq": ("result:*", "GET"),
    "arq": ("arq:result:*", "GET"),
    "SAQ": ("saq:job:*", "GET"),
}
"""The pattern of the keys with each library's results, and the command that reads one."""


class Drained(NamedTuple):
    """What became of one library on one store."""

    accepted: int
    run: int
    """Accepted jobs that have run to their end."""
    failed: int
    """Jobs of which the full store refused a write or the result, even if a retry then succeeded."""
    excused: int
    """Those of the failed jobs that were already out when the first fast session was refused."""
    stranded: int
    """Accepted jobs that have neither run nor failed."""
    repeated: int
    exits: int
    crashes: int
    has_sessions: bool
    """Whether the store still took other data when it refused jobs."""

    @property
    def is_green(self) -> bool:
        harms = self.failed - self.excused, self.stranded, self.repeated, self.exits, self.crashes
        return self.has_sessions and not any(harms)

    def __str__(self) -> str:
        counts = {
            "failed": self.failed - self.excused,
            "failed that were already out": self.excused,
            "succeeded twice": self.repeated,
        }
        harms = [f"{jobs:,} {harm}" for harm, jobs in counts.items() if jobs]
        harms += ["worker exited"] * bool(self.exits) + ["server crashed"] * bool(self.crashes)
        harms += ["sessions failed"] * (not self.has_sessions)
        return ", ".join([f"{self.run:,} of {self.accepted:,} jobs run", *harms])


class Backlogged(Running):
    """An application whose worker starts late, and whose calls the trial makes one by one."""

    def __init__(self, name: str, application: Application, url: str, logs: Path) -> None:
        self._worker = application.worker
        self._url = url
        super().__init__(name, application._replace(worker=()), url, logs, 0)

    def _feed(self) -> None:
        pass

    def call(self, number: int, kind: str, size: int) -> bool:
        """Make one call, and return whether it has succeeded. Raises NeverHappened."""
        producer = self._processes[0]
        assert producer.stdin is not None
        assert producer.stdout is not None
        producer.stdin.write(f"{number} {kind} 1 {size}\n".encode())
        answer = producer.stdout.readline()
        if answer.split()[:1] != [b"%d" % number] or number > CALLS_MAX:
            raise NeverHappened(
                "\n".join([f"{self.name} has not filled the store:", *self.log_lines()[-15:]])
            )
        return b"failed" not in answer

    def start_worker(self) -> None:
        self._processes.append(self._start(self._worker, self._url, is_producer=False))

    def stop_worker(self) -> int:
        """Send SIGTERM to the worker, and return its exit status."""
        self._processes[-1].terminate()
        return self._processes[-1].wait(60)

    @property
    def has_worker(self) -> bool:
        return self._processes[-1].poll() is None

    def noted(self, event: str) -> set[int]:
        """Return the jobs for which the programs have noted an event, such as `refused`."""
        file = Path(f"{self._done}.{event}")
        lines = file.read_text() if file.exists() else ""
        return {int(number) for number in re.findall(r"^(\d+).*\n", lines, re.MULTILINE)}

    def release_long_jobs(self) -> None:
        Path(f"{self._done}.release").touch()


class BacklogTrial(contextlib.ExitStack):
    """The steps of one cell. `timeline.log` in the store's logs has them, and each second's progress."""

    def __init__(self, store: Store, library: str, application: Application, job_bytes: int) -> None:
        super().__init__()
        self.store = store
        self.library = library
        self.job_bytes = job_bytes
        url = f"redis://127.0.0.1:{store.port}/0"
        self.application = Backlogged(library, application, url, store.logs)
        self.callback(self.application.close)
        self.out_below = 0
        """Number of the first job that still waited when the first fast session was refused, or 0."""
        self._numbers = count(1)
        self._sent: set[int] = set()
        self._backlog: set[int] = set()
        self._has_sessions = True
        self._exits = 0
        self._is_given_up = False
        self._began_s = time.monotonic()
        self._timeline = self.enter_context((store.logs / "timeline.log").open("w", buffering=1))

    def say(self, text: str) -> None:
        self._timeline.write(f"{time.strftime('%T')} {time.monotonic() - self._began_s:6.1f} s  {text}\n")

    def connect(self) -> Client:
        return Client("127.0.0.1", self.store.port, 60)

    @property
    def accepted(self) -> set[int]:
        return self._sent | self.application.noted("added")

    @property
    def progress(self) -> float:
        """Fraction of the backlog that has run."""
        return len(self._backlog.intersection(self.application.done())) / max(len(self._backlog), 1)

    def send(self) -> bool:
        """Send one job, and return whether it was accepted."""
        number = next(self._numbers)
        if self.application.call(number, "kept", self.job_bytes):
            self._sent.add(number)
        return number in self._sent

    def write(self, size: int, key: str = "session:{}") -> bool:
        """Write `size` bytes to a new key, and return whether the store took them."""
        with contextlib.suppress(ErrorReply), self.connect() as client:
            client.call("SET", key.format(os.urandom(6).hex()), os.urandom(size))
            return True
        return False

    def fill(self) -> None:
        """Send jobs until they are refused, and let sessions take what is left.

        The last write may pass `maxmemory` by its own size, and here it is a large one. Otherwise the first
        job that Celery acknowledges would bring the store below its limit, before that job writes anything.
        """
        self.write(2 * self.job_bytes, "page")
        _repeat_until_refused(self.send)
        self._has_sessions = self.write(SESSION_BYTES)
        self.say(f"jobs are refused, and a session is {'stored' if self._has_sessions else 'refused too'}")
        self.fill_with("session:{}", self.job_bytes)
        with contextlib.suppress(ErrorReply), self.connect() as client:
            client.call("DEL", "page")
        self.write(2 * self.job_bytes + OVERSHOOT_BYTES, "page")

    def fill_with(self, key: str, size: int) -> None:
        """Write keys of `size` bytes, and then small ones, until they are refused."""
        _repeat_until_refused(lambda: self.write(size, key))
        _repeat_until_refused(lambda: self.write(SESSION_BYTES, key))
        self.say(f"full of {key}: {self._state()}")

    def start_worker(self) -> None:
        """Start the worker, and the sessions that keep arriving until the trial is closed."""
        self._backlog = self.accepted
        self.say(f"the worker starts with {len(self._backlog)} jobs")
        self.application.start_worker()
        closed = threading.Event()
        sessions = threading.Thread(target=self._keep_writing_sessions, args=(closed,))
        sessions.start()
        self.callback(sessions.join)
        self.callback(closed.set)

    def restart_worker(self) -> None:
        """Stop the worker with SIGTERM, as a deployment does, and start another."""
        status = self.application.stop_worker()
        self.say(f"after SIGTERM, the worker has exited with status {status}")
        self._exits += bool(status)
        self.application.start_worker()

    def _keep_writing_sessions(self, closed: threading.Event) -> None:
        while not closed.is_set():
            stored = 0
            with contextlib.suppress(OSError):  # `crashes` reports a server that is gone
                for _ in range(5):
                    stored += self.write(SESSION_BYTES)
                    closed.wait(INTERVAL_S)
                self.say(f"{stored} of 5 sessions stored, {self._state()}")
                continue
            closed.wait(1)

    def _state(self) -> str:
        with contextlib.suppress(ErrorReply), self.connect() as client:
            used = int(info(client.call("INFO", "memory"))["used_memory"])
            events = {event: len(self.application.noted(event)) for event in ("began", "refused")}
            return f"used_memory {used / 2**20:.1f} MB, {len(self.application.done())} jobs done, {events}"
        return "no INFO"

    def run_until(self, condition: Callable[[], object]) -> None:
        """Let the worker run until `condition` holds, all jobs have run, or the rest is given up.

        The producer keeps sending, at the latest until each job of the backlog has run or failed.
        """
        application = self.application
        done = {*application.done()}
        moved_s = time.monotonic()
        while not (self._is_given_up or condition()):
            refused = application.noted("refused")
            if self._backlog - done - refused and len(self._sent - self._backlog) < LATE_JOBS_MAX:
                self.send()
            time.sleep(INTERVAL_S)
            before = done
            done = {*application.done()}
            # Newer jobs must not hide a loss in the backlog.
            if (done - before) & (self._backlog - before - refused or done):
                moved_s = time.monotonic()
            is_idle = time.monotonic() > moved_s + self._patience_s(done, refused)
            self._is_given_up = is_idle or not application.has_worker

    def _patience_s(self, done: set[int], refused: set[int]) -> float:
        retry_s = RETRY_S.get(self.library, LAST_WRITES_S)
        if refused and self.accepted <= done | refused:
            return retry_s
        if isinstance(self.store, Redis):
            return max(IDLE_ON_REDIS_S, retry_s if done else 0)
        return IDLE_S

    def finish(self) -> Drained:
        """Wait for the remaining jobs, and count."""
        application = self.application
        self.run_until(lambda: self.accepted <= {*application.done()})
        time.sleep(LAST_WRITES_S)
        accepted = self.accepted
        times = Counter(application.done())
        run = accepted & times.keys()
        with self.connect() as client:
            (self.store.logs / "INFO.txt").write_bytes(client.call("INFO", "everything"))
            without_result = run - {*_results(client, self.library)}
        failed = application.noted("refused") | without_result
        stranded = accepted - run - failed
        repeated = [number for number, how_often in times.items() if how_often > 1]
        self.say(f"failed: {sorted(failed)}, of which only the result is missing: {sorted(without_result)}")
        self.say(f"neither run nor failed: {sorted(stranded)}; succeeded twice: {repeated}")
        exits = self._exits + (not application.has_worker)
        exits += sum(bool(CHILD_EXIT.search(line)) for line in application.log_lines())
        excused = sum(number < self.out_below for number in failed)
        return Drained(
            len(accepted), len(run), len(failed), excused, len(stranded), len(repeated), exits,
            self.store.crashes(), self._has_sessions,
        )  # fmt: skip


def _repeat_until_refused(write: Callable[[], bool]) -> None:
    """Write until the store has refused for a second. A snapshot may give some disk space back."""
    refusals = 0
    for _ in range(CALLS_MAX):
        refusals = 0 if write() else refusals + 1
        if refusals == REFUSALS:
            return
        time.sleep(0.1 if refusals else 0)
    raise NeverHappened("the store never gets full")


def _results(client: Client, library: str) -> Iterator[int]:
    """Yield the numbers of the jobs whose results are stored."""
    pattern, command, *arguments = RESULTS[library]
    for key in client.call("KEYS", pattern):
        if key.endswith(b":lock"):  # of a job of BullMQ that still runs
            continue
        value = client.call(command, key, *arguments) or b""
        if library == "RQ":
            entries = (dict(zip(fields[::2], fields[1::2], strict=True)) for _, fields in value)
            value = [base64.b64decode(each.get(b"return_value", b"")) for each in entries]
        text = b"".join(value) if isinstance(value, list) else value
        yield from map(int, re.findall(rb"result#(\d+)#", text))
