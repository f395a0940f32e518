"""Random stories of a full store, with the real admission of a virtual cluster.

Hypothesis draws the limit, two queues with their libraries and sizes, and the events. Each story checks:

1. No job is handed out while ordinary writes are refused: a SET right after each hand-out passes.
2. No state stops for good: once the events end, each queue whose jobs free memory becomes empty. Only
   a machine or a disk at its documented end may stop it, and then only until there is space again.
3. The data stays within the bounds of docs/guarantees.md, "The cost of one request".
"""

from collections import Counter, deque
from enum import Enum, auto
from math import inf
from random import Random
from typing import NamedTuple

import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from ironkv.admin.client.connection import encode
from ironkv.features.memory import headroom, machine_memory
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.storage import disk_space
from tests.modules.queues import models
from tests.modules.queues.full_shop import LIMIT, MARGIN, Shop, error_of
from tests.modules.queues.models import payload, script, words
from tests.profiles import scaled
from tests.support.virtual_cluster import clusters

HOUR_S = 3_600
DAY_S = 24 * HOUR_S
MONTH_S = 31 * DAY_S
FOR_GOOD_S = 10 * 365 * DAY_S
DOCUMENTED_MARGIN = MARGIN * 64 // 48
"""The manual's margin has 64 MB where `MARGIN_MIN` has 48 MB."""
MARGINS_WITHIN = ((HOUR_S, 3), (DAY_S, 4), (MONTH_S, 5))
"""Seconds since the last election, and the margins by which the data may have grown in that time."""
RESERVE = 6 * MARGIN
DISK_COPIES = 3
"""Bytes of the disk that each byte of data takes: in the journal, and in two snapshots."""


# -- the libraries, with jobs that leave nothing behind but their results


class Worked:
    """What a worker needs in addition to the requests of a model."""

    can_block = False
    of_running_job = {}  # noqa: RUF012
    """Arguments of `add` for a job that a running job adds."""

    def count_waiting(self):
        return words("LLEN", self.fetch(0)[0][1])

    def job_in(self, reply, asked):
        """Return the id of the job that a fetch has got. `asked` is the argument of that fetch."""
        return asked

    def put_back(self, job):
        """Return the requests with which a failed job gets a retry."""
        return [self.retry(job)]


class Celery(Worked, models.Celery):
    can_block = True
    of_running_job = {"parent_id": "1"}  # noqa: RUF012

    def put_back(self, job):
        return [self.retry(job), self.finish(job)]


class RQ(Worked, models.RQ):
    can_block = True

    def job_in(self, reply, asked):
        return int(reply)

    def finish(self, number, result=""):
        return [*super().finish(number, result), words("DEL", self.key(f"job:{number}"))]


class Dramatiq(Worked, models.Dramatiq):
    of_running_job = {"process": "worker"}  # noqa: RUF012
    DISPATCH = models.Dramatiq.DISPATCH.replace(
        "return {redis.call('sadd', acks, redis.call('lpop', queue))}",
        "local id = redis.call('lpop', queue) redis.call('sadd', acks, id) return {id}",
    )

    def count_waiting(self):
        return words("LLEN", f"dramatiq:{self.name}")

    def job_in(self, reply, asked):
        return reply[0].decode()

    def put_back(self, job):
        return [self.retry(job), self.finish(job)]


class BullMQ(Worked, models.BullMQ):
    def count_waiting(self):
        return words("LLEN", *self.keys("wait"))

    def job_in(self, reply, asked):
        return int(reply[0])

    def finish(self, number, result="", fetches=0):
        (request,) = super().finish(number, result, fetches)
        request[1] = b"redis.call('del', KEYS[6], KEYS[6] .. ':lock') " + request[1]
        return [request]

    def retry(self, number):
        text = "redis.call('lrem', KEYS[1], 1, ARGV[1]) return redis.call('lpush', KEYS[2], ARGV[1])"
        return script(text, self.keys("active wait stalled"), number)


