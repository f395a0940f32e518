"""Trials: writers append unique values to a list, while one fault hits a new deployment."""

import itertools
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, cast

import redis

from bench.faults.deployments import HOSTS, PATIENCE_S, Deployment
from bench.faults.outcomes import SETUPS, Fault, Outcome, Results, Setup, Write
from ironkv.testing import NeverHappened, wait_for
from tests.chaos.network import Network, NotAllowed

KEY: Final = "writes"
WRITERS: Final = 4
INTERVAL_S: Final = 0.04
"""Time from one write of a writer to its next. The same rate makes the losses of all setups comparable."""
RETRY_AFTER_S: Final = 0.05
CALM_S: Final = 1.0
"""Time for which the writers work before the fault, and after the recovery."""
FAULT_S: Final = 10.0
SIDE_BY_SIDE: Final = {True: 1, False: 2}
"""Most trials at a time, by `Setup.is_ironkv`."""


def measure(parent: Path, rounds: int, log: Callable[[str], None]) -> Results:
    """Try each fault on each setup in each round. Exits if it cannot create network namespaces.

    A trial mostly waits, so the trials of Redis run in parallel. Starting an IronKV node keeps a core busy
    for about a second, which would lengthen the pause of another cluster. So only one cluster runs at a time.
    """
    results = Results()

    def run(fault: Fault, setup: Setup) -> None:
        outcome = _trial(fault, setup, parent)
        results.rounds.setdefault((fault, setup), []).append(outcome)
        log(f"{fault.value}; {setup.name}: {outcome}")

    pools = {is_ironkv: ThreadPoolExecutor(size) for is_ironkv, size in SIDE_BY_SIDE.items()}
    try:
        plan = itertools.product(range(rounds), Fault, SETUPS)
        for trial in [pools[setup.is_ironkv].submit(run, fault, setup) for _, fault, setup in plan]:
            trial.result()
    except NotAllowed as error:
        raise SystemExit(f"the section faults needs root, iproute2 and iptables: {error}") from error
    finally:
        # Python waits for the running trials before it exits, and each removes its processes and its network.
        for pool in pools.values():
            pool.shutdown(wait=False, cancel_futures=True)
    return results


def _trial(fault: Fault, setup: Setup, parent: Path) -> Outcome:
    with ExitStack() as running:
        directory = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="faults-", dir=parent)))
        network = running.enter_context(Network(HOSTS))
        network.enter()
        threads = running.enter_context(ThreadPoolExecutor(WRITERS))
        over = threading.Event()
        writes: list[list[Write]] = [[] for _ in range(WRITERS)]
        deployment = Deployment(setup, network, directory, running)
        running.callback(over.set)
        writers = [
            threads.submit(_write, deployment, setup, number, own, over) for number, own in enumerate(writes)
        ]
        # A pause is measured from an acknowledgment, so each writer needs one before the fault.
        wait_for(lambda: all(writes), "all writers have begun", PATIENCE_S)
        time.sleep(CALM_S)
        with _inflicted(fault, deployment):
            time.sleep(FAULT_S)
        # A deposed Redis primary accepts writes until a Sentinel makes it a replica, and then drops them.
        deployment.wait_for_primary()
        time.sleep(CALM_S)
        over.set()
        for writer in writers:
            writer.result()
        with redis.Redis(network.addresses[deployment.wait_for_primary()]) as primary:
            return Outcome.of(writes, cast("list[bytes]", primary.lrange(KEY, 0, -1)))


@contextmanager
def _inflicted(fault: Fault, deployment: Deployment) -> Iterator[None]:
    """Let a fault last for the block. After a kill of all servers, they start again at once."""
    host = deployment.wait_for_primary()
    primary = deployment.servers[host]
    match fault:
        case Fault.KILL:
            primary.kill()
            yield
            primary.start()
        case Fault.POWER_OFF:
            # The host falls silent first, so that no other host learns that the connections have closed.
            deployment.network.disconnect(host)
            primary.kill()
            yield
            deployment.network.heal()
            primary.start()
        case Fault.FREEZE:
            primary.send(signal.SIGSTOP)
            yield
            primary.send(signal.SIGCONT)
        case Fault.KILL_ALL:
            for server in deployment.servers:
                server.send(signal.SIGKILL)
            for server in deployment.servers:
                server.kill()
                server.start()
            yield
        case Fault.CUT:
            deployment.cut_off(host)
            yield
            deployment.network.heal()


def _write(
    deployment: Deployment, setup: Setup, number: int, writes: list[Write], over: threading.Event
) -> None:
    """Append one value after the other until the trial is over, and record each in `writes`."""
    client = deployment.connect()
    while not over.is_set():
        began = time.monotonic()
        value = f"{number}:{len(writes)}".encode()
        attempts = 1
        while not _is_acknowledged(client, setup, value):
            if time.monotonic() > began + PATIENCE_S:
                raise NeverHappened(f"{setup.name} has accepted no write for {PATIENCE_S:g} s")
            client.close()
            time.sleep(RETRY_AFTER_S)
            # An old client would stay with a primary that is cut off: it keeps its connection after
            # NOREPLICAS, and prefers the Sentinel that has last named a primary.
            client = deployment.connect()
            attempts += 1
        writes.append(Write(value, time.monotonic(), attempts))
        over.wait(began + INTERVAL_S - time.monotonic())
    client.close()


def _is_acknowledged(client: redis.Redis, setup: Setup, value: bytes) -> bool:
    pipeline = client.pipeline(transaction=False)
    pipeline.rpush(KEY, value)
    if setup.waits_for_replica:
        pipeline.wait(1, 0)  # without a limit, so WAIT either succeeds or runs into the client's timeout
    try:
        pipeline.execute()
    except redis.RedisError:
        return False
    return True
