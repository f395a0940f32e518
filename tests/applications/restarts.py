"""The rows of the table in which the worker fails, again and again, while the store stays healthy.

A job is lost only if the worker dies within a millisecond or so, and a single restart would show nothing. So
each cell restarts one worker many times on a backlog of empty jobs, on a store of its own.
"""

import contextlib
import math
import os
import re
import signal
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import hiredis
import redis

from ironkv.testing import NeverHappened, wait_for
from tests.applications import backlog
from tests.applications.catalog import Application, settings_for
from tests.applications.report import table
from tests.applications.running import Running, kill_with_children
from tests.applications.stores import IronKV, Redis, Store
from tests.applications.verdict import HARMS
from tests.applications.workloads import WORKLOADS
from tests.support.proxy_process import started_proxy

KILLED: Final = "worker-killed"
STOPPED: Final = "worker-stopped"
GONE: Final = "worker-gone"
FAULTS: Final = {
    KILLED: "a worker is killed",
    STOPPED: "a worker is stopped",
    GONE: "a worker's machine dies",
}
SOCKET_LOOP: Final = "BRPOP"
"""A loop without a library, which closes its socket at a random moment. It can only be stopped."""
_RQ: Final = backlog.LIBRARIES["RQ"]
LIBRARIES: Final = {
    "Celery": backlog.LIBRARIES["Celery"]._replace(environment={"SETTINGS": settings_for("Celery")}),
    "RQ": _RQ._replace(worker=(*_RQ.worker, "default", "other")),  # with one queue, RQ uses BLMOVE
    **{name: backlog.LIBRARIES[name] for name in ("Dramatiq", "BullMQ", "Sidekiq")},
    "BLPOP": WORKLOADS["BLPOP"].application,
}
RESTARTS: Final = {(KILLED, "Celery"): 300, (STOPPED, SOCKET_LOOP): 5_000}
RESTARTS_OF_FAULT: Final = {KILLED: 50, STOPPED: 30, GONE: 5}
"""Restarts in each cell that `RESTARTS` does not name."""
WORK_S: Final = (0.1, 0.3)
"""Range of the seconds for which a worker runs after its first job."""
SILENCE_S: Final = 1.5
"""Seconds between the death of a machine and the next jobs."""
IDLE_S: Final = 15
BLOCK: Final = re.compile(r"(?<=<!-- measured: worker-restarts -->\n).*?(?=<!-- end -->)", re.DOTALL)
README_ROW: Final = re.compile(r"^\| its worker is killed .*", re.MULTILINE)


class Tally(NamedTuple):
    """What became of one library's jobs on one store."""

    restarts: int
    accepted: int
    lost: int
    """Jobs that have not run, and that no worker will find."""
    reserved: int
    """Jobs that the library has reserved for a dead worker, and runs again or marks as failed later."""
    repeated: int

    def __str__(self) -> str:
        counts = {"lost": self.lost, "reserved": self.reserved, "repeated": self.repeated}
        return ", ".join(f"{count:,} {harm}" for harm, count in counts.items() if count or harm == "lost")


def is_green(fault: str, library: str, ironkv: Tally, on_redis: Tally) -> bool:
    """Judge a cell. What a worker drops itself is chance, so that may differ by two standard deviations."""

    def at_most_as_often(ours: int, theirs: int) -> bool:
        return ours - theirs <= 2 * math.sqrt(ours + theirs)

    if library == SOCKET_LOOP:
        return ironkv.lost <= on_redis.lost and not ironkv.repeated
    if fault == GONE:
        loses_little = not ironkv.lost
    elif (fault, library) == (KILLED, "Celery"):
        loses_little = 2 * ironkv.lost <= on_redis.lost
    else:
        loses_little = at_most_as_often(ironkv.lost, on_redis.lost)
    return loses_little and at_most_as_often(ironkv.repeated, on_redis.repeated)


def has_cell(fault: str, library: str) -> bool:
    return fault in FAULTS and (library in LIBRARIES or (fault, library) == (STOPPED, SOCKET_LOOP))