class Sidekiq(Worked, models.Sidekiq):
    can_block = True

    def put_back(self, job):
        return [self.add(job, 10, retry_count=0)]


class Arq(Worked, models.Arq):
    """Its jobs stay in the queue while they run, and a worker asks for a certain job."""

    def put_back(self, job):
        return [[*self.retry(job), words("DEL", f"arq:in-progress:{job}")]]


class SAQ(Worked, models.SAQ):
    can_block = True

    def job_in(self, reply, asked):
        return int(reply.rpartition(b":")[2])


# -- what is drawn


class Limit(Enum):
    MAXMEMORY = auto()
    LOWERED = auto()
    MACHINE = auto()
    DISK = auto()


class QueuePlan(NamedTuple):
    library: type
    job_bytes: int = 40_000
    kept: float = 0.1
    """Size of a job's cache entry and result together, as a fraction of the job's size."""


class Plan(NamedTuple):
    """The state in which a story begins: the first queue has filled the store."""

    limit: Limit
    first: QueuePlan
    second: QueuePlan = QueuePlan(Celery)
    nodes: int = 1
    second_jobs: int = 0
    other_data: float = 0.0
    """Fraction of the store that other data has taken before the jobs."""
    excess: float = 0.5
    """Margins by which the data exceeds a limit that is lowered."""


queue_plans = st.builds(
    QueuePlan,
    st.sampled_from([Celery, RQ, Dramatiq, BullMQ, Sidekiq, Arq, SAQ]),
    st.sampled_from([40_000, 15_000, 100_000, 300_000]),
    st.sampled_from([0.1, 0.0, 0.5, 1.5]),
)
plans = st.builds(
    Plan,
    st.sampled_from(Limit),
    queue_plans,
    queue_plans,
    st.sampled_from([1, 1, 3]),
    st.sampled_from([0, 0, 3]),
    st.sampled_from([0.0, 0.5, 0.8]),
    st.sampled_from([0.1, 0.5, 0.98, 1.3, 2.0]),
)
queue_numbers = st.sampled_from([0, 1])
repeats = st.sampled_from([1, 2, 5, 60])
sizes = st.sampled_from([40_000, 10_000, 150_000, 400_000])
events = st.one_of(
    st.tuples(st.just("store_sessions"), sizes, repeats),
    st.tuples(st.just("store_library_keys"), sizes, repeats),
    st.tuples(st.just("add_new_jobs"), queue_numbers, repeats),
    st.tuples(st.just("add_from_job"), queue_numbers, repeats),
    st.tuples(st.just("prefetch"), queue_numbers, st.integers(1, 4)),
    st.tuples(st.just("run_jobs"), queue_numbers, repeats),
    st.tuples(st.just("wake_worker")),
    st.tuples(st.just("finish_job")),
    st.tuples(st.just("retry_job")),
    st.tuples(st.just("outpace"), queue_numbers, st.integers(1, 12), st.sampled_from([15, 280, 7_000])),
    st.tuples(st.just("wait"), st.sampled_from([1, 6, 20, 130, HOUR_S, 2 * DAY_S])),
    st.tuples(st.just("elect"), st.sampled_from(["crash", "transfer", "restart"]), st.booleans()),
)
"""Each event is a method of `Story`, with its arguments."""


# -- a story


class Job(NamedTuple):
    queue: Worked
    id: object


