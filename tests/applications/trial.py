"""A trial: the applications share one store, and go through one fault."""

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import redis

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import NeverHappened, free_ports, wait_for
from tests.applications.faults import FAULTS, NO_FAULT, STALLING_FOLLOWER
from tests.applications.load import IDLE_S, Access, Counts, Period, UnderLoad
from tests.applications.stores import IronKV, Redis, Store
from tests.applications.workloads import GUIDE, KEEPALIVE_MODULE, WORKLOADS
from tests.chaos.network import Network

BEFORE_S: Final = 10
AFTER_S: Final = 10
"""Seconds of load before and after the fault."""
RECOVERY_S: Final = 75
"""Seconds after the fault in which a worker may pause. RQ and BullMQ have timers of up to a minute."""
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
            except OSError, ErrorReply:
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
        (logs / "keepalive.py").write_text(KEEPALIVE_MODULE)
        applications = [
            stack.enter_context(contextlib.closing(_start(name, settings, store, db, plan.seed)))
            for db, (name, settings) in enumerate(plan.cells)
        ]
        begin_load(applications, with_largest_orders=plan.fault == NO_FAULT)
        for each in applications:
            # In an outage, each start of a worker might fail, and count as another exit.
            each.is_supervised = not fault.stops_writes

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
        return Outcome(finish_load(applications, period, logs, stops_writes=fault.stops_writes), slow_share)


def _start(name: str, settings: str, store: Store, db: int, seed: int) -> UnderLoad:
    workload = WORKLOADS[name]
    (site_port,) = free_ports(1)
    environment = {
        "FAIL_FAST_URL": f"redis://127.0.0.1:{store.fail_fast_port}/{db}",
        "SITE_PORT": str(site_port),
        "GUNICORN_CMD_ARGS": f"--bind 127.0.0.1:{site_port}",
        "PYTHONPATH": str(store.logs),  # for keepalive.py
        **(workload.guide if settings == GUIDE else {}),
    }
    client = redis.Redis(port=store.port, db=db, socket_timeout=60, protocol=2)
    access = Access(f"redis://127.0.0.1:{store.port}/{db}", environment, client)
    return UnderLoad(f"{name}-{settings}", workload, access, store.logs, Random(f"{seed} {name}"))


def begin_load(applications: Sequence[UnderLoad], *, with_largest_orders: bool = False) -> None:
    """Put the applications under load, and return when it is time for the fault. Raises NeverHappened."""
    _wait_until_working(applications)
    for each in applications:
        each.send_backlog()
    for each in applications:
        each.begin_load()
        if with_largest_orders:
            each.send_largest_order()
    time.sleep(BEFORE_S)
    _wait_until_working(applications)


def finish_load(
    applications: Sequence[UnderLoad], fault: Period, logs: Path, *, stops_writes: bool
) -> dict[str, Counts]:
    """Let the applications recover on a store that takes writes again, and return their counts by name."""
    patience_ends = time.monotonic() + RECOVERY_S
    for each in applications:
        each.is_supervised = True
    time.sleep(AFTER_S)
    for each in applications:
        each.end_load()
    _wait_until_settled(applications, patience_ends)
    counts = {}
    for each in applications:
        counts[each.name] = each.count(fault, stops_writes=stops_writes)
        each.write_calls(logs / f"{each.name}.calls", fault)
    return counts


def _wait_until_working(applications: Sequence[UnderLoad]) -> None:
    for each in applications:
        wait_for(lambda each=each: each.is_working, f"{each.name} does a job", 300)


def _wait_until_settled(applications: Sequence[UnderLoad], patience_ends: float) -> None:
    """Wait until each application has finished its jobs, or has stopped working on them."""
    for each in applications:

        def is_over(each: UnderLoad = each) -> bool:
            return time.monotonic() > max(patience_ends, each.last_progress + IDLE_S) or each.is_settled()

        with contextlib.suppress(NeverHappened):  # the counts show the jobs that are left
            wait_for(is_over, "", timeout=300, pause=0.5)