class Restarted(Running):
    """An application whose jobs and workers the trial starts one by one."""

    def __init__(self, name: str, application: Application, url: str, logs: Path) -> None:
        self._worker = application.worker
        self.url = url
        self.accepted = 0
        super().__init__(name, application._replace(worker=()), url, logs, 0)

    def _feed(self) -> None:
        pass

    def send(self, count: int) -> None:
        """Submit jobs, and wait until they are accepted. Raises NeverHappened."""
        producer = self._processes[0]
        assert producer.stdin is not None
        assert producer.stdout is not None
        for _ in range(count):
            self.accepted += 1
            producer.stdin.write(b"%d job 1 0\n" % self.accepted)
            if producer.stdout.readline() != b"%d\n" % self.accepted:
                raise NeverHappened("\n".join([f"{self.name} refuses a job:", *self.log_lines()[-15:]]))

    def start_worker(self, url: str) -> subprocess.Popen[bytes]:
        """Start a worker, and return once it has finished a job. Raises NeverHappened."""
        size = self._done.stat().st_size
        worker = self._start(self._worker, url, is_producer=False)
        self._processes[1:] = [*(each for each in self._processes[1:] if each.poll() is None), worker]
        wait_for(lambda: self._done.stat().st_size > size, f"{self.name} does a job", 120, pause=0.01)
        return worker

    def wait_until_idle(self, idle_s: float) -> None:
        """Wait until all jobs have run, or none has finished for `idle_s` seconds."""
        count = -1
        while count < (count := len({*self.done()})) < self.accepted:
            with contextlib.suppress(NeverHappened):
                wait_for(lambda count=count: len({*self.done()}) > count, "", idle_s)


def run(fault: str, library: str, logs: Path, python: str, *, on_redis: bool, restarts: int = 0) -> Tally:
    """Run one cell on one store, and leave all logs in the directory `logs`."""
    restarts = restarts or RESTARTS.get((fault, library), RESTARTS_OF_FAULT[fault])
    chance = Random(f"{fault} {library}")
    logs.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        # A Redis that waits for its disk would be an easy opponent, because a worker can leave meanwhile.
        store = Redis(logs, None, is_durable=False) if on_redis else IronKV(logs, None, python)
        stack.enter_context(store).start()
        client = stack.enter_context(redis.Redis(port=store.port, socket_timeout=60, protocol=2))
        if library == SOCKET_LOOP:
            return close_sockets(client, store.port, restarts, chance)
        url = f"redis://127.0.0.1:{store.port}/0"
        application = stack.enter_context(
            contextlib.closing(Restarted(library, LIBRARIES[library], url, logs))
        )
        if fault == GONE:
            _lose_machines(application, store, restarts, stack)
        else:
            _restart_workers(application, restarts, chance, is_killed=fault == KILLED)
        application.send(1)
        application.start_worker(url)
        application.wait_until_idle(IDLE_S)
        runs = Counter(application.done())
        undone = {*range(1, application.accepted + 1)} - runs.keys()
        reserved = undone & _jobs_in(client)
        return Tally(
            restarts, application.accepted, len(undone - reserved), len(reserved), runs.total() - len(runs)
        )


def _restart_workers(application: Restarted, restarts: int, chance: Random, *, is_killed: bool) -> None:
    wanted = 30
    """Jobs that wait at each start. The number grows until no worker runs out of jobs."""
    missing = 0
    for _ in range(restarts):
        before = len(application.done())
        application.send(wanted - (application.accepted - before - missing))
        worker = application.start_worker(application.url)
        time.sleep(chance.uniform(*WORK_S))
        if not is_killed:
            worker.terminate()
            worker.wait(120)
        kill_with_children(worker)
        worker.wait()
        wanted = max(wanted, 2 * (len(application.done()) - before))
        missing += 1  # a lost or reserved job is no part of the backlog
        if application.name == "Dramatiq":
            missing += WORKLOADS["Dramatiq"].in_hand


