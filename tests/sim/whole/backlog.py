"""A last phase in which a backlog of Celery's jobs fills the memory, and drains (`server.triage`).

Producers add jobs until they are refused. Then a site adds sessions until it is refused, too. Last, the
workers start, while a kept result takes a part of the margin. The leader is lost in each of these stages,
with requests in flight, so that new leaders must decide before they have sampled the queues.

Each reply is compared with the sizes that the leaders had while the request was under way:

    request                  is refused only from     is accepted only up to
    a new job                nine tenths of the limit the same for a long queue, otherwise the limit
    a session                the limit                the limit
    the work on a job        never, in this phase

The queue must become empty without an operator. At the end, the serial oracle judges the phase's log
(`tests.serial.jobs`), which shows that a refused request has changed nothing.
"""

import json
from collections import Counter, deque
from collections.abc import Callable
from contextlib import ExitStack
from itertools import count
from math import inf
from random import Random
from typing import TYPE_CHECKING, Final
from unittest import mock

from ironkv.features.memory import headroom
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from tests.modules.queues.models import Celery, words
from tests.serial import replay
from tests.serial.grammar import Args
from tests.serial.jobs import JobOperations, is_out_of_memory
from tests.serial.operations import Kind, Operation, Outcome, Session
from tests.sim.checks import must
from tests.sim.whole import troubles
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.inspection import database_of
from tests.sim.whole.serial_clients import SerialRequest

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

QUEUE: Final = Celery()
JOB_BYTES: Final = 1_000
"""Size of a job's body, and of a session."""
ROOM: Final = 150_000
"""Bytes by which `maxmemory` exceeds the size of an empty node."""
MARGIN: Final = 40_000
SLACK: Final = 7_000
"""Bytes by which a leader may miss a threshold: the writes in flight, and those between two measurements."""
FIRST_JOBS: Final = 20
LATE_JOBS: Final = 5
"""Jobs that the producers may still add once the workers run."""
POLL_MS: Final = 2.0
STAGE_MS: Final = 20_000.0
"""Time within which each stage must reach its goal."""
LEADER_LOSSES: Final = (troubles.crash, troubles.blink, troubles.orderly, troubles.transfer)

NEW_JOB: Final = "new jobs"
SESSION: Final = "sessions"
WORK: Final = "writes of workers"
OTHER: Final = "other requests"

type Step = tuple[str, list[Args]]
"""A kind of request, and one command or those of a transaction."""


class _Client(Caller):
    """Sends one request at a time, and never repeats one. `plan` returns its next requests."""

    def __init__(self, phase: Backlog, name: str, plan: Callable[[], list[Step]]) -> None:
        super().__init__(phase.cluster, name)
        self._phase = phase
        self._plan = plan
        self._steps: deque[Step] = deque()
        self._session = Session(name, 0, 2)
        self.kind = OTHER
        self.lowest = inf
        self.highest = 0.0
        self.shortest = inf
        """Extremes of the leaders' sizes, and of their queue's size, since the request was sent."""

    def go_on(self) -> None:
        if self.stopped:
            return
        cluster = self.cluster
        chance = self._phase.chance
        cluster.world.after(chance.expovariate(1 / 15), self.go_on)
        if self.computer is None:
            leaders = cluster.leaders() * 3
            others = [*cluster.computers.values()] if cluster.mode == "forward" else []
            if leaders:
                self.connect(chance.choice(leaders + others))
                self._session = Session(self.name, 0, 2)
        if self.computer is None or self.waiting:
            return
        if not self._steps:
            self._steps += self._plan()
        if self._steps:
            self.kind, commands = self._steps.popleft()
            self.lowest = self.shortest = inf
            self.highest = 0
            self.look()
            self.send([SerialRequest(self._phase.history.begin(self._session, commands))])

    def look(self) -> None:
        for size, queued in self._phase.sizes():
            self.lowest = min(self.lowest, size)
            self.highest = max(self.highest, size)
            self.shortest = min(self.shortest, queued)

    def take(self, request: Request) -> None:
        assert isinstance(request, SerialRequest)
        operation = request.operation
        self._phase.history.answered(operation, request.replies)
        self.look()
        self._steps += self._phase.judge(self, operation)
        if operation.outcome is not Outcome.ANSWERED and not is_out_of_memory(operation):
            self.hang_up()