class Story(Shop):
    """A shop that checks the hand-outs and the bounds after each request."""

    def __init__(self, make_cluster, patch, plan):
        self.plan = plan
        self.queues = plan.first.library("mail"), plan.second.library("news")
        self.plans = dict(zip(self.queues, (plan.first, plan.second), strict=True))
        self.out = deque()
        """The jobs that workers hold."""
        self.blocked = None
        """The connection of a worker that waits for a job of the second queue."""
        self.reached = Counter()
        self.has_workers = False
        self.capacity = inf
        self.stored = 0
        """Size of the data while all nodes restart. The disks have it before any node has loaded it."""
        """Bytes of data at which the machine or the disk is full, and its margin begins."""
        self.maxmemory = {Limit.MAXMEMORY: LIMIT, Limit.LOWERED: 8 * LIMIT}.get(plan.limit, 0)
        self.cluster = make_cluster(plan.nodes, maxmemory=self.maxmemory)
        self._patch_machine(patch)
        super().__init__(self.cluster.boot())
        self._begin_bound()
        self._fill_store()

    def _patch_machine(self, patch):
        def free_memory(unused=0):
            if self.plan.limit is not Limit.MACHINE or self.capacity == inf:
                return 1 << 40
            return self.capacity + MARGIN - self._largest_size()

        patch.setattr(headroom, "MARGIN_MIN", MARGIN)
        patch.setattr(machine_memory, "until_full", free_memory)
        patch.setattr(machine_memory, "available_bytes", free_memory)
        patch.setattr(machine_memory, "reusable", lambda unused: 0)
        # A follower reports its free memory relative to the size of its process, which is that of pytest.
        patch.setattr(type(process_memory), "own_bytes", lambda _: (100 << 20) + self._largest_size())
        patch.setattr(disk_space.DiskSpace, "reserve", RESERVE)
        patch.setattr(disk_space, "free_bytes", lambda path: self._free_disk())

    def _largest_size(self):
        return max((node.keyspace.size_bytes() for node in self.cluster.nodes.values()), default=0)

    def _free_disk(self):
        if self.plan.limit is not Limit.DISK or self.capacity == inf:
            return 1 << 40
        return max(RESERVE + DISK_COPIES * (self.capacity - max(self._largest_size(), self.stored)), 0)

    def _fill_store(self):
        plan = self.plan
        self.grow_to(int(plan.other_data * LIMIT))
        for queue in self.queues:
            assert not error_of(self.send(self.producer, queue.declare()))
        self.add_new_jobs(1, plan.second_jobs)
        if plan.limit is Limit.LOWERED:
            while self.used < LIMIT + plan.excess * MARGIN:
                assert not self.add(self.queues[0], plan.first.job_bytes)
            assert self.producer.ask(f"CONFIG SET maxmemory {LIMIT}") == [b"OK"]
            self.maxmemory = LIMIT
            self._begin_bound()
            return
        if plan.limit is not Limit.MAXMEMORY:
            # A disk is full earlier, because it also plans for the journal and the next snapshot.
            self.capacity = LIMIT + MARGIN * (plan.limit is Limit.DISK)
            self.wait(1)
        assert self.add_new_jobs(0, 1_000), "new jobs are never refused"

    # -- the checks

    def _exchange(self, client, commands, *, watches=False):
        """Do the same as `Shop.send`, but also wait for a write that a nearly full disk delays."""
        if not commands:
            return None
        if len(commands) > 1:
            commands = [*[words("WATCH", "key")] * watches, [b"MULTI"], *commands, [b"EXEC"]]
        client.raw(b"".join(map(encode, commands)))
        self.cluster.settle()
        replies = client.take()
        until_ms = self.cluster.now + 3_000
        while len(replies) < len(commands):
            assert self.cluster.now < until_ms, "a request gets no reply"
            self.cluster.advance(110)
            replies += client.take()
        return replies[-1]

    def send(self, client, commands, *, watches=False):
        reply = self._exchange(client, commands, watches=watches)
        self._check_blocked_worker()
        self._check_bounds()
        if self.plan.limit is Limit.DISK:  # a disk is measured at intervals, and writes take time
            self.cluster.advance(sum(len(word) for command in commands for word in command) / 500)
        return reply

    def _check_blocked_worker(self):
        if self.blocked is not None and (replies := self.blocked.take()):
            self.blocked = None
            self.reached["a blocked worker is " + ("held back" if replies == [None] else "woken")] += 1
            if replies != [None]:
                self._begin(self.queues[1], replies[0], next(self.numbers))

    def _begin(self, queue, reply, asked):
        assert not error_of(reply)
        lock = self._exchange(self.worker, [words("SET", f"lock:{next(self.numbers)}", 1, "NX")])
        assert lock == b"OK", "a job is handed out while ordinary writes are refused"
        job = Job(queue, queue.job_in(reply, asked))
        self.out.append(job)
        self.work(queue.reserve(job.id))

    def _begin_bound(self):
        self.bound_since_ms = self.cluster.now
        self.bound_base = max(self.maxmemory, self.used)

    def _check_bounds(self):
        if self.plan.limit is Limit.MACHINE:
            assert self.used <= self.capacity + MARGIN, "the data exceeds the machine's memory"
        elif self.plan.limit is Limit.DISK:
            assert self._free_disk() > 0, "the data exceeds the disk"
        else:
            elapsed_s = (self.cluster.now - self.bound_since_ms) / 1_000
            allowed = next((margins for within_s, margins in MARGINS_WITHIN if elapsed_s <= within_s), inf)
            margins = (self.used - self.bound_base) / DOCUMENTED_MARGIN
            assert margins <= allowed, f"the data exceeds its bound after {elapsed_s:.0f} s"
            self.reached["the data passes the margin"] += margins > 1

    def _is_at_hard_end(self):
        """Return whether docs/limits.md lets no job begin: the last quarter of the margin is in use."""
        if self.plan.limit is Limit.MACHINE:
            return self.capacity + MARGIN - self.used <= MARGIN / 4
        return self._free_disk() <= RESERVE * 5 / 8

    # -- the workers

    def waiting(self, queue):
        """Return the number of jobs that no worker has."""
        if isinstance(queue, Arq):
            return len(self._free_jobs(queue))
        return self.worker.call(*queue.count_waiting())

    def _free_jobs(self, queue):
        (jobs,) = self.worker.ask(f"ZRANGE {queue.name} 0 -1")
        return [job for job in map(int, jobs) if Job(queue, job) not in self.out]

    def take_job(self, queue):
        """Return whether a worker gets a job, which is then the last one in `out`."""
        if not self.waiting(queue):
            return False
        self.has_workers = True
        asked = self._free_jobs(queue)[0] if isinstance(queue, Arq) else next(self.numbers)
        reply = self._exchange(self.worker, queue.fetch(asked), watches=queue.watches)
        if reply == queue.nothing:
            self.reached["a fetch is held back"] += 1
            return False
        self._begin(queue, reply, asked)
        return True

    def complete(self, job):
        """Write a job's cache entry and result, and acknowledge it. Return whether all of that has passed."""
        plan = self.plans[job.queue]
        value = payload(next(self.numbers), int(plan.kept * plan.job_bytes / 2))
        cached = self.send(self.worker, [words("SET", f"cache:{next(self.numbers)}", value)])
        finished = self.send(self.worker, job.queue.finish(job.id, value))
        if not error_of(finished) or not error_of(self.send(self.worker, job.queue.finish(job.id))):
            self.out.remove(job)
        return not (error_of(cached) or error_of(finished))

    def run_next_job(self, queue):
        """Take a job, and run it with nothing in between. Return whether there was a job."""
        if not self.take_job(queue):
            return False
        plan = self.plans[queue]
        has_passed = self.complete(self.out[-1])
        # The least that a job gets is what lies between the last hand-out and the end of a machine or disk.
        assert has_passed or plan.kept * plan.job_bytes > MARGIN / 8, "a job has no room for its writes"
        return True

    # -- the events

    def store_sessions(self, size, times, key="session:{}"):
        for _ in range(times):
            number = next(self.numbers)
            before = self.used
            request = words("SET", key.format(number), Random(number).randbytes(size))
            if error_of(self.send(self.producer, [request])):
                return
            if key.startswith("session:") and self.maxmemory and not self.has_workers:
                assert before <= self.maxmemory, "sessions take the margin although no job is out"

    def store_library_keys(self, size, times):
        self.store_sessions(size, times, "celery-taskset-meta-{}")

    def add_new_jobs(self, number, times):
        """Return the first error, or an empty text."""
        queue = self.queues[number]
        return next(filter(None, (self.add(queue, self.plans[queue].job_bytes) for _ in range(times))), "")

    def add_from_job(self, number, times):
        queue = self.queues[number]
        if any(job.queue is queue for job in self.out) or self.take_job(queue):
            for _ in range(times):
                if self.add(queue, self.plans[queue].job_bytes, self.worker, **queue.of_running_job):
                    self.reached["an added job is refused"] += 1
                    return

    def prefetch(self, number, times):
        for _ in range(times):
            self.take_job(self.queues[number])

    def run_jobs(self, number, times):
        for _ in range(times):
            if not self.run_next_job(self.queues[number]):
                return

    def wake_worker(self):
        """Let a worker wait for the second queue, which then gets a retry or a new job."""
        queue = self.queues[1]
        if not queue.can_block or self.waiting(queue):
            return
        self.has_workers = True
        if self.blocked is None:
            self.blocked = self.leader.client()
            self.blocked.raw(encode([*queue.fetch(0)[0][:-1], b"0"]))
            self.cluster.settle()
        number = next(self.numbers)
        due = [words("RPUSH", queue.fetch(0)[0][1], queue.id(number) if isinstance(queue, SAQ) else number)]
        self.send(self.worker, due if isinstance(queue, RQ | SAQ) else queue.put_back(number)[0])

    def finish_job(self):
        if self.out and not self.complete(self.out[0]):
            self.reached["a job that was out loses its room"] += 1

    def retry_job(self):
        if self.out:
            job = self.out.popleft()
            first, *others = job.queue.put_back(job.id)
            if error_of(self.send(self.worker, first)):
                self.out.append(job)
                return
            for request in others:
                self.send(self.worker, request)

    def outpace(self, number, rounds, pause_s):
        """Let sessions take the room of each job."""
        for _ in range(rounds):
            self.take_job(self.queues[number])
            self.store_sessions(100_000, 30)
            self.wait(pause_s)

    def wait(self, seconds):
        """Let time pass. All nodes sleep through most of it, which costs no CPU time."""
        term = self.leader.core.term
        # Awake, a leader would have searched for queues and then sampled them.
        for part_s in (seconds - 6, 6) if seconds >= 20 else (seconds,):
            self.cluster.now += (part_s - 1) * 1_000
            self.cluster.advance(1_000)
        # An election would end each pause, and so hide a queue that has stopped.
        assert self.cluster.leader().core.term == term
        self._check_blocked_worker()

    def elect(self, way, is_worker_first=False):
        """Change the leader. With `is_worker_first`, the first request that it gets is a fetch."""
        cluster = self.cluster
        old = self.leader.id
        successor = cluster.names[(cluster.names.index(old) + 1) % len(cluster.names)]
        if self.blocked is not None:
            self.blocked.vanish()
            self.blocked = None
        if way == "restart" or successor == old:
            self.stored = self.used
            for name in cluster.names:
                cluster.crash(name)
            cluster.boot().elect()
            self.stored = 0
            self.has_workers = True  # docs/limits.md: any queue now counts as running a job
        elif way == "crash":
            cluster.crash(old)
            cluster.elect(successor)
            cluster.boot(old)
        else:
            cluster.elect(successor)
        self.connect()
        self._begin_bound()
        if is_worker_first and self.take_job(self.queues[0]):
            self.reached["a new leader begins with a job"] += 1

    # -- the end

    def drain(self):
        """Run jobs until each queue whose jobs free memory is empty, or for a month if there is none."""
        freeing = [queue for queue in self.queues if self.plans[queue].kept < 1]
        pause_s = 1
        while any(map(self.waiting, freeing or self.queues)):
            for job in [*self.out]:
                self.complete(job)
            # The queue that keeps most asks first. Each worker has just been started.
            by_kept = sorted(self.queues, key=lambda queue: -self.plans[queue].kept)
            ran = [queue for queue in by_kept if self._start_worker(queue) and self.run_next_job(queue)]
            if {*ran} & {*freeing}:
                pause_s = 1
            elif ran:
                continue
            elif not freeing and pause_s > MONTH_S:
                return
            elif self._is_at_hard_end() and pause_s > HOUR_S:
                self.reached["the machine or the disk stops the drain"] += 1
                self.capacity += MARGIN
                pause_s = 1
            else:
                assert pause_s < FOR_GOOD_S, "the queue has stopped for good"
                self.reached["the drain pauses"] += 1
                self.wait(pause_s)
                pause_s *= 4

    def _start_worker(self, queue):
        return not error_of(self.send(self.worker, queue.declare()))