def _lose_machines(application: Restarted, store: Store, count: int, stack: contextlib.ExitStack) -> None:
    """Freeze one idle worker after the other, each with a proxy of its own. No connection is closed."""
    for number in range(count):
        url = application.url
        proxy_pids = []
        if isinstance(store, IronKV):
            log = store.logs / f"proxy-of-worker-{number}.log"
            port, pid = stack.enter_context(started_proxy(store.cluster.addresses, log))
            url = f"redis://127.0.0.1:{port}/0"
            proxy_pids.append(pid)
        application.send(10 + number)  # on Redis, each dead worker may take some
        worker = application.start_worker(url)
        application.wait_until_idle(2)
        time.sleep(0.5)
        os.killpg(worker.pid, signal.SIGSTOP)
        for pid in proxy_pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(SILENCE_S)
    application.send(10 + count)


def close_sockets(client: redis.Redis, port: int, restarts: int, chance: Random) -> Tally:
    """Run `SOCKET_LOOP` on a backlog."""
    runs = Counter[bytes]()
    accepted = 0
    for _ in range(restarts):
        if client.llen("jobs") < 1_000:
            client.lpush("jobs", *range(accepted, accepted := accepted + 2_000))
        with socket.create_connection(("127.0.0.1", port), 60) as worker:
            _pop_until(worker, time.monotonic() + chance.uniform(0.002, 0.02), runs.update)
    time.sleep(2)  # for the last returns
    runs.update(client.lrange("jobs", 0, -1))
    return Tally(restarts, accepted, accepted - len(runs), 0, runs.total() - len(runs))


def _pop_until(worker: socket.socket, ends_at: float, run_jobs: Callable[[list[bytes]], None]) -> None:
    reader = hiredis.Reader()
    with contextlib.suppress(TimeoutError):
        while time.monotonic() < ends_at:
            worker.sendall(b"BRPOP jobs 0\r\n")
            while not (reply := reader.gets()):
                worker.settimeout(max(ends_at - time.monotonic(), 1e-6))
                reader.feed(worker.recv(1_000))
            run_jobs(reply[1:])


def _jobs_in(client: redis.Redis) -> set[int]:
    """Return the jobs whose data is in the store. One of RQ counts only if a list or registry has its id."""
    texts = []
    for key in client.scan_iter(count=1_000, _type="list"):
        texts += client.lrange(key, 0, -1)
    for key in client.scan_iter(count=1_000, _type="zset"):
        texts += client.zrange(key, 0, -1)
    listed = b" ".join(texts)
    for key in client.scan_iter(count=1_000, _type="hash"):
        is_of_rq = key.startswith(b"rq:job:")
        # Sidekiq only shows what a worker runs in the hash `work`, and never runs that again.
        if key.removeprefix(b"rq:job:") in listed if is_of_rq else not key.endswith((b":work", b":workers")):
            texts += client.hvals(key)
    return {int(number) for text in texts for number in re.findall(rb"job#(\d+)#", text)}


type Results = Mapping[tuple[str, str], tuple[Tally, Tally]]
"""By fault and library: the outcomes on IronKV and on Redis."""


def write_block(page: Path, results: Results) -> None:
    """Replace the block of these rows in `page`, or add them to a page that has none."""
    lines = [
        [
            FAULTS[fault],
            library,
            f"{ours.restarts:,}",
            "**✗** " * (not is_green(fault, library, ours, theirs)) + str(ours),
            str(theirs),
        ]
        for (fault, library), (ours, theirs) in results.items()
    ]
    text = f"\n{table(['fault', 'library', 'restarts', 'jobs on IronKV', 'jobs on Redis'], lines)}\n\n"
    before = page.read_text() if page.exists() else ""
    after, found = BLOCK.subn(lambda _: text, before, count=1)
    page.write_text(after if found else before + text)


def write_readme_row(readme: Path, results: Results) -> None:
    """Replace the row of the killed Celery worker, if it was measured."""
    if (KILLED, "Celery") in results:
        ours, theirs = results[KILLED, "Celery"]
        lost = HARMS["lost"]
        cells = [f"its worker is killed {ours.restarts} times", lost.times(ours.lost)]
        cells += [f"**{lost.times(theirs.lost)}** on a single server", "not measured"]
        readme.write_text(README_ROW.sub(f"| {' | '.join(cells)} |", readme.read_text()))