class Backlog:
    """The phase, on a healthy cluster with at least three voters, whose other clients have stopped."""

    def __init__(self, cluster: Cluster, chance: Random) -> None:
        self.cluster = cluster
        self.chance = chance
        self.history = JobOperations()
        self._counts = cluster.backlog_counts
        self._clients: list[_Client] = []
        self._numbers = count()
        self._limit = 0
        self._jobs_left = inf
        self._adds_sessions = False
        self._refused: set[int] = set()
        self._fetched: Counter[int] = Counter()
        """The numbers of the jobs that were refused, and of those that workers got."""

    def run(self) -> None:
        """Run the phase. Without a Redis, the serial oracle judges nothing. Raises Violation."""
        with ExitStack() as stack:
            stack.enter_context(mock.patch.object(headroom, "MARGIN_MIN", MARGIN))
            stack.enter_context(mock.patch.object(headroom, "UNNOTICED_MIN", JOB_BYTES))
            since = self._prepare()
            self._fill()
            self._drain()
        must(not self._refused & {*self._fetched}, "a worker got a job that was refused")
        must(max(self._fetched.values()) == 1, f"a job was delivered twice: {self._fetched.most_common(1)}")
        self.cluster.checks.logs_match()
        if (redis := self.cluster.redis) is not None:
            entries = self.cluster.checks.entries
            self._counts["replies equal to Redis's"] += replay.judge(
                redis, entries, self.history.operations, since
            )

    # -- the stages

    def _prepare(self) -> int:
        """Empty the cluster, set its limit, and fill most of it. Return the last entry of the empty one."""
        self._ask(words("FLUSHALL"))
        self._limit = int(self.sizes()[0][0]) + ROOM
        self._ask(words("CONFIG", "SET", "maxmemory", self._limit))
        self.history.operations.clear()
        since = len(self.cluster.checks.entries)
        self._poll()
        self._ask(*QUEUE.declare())
        for _ in range(FIRST_JOBS):
            self._ask(*QUEUE.add(next(self._numbers), JOB_BYTES))
        self._ask(words("SETRANGE", "catalog", int(0.82 * self._limit - self.sizes()[0][0]), "x"))
        return since

    def _fill(self) -> None:
        self._start("a producer", self._new_job)
        self._start("another producer", self._new_job)
        self._start("the site", self._session)
        self._refuse_through_failover(NEW_JOB)
        self._adds_sessions = True
        self._refuse_through_failover(SESSION)
        self._adds_sessions = False

    def _refuse_through_failover(self, kind: str) -> None:
        name = f"{kind} refused"
        for loses_leader in (True, False):
            goal = self._counts[name] + 5
            self._wait(lambda goal=goal: self._counts[name] >= goal, f"no {kind} are refused")
            if loses_leader:
                self._lose_leader()

    def _drain(self) -> None:
        result = "x" * int(MARGIN * self.chance.choice((0.1, 0.55, 0.6)))
        self._ask(*QUEUE.finish(next(self._numbers), result), kind=WORK)
        self._lose_leader()
        self._jobs_left = LATE_JOBS
        for number in range(self.chance.choice((1, 3))):
            self._start(f"worker {number}", lambda: [(WORK, QUEUE.fetch(0))])
        goal = self.chance.randrange(1, FIRST_JOBS // 2)
        self._wait(lambda: len(self._fetched) >= goal, "the workers get no jobs")
        self._lose_leader()
        self._wait(lambda: [queued for _, queued in self.sizes()] == [0], "the queue does not drain")
        for client in self._clients:
            client.stop()
        self._wait(lambda: not any(each.waiting for each in self._clients), "a request gets no reply")
        for read in ("KEYS *", "HGETALL unacked", "ZRANGE unacked_index 0 -1", f"LRANGE {QUEUE.name} 0 -1"):
            self._ask(words(*read.split()))

    def _lose_leader(self) -> None:
        """Replace the leader, and return as soon as the next one is elected."""
        cluster = self.cluster
        term = max(cluster.checks.leaders)
        for _ in range(10):  # a transfer may fail
            for leader in cluster.leaders():
                self.chance.choice(LEADER_LOSSES)(cluster, leader)
            if self._waited(lambda: max(cluster.checks.leaders) > term, 3_000):
                self._counts["failovers"] += 1
                return
        must(False, "no new leader is elected while a backlog fills the memory")

    # -- the clients

    def _start(self, name: str, plan: Callable[[], list[Step]]) -> _Client:
        client = _Client(self, name, plan)
        self._clients.append(client)
        client.go_on()
        return client

    def _ask(self, *commands: Args, kind: str = OTHER) -> None:
        """Send a request until it is answered, or may have run."""
        operations = self.history.operations
        while True:
            steps = [(kind, [*commands])]
            client = self._start("the operator", lambda steps=steps: [steps.pop()] if steps else [])
            self._wait(lambda steps=steps, client=client: not (steps or client.waiting), "no leader answers")
            client.stop()
            client.hang_up()
            self._clients.remove(client)
            sent = next(each for each in reversed(operations) if each.session.name == client.name)
            must(not is_out_of_memory(sent), f"the operator gets OOM: {sent}")
            if sent.outcome is not Outcome.NOT_DONE:
                return

    def _new_job(self) -> list[Step]:
        if self._jobs_left <= 0:
            return []
        declaration = QUEUE.declare() if self.chance.random() < 0.3 else []  # which makes it a transaction
        return [(NEW_JOB, [*QUEUE.add(next(self._numbers), JOB_BYTES), *declaration])]

    def _session(self) -> list[Step]:
        number = next(self._numbers)
        if self._adds_sessions:
            return [(SESSION, [words("SET", f"session:{number}", "x" * JOB_BYTES)])]
        return [(SESSION, [words("SET", "session", number)])]

    def _work_on(self, number: int) -> list[Step]:
        """Return the requests that run a job. Some jobs fail, or add another job."""
        headers = self.chance.choice([{"retries": 1}, {"parent_id": str(number)}, *[None] * 10])
        added = [] if headers is None else [QUEUE.add(next(self._numbers), JOB_BYTES, **headers)]
        return [(WORK, commands) for commands in (QUEUE.reserve(number), *added, QUEUE.finish(number))]

    # -- the checks

    def judge(self, client: _Client, operation: Operation) -> list[Step]:
        """Check a reply, and return the requests with which the client must follow it."""
        kind = client.kind
        limit = self._limit
        seen = f"at {client.lowest:,} to {client.highest:,} of {limit:,} bytes: {str(operation)[-300:]}"
        if is_out_of_memory(operation):
            begins = {NEW_JOB: 0.9 * limit, SESSION: limit}.get(kind, inf)
            must(client.highest >= begins - SLACK, f"{kind} are refused {seen}")
            self._counts[f"{kind} refused"] += 1
            if kind == NEW_JOB:
                self._refused.add(_number_of(operation.args[-1]))
        elif operation.outcome is Outcome.ANSWERED:
            if kind in (NEW_JOB, SESSION):
                is_early = kind == NEW_JOB and client.shortest >= 0.1 * limit + SLACK
                ends = 0.9 * limit if is_early else limit
                must(client.lowest <= ends + SLACK, f"{kind} are accepted {seen}")
                self._jobs_left -= kind == NEW_JOB
            elif kind == WORK and operation.kind is Kind.BLOCKING:
                if operation.replies[0] is not None:
                    number = _number_of(operation.replies[0][1])
                    self._fetched[number] += 1
                    return self._work_on(number)
                self._counts["fetches held back"] += client.shortest > 0
            elif kind == WORK:
                self._counts[f"{WORK} in the margin"] += client.lowest > limit
        return []

    def sizes(self) -> list[tuple[int, int]]:
        """Return the size of the data and of the queue on each node that takes itself for the leader."""
        keyspaces = [each.process.keyspace for each in self.cluster.leaders() if each.process is not None]
        return [(each.size_bytes(), _queued_bytes(each)) for each in keyspaces]

    def _poll(self) -> None:
        for client in self._clients:
            if client.waiting:
                client.look()
        self.cluster.world.after(POLL_MS, self._poll)

    def _waited(self, is_done: Callable[[], bool], limit_ms: float) -> bool:
        world = self.cluster.world
        until = world.now + limit_ms
        while not is_done() and world.now < until:
            world.run_until(world.now + POLL_MS)
        return is_done()

    def _wait(self, is_done: Callable[[], bool], complaint: str) -> None:
        must(self._waited(is_done, STAGE_MS), f"{complaint}, at {self.sizes()} of {self._limit:,} bytes")


def _number_of(job: bytes) -> int:
    return int(json.loads(job)["headers"]["id"])


def _queued_bytes(keyspace: Keyspace) -> int:
    database = database_of(keyspace, 0)
    key = QUEUE.name.encode()
    return database.bytes_of_key(key) if key in (database.values[slot_of(key)] or ()) else 0
