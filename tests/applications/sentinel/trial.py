"""One run: the job queues share a new deployment on three hosts, whose primary meets one fault."""

import contextlib
import os
import shutil
import tempfile
import time
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from bench.faults.deployments import HOSTS, Deployment
from bench.machine import describe, disk_directory
from bench.servers import redis_version
from ironkv import __version__
from tests.applications.load import Counts, Period, UnderLoad
from tests.applications.sentinel.setups import SETUPS, access
from tests.applications.trial import begin_load, finish_load
from tests.applications.workloads import WORKLOADS
from tests.chaos.network import Network

FAULT_S: Final = 25
HEALING_S: Final = 15
"""Sentinel demotes a primary about 10 s after its return, and only then are the primary's jobs lost."""
GONE: Final = "gone"
CUT: Final = "cut"
KILLED: Final = "killed"
FAULTS: Final = {
    GONE: "machine is gone for good",
    CUT: f"machine is cut off for {FAULT_S} s",
    KILLED: f"process is killed, and returns after {FAULT_S} s",
}
"""What happens to the primary, as the end of a sentence that begins with "the primary's"."""

WITH_BACKLOG: Final = {
    "Celery": WORKLOADS["Celery"]._replace(calls_per_s=15, job_s=0.15),
    "RQ": WORKLOADS["RQ"]._replace(calls_per_s=4, job_s=0.25),
    "BullMQ": WORKLOADS["BullMQ"]._replace(calls_per_s=8, job_s=0.15),
}
"""The jobs arrive a little faster than the worker runs them. Celery's worker has two processes."""
NO_BACKLOG: Final = "-light"
LOADS: Final = WITH_BACKLOG | {
    library + NO_BACKLOG: each._replace(calls_per_s=each.calls_per_s / 4)
    for library, each in WITH_BACKLOG.items()
}


class Plan(NamedTuple):
    """What one run does."""

    fault: str
    setup: str
    number: int
    """Counts the runs of a cell from 1, and seeds the sizes and the times of the jobs."""

    def __str__(self) -> str:
        return f"{self.fault}-{self.setup}-{self.number}"


class Result(NamedTuple):
    """What came of a run, and under which conditions."""

    plan: Plan
    counts: dict[str, Counts]
    """By the names of `LOADS`."""
    version: str
    date: str
    machine: str
    load_average: float
    """Of the minute that ends with the fault. It includes this run and any run beside it."""
    has_priority: bool = False
    """Whether the run was started with a negative `nice`, so that other work could hardly delay it."""


def run(plan: Plan, logs: Path) -> Result:
    """Run a trial, and leave all logs in the directory `logs`.

    The calling thread moves into a network namespace and stays there. Raises NotAllowed if the machine lacks
    a program or a right, and NeverHappened if a process does not start.
    """
    setup = SETUPS[plan.setup]
    logs.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=disk_directory(None))))
        stack.callback(_keep_logs, data, logs)
        network = stack.enter_context(Network(HOSTS))
        network.enter()
        deployment = Deployment(setup.servers, network, data, stack)
        applications = []
        for db, (name, workload) in enumerate(LOADS.items()):
            own_access = access(name.removesuffix(NO_BACKLOG), setup, deployment, db)
            application = UnderLoad(name, workload, own_access, logs, Random(f"{plan.number} {name}"))
            applications.append(stack.enter_context(contextlib.closing(application)))
        begin_load(applications)
        for each in applications:
            each.is_supervised = True
        began = time.monotonic()
        _inflict(plan.fault, deployment)
        period = Period(began, time.monotonic())
        load_average = os.getloadavg()[0]
        counts = finish_load(applications, period, logs, stops_writes=False)
        machine = describe(data)
    version = f"IronKV {__version__}" if setup.servers.is_ironkv else f"Redis {redis_version()}"
    cores = f"{machine.cores} cores of {machine.cpu}"
    return Result(plan, counts, version, time.strftime("%Y-%m-%d"), cores, load_average, os.nice(0) < 0)


def _inflict(fault: str, deployment: Deployment) -> None:
    """Return when the fault is over, and the servers that are left agree on their primary."""
    host = deployment.wait_for_primary()
    if fault == GONE:
        deployment.destroy(host)
        time.sleep(FAULT_S + HEALING_S)
        return
    if fault == CUT:
        deployment.cut_off(host)
        time.sleep(FAULT_S)
        deployment.network.heal()
    else:
        deployment.servers[host].kill()
        time.sleep(FAULT_S)
        deployment.servers[host].start()
    time.sleep(HEALING_S)
    assert deployment.wait_for_primary() != host, "the fault has not caused a failover"


def _keep_logs(data: Path, logs: Path) -> None:
    for log in (*data.glob("*.log"), *data.glob("*/*.log")):
        shutil.copy(log, logs / "-".join(log.relative_to(data).parts))
