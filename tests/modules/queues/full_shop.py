"""A virtual cluster with a small memory, for the tests of a full queue."""

from itertools import count
from random import Random

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import headroom, machine_memory
from ironkv.storage import disk_space
from tests.modules.queues.models import MODELS, payload, words

LIMIT = 2 << 20
JOB = 40_000
MARGIN = 1 << 20
OOM = "-OOM command not allowed when used memory > 'maxmemory'."
for_each_library = pytest.mark.parametrize("model", MODELS)


class Shop:
    """A cluster with a small memory, a producer and a worker."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.numbers = count()
        cluster.elect("node1")
        self.connect()

    def connect(self):
        self.leader = self.cluster.leader()
        self.producer = self.leader.client()
        self.worker = self.leader.client()

    @property
    def used(self):
        return self.leader.keyspace.settled_bytes()

    def send(self, client, commands, *, watches=False):
        """Return the reply to a command, or to the EXEC of several."""
        if not commands:
            return None
        if len(commands) > 1:
            commands = [*[words("WATCH", "key")] * watches, [b"MULTI"], *commands, [b"EXEC"]]
        client.raw(b"".join(map(encode, commands)))
        self.cluster.settle()
        replies = client.take()
        if len(replies) < len(commands):  # a fetch that is held back
            self.cluster.advance(150)
            replies += client.take()
        assert len(replies) == len(commands)
        return replies[-1]

    def add(self, queue, size=JOB, client=None, **more):
        """Return the error for a new job, or an empty text."""
        return error_of(self.send(client or self.producer, queue.add(next(self.numbers), size, **more)))

    def work(self, commands):
        assert not error_of(self.send(self.worker, commands))

    def fetch(self, queue, number=0):
        """Return whether the worker gets a job."""
        reply = self.send(self.worker, queue.fetch(number), watches=queue.watches)
        assert not error_of(reply)
        return reply != queue.nothing

    def fill(self, queue, jobs=100):
        """Add jobs until one is refused, and return its error."""
        self.send(self.producer, queue.declare())
        return next(filter(None, (self.add(queue) for _ in range(jobs))), "")

    def grow_to(self, size, key="session:{}"):
        while (left := size - self.used) > 0:
            number = next(self.numbers)
            value = Random(number).randbytes(min(left, 200_000))
            assert self.producer.call(b"SET", key.format(number).encode(), value) == b"OK"
        self.cluster.advance(200)

    def use_margin(self, share):
        """Grow the data with keys of a library, which open no room."""
        self.grow_to(LIMIT + int(share * MARGIN), "celery-taskset-meta-{}")

    def add_sessions(self):
        """Store sessions until one is refused, and return its error."""
        for _ in range(1_000):
            number = next(self.numbers)
            value = Random(number).randbytes(10_000)
            if error := error_of(self.send(self.producer, [words("SET", f"session:{number}", value)])):
                return error
        raise AssertionError("sessions are never refused")

    def can_lock(self):
        """Return whether a job's own write passes."""
        return self.worker.ask(f"SET lock:{next(self.numbers)} 1 NX") == [b"OK"]

    def run_job(self, queue, number):
        """Take a job, and do what real jobs do. Return whether there was a job."""
        if not self.fetch(queue, number):
            return False
        self.work(queue.reserve(number))
        assert self.can_lock()
        self.work([words("SET", f"cache:{number}", payload(number, 200))])
        self.work(queue.finish(number))
        return True

    def fail_over(self, successor="node2"):
        self.cluster.crash(self.leader.id)
        self.cluster.elect(successor)
        self.connect()

    def restart(self):
        self.cluster.settle()
        for name in self.cluster.names:
            self.cluster.crash(name)
        self.cluster.boot().elect()
        self.connect()

    @property
    def margin_used(self):
        return (self.used - LIMIT) / MARGIN


def error_of(reply):
    return reply if isinstance(reply, str) else ""


@pytest.fixture
def make_shop(make_cluster, monkeypatch):
    monkeypatch.setattr(headroom, "MARGIN_MIN", MARGIN)
    return lambda size=1, **more: Shop(make_cluster(size, **{"maxmemory": LIMIT, **more}).boot())


@pytest.fixture
def shop(make_shop):
    return make_shop()


def free_space(monkeypatch, shop, megabytes, names=None):
    def free_bytes(path):
        return int(megabytes * (1 << 20)) if names is None or path.name in names else 1 << 40

    monkeypatch.setattr(disk_space, "free_bytes", free_bytes)
    shop.cluster.advance(1_500)


def plan_large_snapshots(monkeypatch):
    """Make each snapshot count 100 MB more."""
    real = disk_space.DiskUsage.per_snapshot
    larger = property(lambda usage: real.fget(usage) + (100 << 20))
    monkeypatch.setattr(disk_space.DiskUsage, "per_snapshot", larger)


def small_machine(monkeypatch, shop, size):
    """Let the data grow to `size` bytes until the machine has no free memory for writes."""

    def free(unused=0):
        return size - shop.leader.keyspace.size_bytes()

    monkeypatch.setattr(machine_memory, "until_full", free)
    monkeypatch.setattr(machine_memory, "available_bytes", free)
    monkeypatch.setattr(machine_memory, "reusable", lambda unused: 0)
    shop.cluster.advance(1_500)
