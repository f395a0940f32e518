"""An upgrade and its rollback stop nobody: writers, subscribers and a Celery worker run throughout.

They use three proxies. One keeps the previous version and one has the present version from the start, so each
meets leaders of both versions. The third is replaced and put back, as docs/upgrade.md says.
"""

import sys
import threading
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, Self

import pytest

from ironkv.state.tables import feature_level
from ironkv.testing import TIMEOUT, Cluster, surroundings, wait_for
from ironkv.version import full_version
from tests.cluster.conftest import VERY_CALM
from tests.support.upgrades import (
    HOLD,
    PREVIOUS,
    SETTINGS,
    Environment,
    ReplaceableProxy,
    install,
    levels,
    make_leader,
    running,
    versions,
)
from tests.support.write_load import WriteLoad
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, environment_of

pytestmark = pytest.mark.nightly


PROGRAMS: Final = Path(__file__).parents[1] / "applications" / "programs"
CELERY_SETTINGS: Final = "task_acks_late = True; worker_prefetch_multiplier = 1"
"""With these settings, a job that the worker has in hand when it reconnects runs a second time."""
PAUSE_S: Final = 0.02
CHANNELS: Final = ("from:old", "from:new")


class Steady(threading.Thread):
    """Thread that runs until its block ends. An exception in it fails the test."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.is_over = threading.Event()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.join(TIMEOUT)


class Publisher(Steady):
    """Publishes the numbers from 1 on, over one connection."""

    def __init__(self, proxy: ReplaceableProxy, channel: str) -> None:
        super().__init__()
        self._proxy = proxy
        self.channel = channel
        self.last = 0

    def run(self) -> None:
        with self._proxy.connect() as client:
            while not self.is_over.wait(PAUSE_S):
                client.call("PUBLISH", self.channel, self.last + 1)
                self.last += 1


class Subscriber(Steady):
    """Receives the numbers of all publishers, and subscribes again if its connection is closed."""

    def __init__(self, proxy: ReplaceableProxy) -> None:
        super().__init__()
        self._proxy = proxy
        self.connections: list[dict[str, list[int]]] = []
        """For each connection, the numbers that each channel has delivered."""

    def run(self) -> None:
        while not self.is_over.is_set():
            with suppress(OSError), self._proxy.connect() as client:
                client.call("SUBSCRIBE", CHANNELS[0])
                client.send(["PSUBSCRIBE", f"{CHANNELS[1]}*"])
                numbers: dict[str, list[int]] = {channel: [] for channel in CHANNELS}
                self.connections.append(numbers)
                while not self.is_over.is_set():
                    kind, *_, channel, number = client.read()
                    if kind != b"psubscribe":
                        numbers[channel.decode()].append(int(number))

    def has(self, channel: str, number: int) -> bool:
        received = self.connections[-1][channel] if self.connections else []
        return bool(received) and received[-1] >= number

    def check(self) -> None:
        """Require a single connection, and on it every message once and in order."""
        assert len(self.connections) == 1
        for numbers in self.connections:
            for received in map(list, numbers.values()):
                assert received == [*range(received[0], received[0] + len(received))]


class CeleryJobs(Steady):
    """A worker, and a producer that sends one job after the other and waits for each result."""

    def __init__(self, stack: ExitStack, proxy: ReplaceableProxy, folder: Path) -> None:
        super().__init__()
        self._done = folder / "done"
        self._done.touch()
        self._answers = folder / "producer.log"
        self.log_path = folder / "worker.log"
        environment = surroundings() | {
            "PYTHONPATH": str(PROGRAMS),
            "URL": f"redis://127.0.0.1:{proxy.port}/0",
            "DONE": str(self._done),
            "SETTINGS": CELERY_SETTINGS,
        }
        worker = [sys.executable, "-m", "celery", "-A", "celery_jobs", "worker", "--pool", "threads"]
        self._worker = stack.enter_context(running(worker, environment, self.log_path))
        producer = [sys.executable, "-m", "celery_jobs"]
        self._producer = stack.enter_context(running(producer, environment, self._answers))
        self.sent = 0

    def run(self) -> None:
        for number in count(1):
            self._producer.stdin.write(b"%d\n" % number)
            self._producer.stdin.flush()
            self.sent = number
            while not self._is_answered(number):
                if self.is_over.wait(5 * PAUSE_S):
                    return

    def _is_answered(self, number: int) -> bool:
        return str(number) in self._answers.read_text().splitlines()

    def wait_for_results(self) -> None:
        goal = self.sent + 2
        wait_for(lambda: self._is_answered(goal), f"the result of job {goal} in {self._answers}", 3 * TIMEOUT)

    def check(self) -> None:
        """Require that each job has run once, and that the worker has kept its connection."""
        finished = range(1, self.sent)
        runs = Counter(map(int, self._done.read_text().split()))
        assert all(runs[number] == 1 for number in finished)
        assert "Connection to broker lost" not in self.log_path.read_text()
        assert self._worker.poll() is None


class Applications:
    """Writers and a subscriber at each proxy, and Celery at the one that is replaced."""

    def __init__(self, stack: ExitStack, cluster: Cluster, previous: Environment) -> None:
        old = ReplaceableProxy(stack, cluster, "old", previous)
        new = ReplaceableProxy(stack, cluster, "new", surroundings())
        self._replaced = ReplaceableProxy(stack, cluster, "replaced", previous)
        self.proxies = [old, new, self._replaced]
        self._celery = stack.enter_context(CeleryJobs(stack, self._replaced, cluster.directory))
        self._publishers = [stack.enter_context(each) for each in map(Publisher, (old, new), CHANNELS)]
        self._subscribers = [stack.enter_context(Subscriber(proxy)) for proxy in self.proxies]
        self.load = stack.enter_context(WriteLoad([proxy.connect for proxy in self.proxies]))

    def replace_proxy(self, version: Environment) -> None:
        self._replaced.install(version)

    def check(self) -> None:
        """Wait until each application has made progress, and require that none has lost anything."""
        self.load.wait_acknowledged(50)
        self._celery.wait_for_results()
        for publisher in self._publishers:
            goal = publisher.last + 2
            for subscriber in self._subscribers:
                wait_for(partial(subscriber.has, publisher.channel, goal), "the subscriber gets messages")
        for subscriber in self._subscribers:
            subscriber.check()
        assert self.load.errors == []
        self._celery.check()


def test_upgrade_and_rollback_stop_no_application(tmp_path: Path) -> None:
    previous = {**surroundings(), **environment_of(PREVIOUS_COMMIT, tmp_path)}
    with ExitStack() as stack:
        settings = {**SETTINGS, **VERY_CALM}
        cluster = stack.enter_context(Cluster(parent=tmp_path, settings=settings, environment=previous))
        applications = Applications(stack, cluster, previous)
        applications.check()

        def change_version(version: Environment, reported: str) -> None:
            """Let the leadership pass between the versions in both directions, by a transfer and a stop."""
            first, second, third = cluster.nodes
            make_leader(cluster, third)
            install(cluster, first, version)
            for leader in (first, second):
                make_leader(cluster, leader)
                applications.check()
            for node in (second, third):
                make_leader(cluster, node)
                install(cluster, node, version)
                applications.check()
            assert versions(cluster) == [reported] * 3
            applications.replace_proxy(version)
            applications.check()

        change_version({**surroundings(), **HOLD}, full_version())
        assert levels(cluster) == {str(PREVIOUS_LEVEL)}
        change_version(previous, PREVIOUS)
        change_version(surroundings(), full_version())
        wait_for(lambda: levels(cluster) == {str(feature_level.LEVEL)}, "the cluster has the new level")
        cluster.kill_leader()  # the proxy of the previous version also resumes its clients at the new level
        cluster.start()
        applications.check()

        applications.load.stop()
        with applications.proxies[0].connect() as client:
            assert applications.load.check(client) == []
        for proxy in applications.proxies:
            assert "Traceback" not in proxy.log_path.read_text()