def tell(path, plan, happenings):
    """Run a story, and return the situations that it has reached."""
    with pytest.MonkeyPatch.context() as patch:
        making = clusters(path)
        try:
            story = Story(next(making), patch, plan)
            for name, *arguments in happenings:
                getattr(story, name)(*arguments)
            story.drain()
        finally:
            next(making, None)  # closes the nodes
    return {*+story.reached}


FULL = ("store_sessions", 40_000, 60)
OUTPACED = [FULL, ("prefetch", 0, 1), FULL]


@settings(max_examples=scaled(600, in_ci=60))  # of which CI runs a tenth
@given(plans, st.booleans(), st.lists(events, min_size=3, max_size=15))
def test_jobs_have_room_no_queue_stops_and_the_data_is_bounded(
    tmp_path_factory, plan, is_outpaced, happenings
):
    for situation in tell(tmp_path_factory.getbasetemp(), plan, [*OUTPACED * is_outpaced, *happenings]):
        event(situation)


STORIES = {
    "a fetch is held back": (Plan(Limit.MAXMEMORY, QueuePlan(BullMQ)), [*OUTPACED, ("prefetch", 0, 1)]),
    "the drain pauses": (Plan(Limit.LOWERED, QueuePlan(RQ), nodes=3), [("elect", "crash"), *OUTPACED]),
    "the data passes the margin": (Plan(Limit.MAXMEMORY, QueuePlan(Sidekiq)), [("outpace", 0, 12, 280)]),
    "a blocked worker is woken": (Plan(Limit.DISK, QueuePlan(SAQ)), [FULL, ("wake_worker",)]),
    "a blocked worker is held back": (Plan(Limit.MAXMEMORY, QueuePlan(Arq)), [*OUTPACED, ("wake_worker",)]),
    "an added job is refused": (Plan(Limit.MACHINE, QueuePlan(Dramatiq)), [("add_from_job", 0, 60)]),
    "a job that was out loses its room": (Plan(Limit.DISK, QueuePlan(Celery)), [*OUTPACED, ("finish_job",)]),
    "the machine or the disk stops the drain": (Plan(Limit.MACHINE, QueuePlan(RQ)), [("outpace", 0, 3, 280)]),
}
"""One story for each situation, because the few random stories of CI may miss it."""


@pytest.mark.parametrize("situation", STORIES)
def test_the_properties_hold_in_each_situation(tmp_path, situation):
    assert situation in tell(tmp_path, *STORIES[situation])


@pytest.mark.parametrize("limit", Limit)
def test_the_first_request_after_a_restart_may_be_a_fetch(tmp_path, limit):
    """The new leader has measured its data before it has applied its log."""
    happenings = [FULL, ("store_library_keys", 150_000, 1), ("elect", "restart", True)]
    assert "a new leader begins with a job" in tell(tmp_path, Plan(limit, QueuePlan(RQ)), happenings)
