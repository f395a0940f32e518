"""A trial: the applications share one store, and go through one fault."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import NeverHappened, wait_for
from tests.applications.faults import FAULTS, NO_FAULT, STALLING_FOLLOWER
from tests.applications.load import Counts, Period, UnderLoad
from tests.applications.stores import IronKV, Redis
from tests.chaos.network import Network

BEFORE_S: Final = 10
AFTER_S: Final = 10
"""Seconds of load before and after the fault."""
RECOVERY_S: Final = 75
"""Seconds after the fault in which a worker may pause. RQ and BullMQ have timers of up to a minute."""
IDLE_S: Final = 20
"""Seconds without a finished job after which a worker that has had its time to recover takes no more jobs."""
SLOW_WRITE_S: Final = 0.25


class Plan(NamedTuple):
    """What a row of the table runs."""

    fault: str
    cells: Sequence[tuple[str, str]]
    """The application and the settings of each cell."""
    seed: int
    duration_s: float
    python: str
    """The interpreter that has the version of IronKV under test."""


class Outcome(NamedTuple):
    """The result of a trial."""

    counts: dict[str, Counts]
    """By the name of the cell, such as `RQ-guide`."""
    slow_share: float | None
    """Share of the fault's time that another client spent in slow writes. None unless a follower stalls."""


class Bystander(threading.Thread):
    """Another client of the store, which writes every 20 ms."""

    def __init__(self, port: int) -> None:
        super().__init__(name="bystander", daemon=True)
        self._port = port
        self._over = threading.Event()
        self._slow_s = 0.0
        self._began = time.monotonic()
        self.start()

    def run(self) -> None:
        while not self._over.is_set():
            began = time.monotonic()
            try:
                with Client("127.0.0.1", self._port, 60) as client:
                    while not self._over.wait(0.02):
                        began = time.monotonic()
                        client.call("SET", "bystander", "here")
                        if (took_s := time.monotonic() - began) > SLOW_WRITE_S:
                            self._slow_s += took_s
            except (OSError, ErrorReply):
                self._over.wait(SLOW_WRITE_S)
                self._slow_s += time.monotonic() - began

    def finish(self) -> float:
        """Stop, and return the share of the time that was spent in slow or failed writes."""
        self._over.set()
        self.join()
        return self._slow_s / (time.monotonic() - self._began)


def run(plan: Plan, logs: Path, *, on_redis: bool, say: Callable[[str], None] = print) -> Outcome:
    """Run a trial on IronKV or on Redis, and leave all logs in the directory `logs`.

    For a fault of the network, the calling thread moves into a namespace and stays there. Raises NotAllowed
    if the machine lacks a program or a right, and NeverHappened if a process does not start.
    """
    fault = FAULTS[plan.fault]
    logs.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        network = None
        if fault.needs_network:
            network = stack.enter_context(Network(hosts=0))
            network.enter()
        store = stack.enter_context(Redis(logs, network) if on_redis else IronKV(logs, network, plan.python))
        say("starting")
        store.start()
        applications = [
            stack.enter_context(contextlib.closing(UnderLoad(name, settings, store, db, plan.seed)))
            for db, (name, settings) in enumerate(plan.cells)
        ]
        _wait_until_working(applications, logs)
        for each in applications:
            each.send_backlog()
        for each in applications:
            each.begin_load()
            if plan.fault == NO_FAULT:
                each.send_largest_order()
        time.sleep(BEFORE_S)
        _wait_until_working(applications, logs)

        course = (fault.of_redis if on_redis else fault.of_ironkv)(store, plan.duration_s)
        stack.callback(course.close)
        next(course)
        began = time.monotonic()
        say(f"the fault has begun, for {plan.duration_s:g} s")
        bystander = Bystander(store.port) if plan.fault == STALLING_FOLLOWER else None
        next(course, None)
        period = Period(began, time.monotonic())
        slow_share = bystander.finish() if bystander else None

        say("recovering")
        store.wait_until_writable()
        recovered_at = time.monotonic()
        for each in applications:
            each.restart_exited_worker()  # during the fault, each start might fail, and count again
        time.sleep(AFTER_S)
        for each in applications:
            each.end_load()
        _wait_until_settled(applications, recovered_at + RECOVERY_S)
        counts = {}
        for each in applications:
            counts[each.name] = each.count(period, stops_writes=fault.stops_writes)
            each.write_calls(logs / f"{each.name}.calls", period)
        return Outcome(counts, slow_share)


def _wait_until_working(applications: Sequence[UnderLoad], logs: Path) -> None:
    for each in applications:
        wait_for(lambda each=each: each.is_working, f"{each.name} does a job: see {logs}", 300)


def _wait_until_settled(applications: Sequence[UnderLoad], patience_ends: float) -> None:
    """Wait until each application has finished its jobs, or has stopped working on them."""
    for each in applications:

        def is_over(each: UnderLoad = each) -> bool:
            each.restart_exited_worker()
            return time.monotonic() > max(patience_ends, each.last_progress + IDLE_S) or each.is_settled()

        with contextlib.suppress(NeverHappened):  # the counts show the jobs that are left
            wait_for(is_over, "", timeout=300, pause=0.5)
