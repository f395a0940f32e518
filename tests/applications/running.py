"""A running application: its processes, the jobs that it was given, and what became of them."""

import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from tests.applications.catalog import NODE_PATH, PROGRAMS, Application
from tests.clients.crew import surroundings

COMPLAINT: Final = re.compile(
    r"error|exception|traceback|warn(?!.*performing extremely poorly)"
    r"|fail(?!ed=0)|refused|lost|reconnect|retrying|stalled|timed out",
    re.IGNORECASE,
)
"""What a library logs when something has gone wrong.

arq's periodic report says `j_failed=0`, and Sidekiq warns of round trips above 50 ms, as on a busy machine.
"""
BACKLOG_MAX: Final = 5
"""Number of jobs by which a worker may lag before its producer waits."""
ELECTION_S: Final = 0.3
"""Seconds after a leader's death in which no request can succeed: the shortest election timeout."""


class Submission(NamedTuple):
    """Monotonic times in seconds at which a job was given to the producer, and at which it was accepted."""

    began: float
    ended: float


def kill_with_children(process: subprocess.Popen[bytes]) -> None:
    """Kill a process group, and the groups of its leader's children: RQ runs each job in a new group."""
    children = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    for group in (process.pid, *map(int, children)):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, signal.SIGKILL)


class Running:
    """Application that is given a job, and `interval_s` after its acceptance the next one.

    Its worker connects to `worker_url`, which by default is the producer's `url`.
    """

    def __init__(
        self,
        name: str,
        application: Application,
        url: str,
        directory: Path,
        interval_s: float,
        worker_url: str = "",
    ) -> None:
        worker_url = worker_url or url
        self.name = name
        self.submitted: list[Submission] = []
        self._interval_s = interval_s
        self._log = directory / f"{name}.log"
        self._done = directory / f"{name}.done"
        self._done.touch()
        self._banner_bytes = 0
        self._has_ended = False
        self._over = threading.Event()
        self._environment = {
            **surroundings(), **application.environment, "WORKER_URL": worker_url, "DONE": str(self._done),
            "NODE_PATH": NODE_PATH, "PYTHONUNBUFFERED": "1",
        }  # fmt: skip
        self._processes = [self._start(application.producer, url, is_producer=True)]
        if application.worker:
            self._processes.append(self._start(application.worker, worker_url, is_producer=False))
        self._feeder = threading.Thread(target=self._feed, name=name)
        self._feeder.start()

    def _start(self, words: Sequence[str], url: str, *, is_producer: bool) -> subprocess.Popen[bytes]:
        environment = {"URL": url, "REDIS_URL": url, "RQ_REDIS_URL": url}
        with self._log.open("ab") as log:
            return subprocess.Popen(
                words, bufsize=0, cwd=PROGRAMS, env=self._environment | environment, process_group=0,
                stdin=subprocess.PIPE if is_producer else subprocess.DEVNULL,
                stdout=subprocess.PIPE if is_producer else log, stderr=log,
            )  # fmt: skip

    def _feed(self) -> None:
        producer = self._processes[0]
        assert producer.stdin is not None
        assert producer.stdout is not None
        for number in count(1):
            began = time.monotonic()
            line = b"%d\n" % number
            with contextlib.suppress(BrokenPipeError):
                producer.stdin.write(line)
            if producer.stdout.readline() != line:
                self._has_ended = True
                return
            self.submitted.append(Submission(began, time.monotonic()))
            while not self._over.wait(self._interval_s):
                if number <= self.newest_done + BACKLOG_MAX:
                    break
            if self._over.is_set():
                return

    def done(self) -> list[int]:
        """Return the numbers of the jobs that were carried out."""
        return [int(word) for word in self._done.read_text().split()]

    @property
    def newest_done(self) -> int:
        return max(self.done(), default=0)

    @property
    def is_broken(self) -> bool:
        return self._has_ended or any(process.poll() is not None for process in self._processes)

    @property
    def is_finished(self) -> bool:
        """Whether all jobs are carried out after `stop_feeding`."""
        return not self._feeder.is_alive() and len(set(self.done())) >= len(self.submitted)

    def skip_banner(self) -> None:
        """Ignore the log so far: at their start, workers warn about running as root and the like."""
        self._banner_bytes = self._log.stat().st_size

    def stop_feeding(self) -> None:
        self._over.set()

    def pause_after(self, kill_s: float) -> float | None:
        """Return the seconds from a leader's death until the request that met it had its reply."""
        met = [each for each in self.submitted if each.ended > kill_s and each.began < kill_s + ELECTION_S]
        return met[-1].ended - kill_s if met else None

    def log_lines(self) -> list[str]:
        """Return what the processes have logged since `skip_banner`."""
        return self._log.read_bytes()[self._banner_bytes :].decode(errors="replace").splitlines()

    def problems(self) -> list[str]:
        """Return all that the application has noticed, or that went wrong with its jobs."""
        lines = self.log_lines()
        found = [f"it logs: {line[:200]}" for line in lines if COMPLAINT.search(line)][:10]
        if self.is_broken:
            found.append("a process has ended: " + "\n".join(lines[-15:]))
        elif self._feeder.is_alive():
            found.append(f"job {len(self.submitted) + 1} is never accepted")
        times = Counter(self.done())
        lost = [number for number in range(1, len(self.submitted) + 1) if number not in times]
        if lost:
            found.append(f"{len(lost)} jobs were not done: {lost[:10]}")
        repeated = [number for number, how_often in times.items() if how_often > 1]
        if repeated:
            found.append(f"{len(repeated)} jobs were done more than once: {repeated[:10]}")
        return found

    def close(self) -> None:
        """Kill the processes and their children."""
        self._over.set()
        for process in self._processes:
            kill_with_children(process)
        self._feeder.join()
        for process in self._processes:
            process.communicate()
