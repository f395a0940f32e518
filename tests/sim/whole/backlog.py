"""A last phase in which a backlog of Celery's jobs fills the memory, and drains (`server.triage`).

Producers add jobs until they are refused. Then a site adds sessions until it is refused, too. Last, the
workers start. Each job takes a lock, writes a cache entry and stores a result, while sessions keep arriving.
In some runs the sessions *outpace* the drain at first: they take the room of the jobs (`server.job_room`), so
that fetches are held back, prefetched jobs get portions, and the queue gets a try. The leader is lost in each
of these stages, with requests in flight, so that new leaders must decide before they have sampled the queues.

Each reply is compared with the sizes that the leaders had while the request was under way. The fill is 1 at
the limit, and 2 at the end of the margin:

    request                    is refused only from the fill     is accepted only up to the fill
    a new job                  0.9                               0.9 if its queue has a tenth of the limit,
                                                                 1 with a hundredth, otherwise as a session
    a session                  1                                 1, until the workers start
    a job's lock or cache      1.5, and only if outpaced
    a job that a job adds      1.85, and only if outpaced
    a fetch (held back)        1.25, and only if outpaced
    Celery's own writes        never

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
from ironkv.server import job_room
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from tests.modules.queues.models import Celery, words
from tests.serial import replay
from tests.serial.grammar import Args
from tests.serial.jobs import JobOperations, is_out_of_memory
from tests.serial.operations import Operation, Outcome, Session
from tests.sim.checks import must
from tests.sim.whole import troubles
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.inspection import database_of
from tests.sim.whole.serial_clients import SerialRequest

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

QUEUE: Final = Celery()
JOB_BYTES: Final = 1_000
"""Size of a job's body, and of a session before the workers start."""
SMALL_BYTES: Final = 100
"""Size of a cache entry, of a result, and of a session that does not outpace the drain."""
OUTPACING_BYTES: Final = 3_000
CAPACITY: Final = 150_000
"""Bytes by which `maxmemory` exceeds the size of an empty node."""
MARGIN: Final = 80_000
SLACK: Final = 7_000
"""Bytes by which a leader may miss a threshold: the writes in flight, and those between two measurements."""
FIRST_JOBS: Final = 20
LATE_JOBS: Final = 5
"""Jobs that the producers may still add once the workers run."""
OUTPACED_SHARE: Final = 0.5
"""Share of the runs in which sessions outpace the drain."""
PREFETCHED: Final = 3
OUTPACED_PAUSE_S: Final = 0.5
LATER_PAUSE_S: Final = 0.01
"""Values of `FIRST_PAUSE_S` while sessions outpace the drain, and afterwards. Real pauses take minutes."""
POLL_MS: Final = 2.0
STAGE_MS: Final = 20_000.0
"""Time within which each stage must reach its goal."""
LEADER_LOSSES: Final = (troubles.crash, troubles.blink, troubles.orderly, troubles.transfer)

NEW_JOB: Final = "new jobs"
SESSION: Final = "sessions"
FETCH: Final = "fetches"
WORK: Final = "writes of workers"
OF_JOB: Final = "writes of jobs"
ADDED_JOB: Final = "added jobs"
OTHER: Final = "other requests"

REFUSED_FROM: Final = {NEW_JOB: 0.9, SESSION: 1.0}
REFUSED_IF_OUTPACED_FROM: Final = {**REFUSED_FROM, FETCH: 1.25, OF_JOB: 1.5, ADDED_JOB: 1.85}
"""The fills of the table above. They repeat those of the product, so that a change there fails here."""

type Step = tuple[str, list[Args]]
"""A kind of request, and one command or those of a transaction."""


class _Client(Caller):
    """Sends one request at a time, and never repeats one. `plan` returns its next requests."""

    def __init__(self, phase: Backlog, name: str, plan: Callable[[_Client], list[Step]]) -> None:
        super().__init__(phase.cluster, name)
        self._phase = phase
        self._plan = plan
        self._steps: deque[Step] = deque()
        self._session = Session(name, 0, 2)
        self.jobs: deque[int] = deque()
        """The jobs that this client has fetched, and not begun."""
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
            self._steps += self._plan(self)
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
        self._phase.judge(self, operation)
        if operation.outcome is not Outcome.ANSWERED and not is_out_of_memory(operation):
            self.hang_up()


class Backlog:
    """The phase, on a healthy cluster with at least three voters, whose other clients have stopped."""

    def __init__(self, cluster: Cluster, chance: Random) -> None:
        self.cluster = cluster
        self.chance = chance
        self.is_outpaced = chance.random() < OUTPACED_SHARE
        self.history = JobOperations()
        self._counts = cluster.backlog_counts
        self._clients: list[_Client] = []
        self._numbers = count()
        self._limit = 0
        self._jobs_left = inf
        self._session_bytes = 0
        """Size of each session while the site stores as many as it can; otherwise 0."""
        self._sessions_due = 0
        """Small sessions that the site may store: one for each job that was handed out."""
        self._has_workers = False
        self._is_slow_worker_busy = True
        self._refused_from = REFUSED_FROM
        self._room_ended_at = inf
        """Size at which a session was refused during the drain, if no job was handed out since then."""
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
            if self.is_outpaced:
                with mock.patch.object(job_room, "FIRST_PAUSE_S", OUTPACED_PAUSE_S):
                    self._outpace()
            stack.enter_context(mock.patch.object(job_room, "FIRST_PAUSE_S", LATER_PAUSE_S))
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
        self._limit = int(self.sizes()[0][0]) + CAPACITY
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
        self._session_bytes = JOB_BYTES
        self._refuse_through_failover(SESSION)
        self._session_bytes = 0
        self._lose_leader()
        self._jobs_left = LATE_JOBS

    def _refuse_through_failover(self, kind: str) -> None:
        name = f"{kind} refused"
        for loses_leader in (True, False):
            goal = self._counts[name] + 5
            self._wait(lambda goal=goal: self._counts[name] >= goal, f"no {kind} are refused")
            if loses_leader:
                self._lose_leader()

    def _outpace(self) -> None:
        """Let sessions take the room of a worker that is slow to begin the jobs which it has prefetched."""
        counts = self._counts
        self._has_workers = True
        self._refused_from = REFUSED_IF_OUTPACED_FROM
        slow = self._start("a slow worker", self._work_slowly)
        self._wait(lambda: len(slow.jobs) == PREFETCHED, "the first worker gets no jobs")
        self._session_bytes = OUTPACING_BYTES
        self._wait(lambda: self._is_above(1.25), "sessions get no room while jobs are out")
        self._start("an eager worker", self._work)
        self._wait(lambda: self._room_ended_at < inf, "sessions are never refused during the drain")
        self._is_slow_worker_busy = False
        tries = counts["jobs in a try"]
        self._wait(lambda: counts["jobs in a try"] > tries or self._is_drained(), "the queue gets no try")
        self._lose_leader()
        counts["failovers while outpaced"] += 1
        self._session_bytes = 0

    def _drain(self) -> None:
        self._has_workers = True
        for number in range(self.chance.choice((1, 3))):
            self._start(f"worker {number}", self._work)
        goal = len(self._fetched) + self.chance.randrange(1, FIRST_JOBS // 2)
        self._wait(lambda: len(self._fetched) >= goal or self._is_drained(), "the workers get no jobs")
        self._lose_leader()
        self._wait(self._is_drained, "the queue does not drain")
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

    def _start(self, name: str, plan: Callable[[_Client], list[Step]]) -> _Client:
        client = _Client(self, name, plan)
        self._clients.append(client)
        client.go_on()
        return client

    def _ask(self, *commands: Args) -> None:
        """Send a request until it is answered, or may have run."""
        operations = self.history.operations
        while True:
            steps = [(OTHER, [*commands])]
            client = self._start("the operator", lambda _, steps=steps: [steps.pop()] if steps else [])
            self._wait(lambda steps=steps, client=client: not (steps or client.waiting), "no leader answers")
            client.stop()
            client.hang_up()
            self._clients.remove(client)
            sent = next(each for each in reversed(operations) if each.session.name == client.name)
            must(not is_out_of_memory(sent), f"the operator gets OOM: {sent}")
            if sent.outcome is not Outcome.NOT_DONE:
                return

    def _new_job(self, _: _Client) -> list[Step]:
        if self._jobs_left <= 0:
            return []
        declaration = QUEUE.declare() if self.chance.random() < 0.3 else []  # which makes it a transaction
        return [(NEW_JOB, [*QUEUE.add(next(self._numbers), JOB_BYTES), *declaration])]

    def _session(self, _: _Client) -> list[Step]:
        number = next(self._numbers)
        size = self._session_bytes
        if not size and self._sessions_due:
            self._sessions_due -= 1
            size = SMALL_BYTES
        if size:
            return [(SESSION, [words("SET", f"session:{number}", "x" * size)])]
        return [(SESSION, [words("SET", "session", number)])]

    def _work(self, worker: _Client) -> list[Step]:
        """Return a fetch, or the requests that run a job. Some jobs fail, or add another job."""
        if not worker.jobs:
            return [(FETCH, QUEUE.fetch(0))]
        number = worker.jobs.popleft()
        steps = [
            (WORK, QUEUE.reserve(number)),
            (OF_JOB, [words("SET", f"lock:{number}", 1, "NX", "EX", 86_400)]),
            (OF_JOB, [words("SET", f"cache:{number}", "x" * SMALL_BYTES)]),
        ]
        draw = self.chance.randrange(12)
        if draw == 0:
            steps.append((WORK, QUEUE.add(next(self._numbers), JOB_BYTES, retries=1)))
        elif draw == 1:
            steps.append((ADDED_JOB, QUEUE.add(next(self._numbers), JOB_BYTES, parent_id=str(number))))
        return [*steps, (WORK, QUEUE.finish(number, "x" * SMALL_BYTES))]

    def _work_slowly(self, worker: _Client) -> list[Step]:
        if not self._is_slow_worker_busy:
            return self._work(worker)
        return [(FETCH, QUEUE.fetch(0))] if len(worker.jobs) < PREFETCHED else []

    # -- the checks

    def judge(self, client: _Client, operation: Operation) -> None:
        """Check a reply, and count the situation that it shows. Raises Violation."""
        kind = client.kind
        seen = f"at {client.lowest:,} to {client.highest:,} of {self._limit:,} bytes: {str(operation)[-300:]}"
        if is_out_of_memory(operation):
            must(kind != FETCH, f"a fetch gets OOM {seen}")
            self._judge_refusal(client, seen)
            if kind == NEW_JOB:
                self._refused.add(_number_of(operation.args[-1]))
            elif kind == SESSION and self._session_bytes and client.lowest > self._size_at(1.25):
                self._room_ended_at = client.highest
        elif operation.outcome is not Outcome.ANSWERED:
            return
        elif kind != FETCH:
            self._judge_write(client, seen)
        elif operation.replies[0] is not None:
            self._note_job(client, _number_of(operation.replies[0][1]))
        elif client.shortest > 0:
            self._judge_refusal(client, seen)

    def _judge_refusal(self, client: _Client, seen: str) -> None:
        what = "fetches held back" if client.kind == FETCH else f"{client.kind} refused"
        begins = self._size_at(self._refused_from.get(client.kind, inf))
        must(client.highest >= begins - SLACK, f"{what} {seen}")
        self._counts[what] += 1

    def _judge_write(self, client: _Client, seen: str) -> None:
        kind = client.kind
        if kind == NEW_JOB or (kind == SESSION and not self._has_workers):
            must(
                client.lowest <= self._size_at(self._accepted_up_to(client)) + SLACK,
                f"{kind} are accepted {seen}",
            )
            self._jobs_left -= kind == NEW_JOB
        elif kind != OTHER:
            self._counts[f"{kind} in the margin"] += client.lowest > self._limit
            self._counts["writes in a portion"] += kind != WORK and client.lowest >= self._room_ended_at

    def _accepted_up_to(self, client: _Client) -> float:
        """Return the fill of the table above for a new job or a session."""
        queued_share = (client.shortest - SLACK) / self._limit if client.kind == NEW_JOB else 0
        if queued_share >= 0.1:
            return 0.9
        return 1 if queued_share >= 0.01 or not self._has_workers else inf

    def _note_job(self, worker: _Client, number: int) -> None:
        worker.jobs.append(number)
        self._fetched[number] += 1
        self._sessions_due += 1
        self._room_ended_at = inf
        self._counts["jobs in a try"] += worker.lowest > self._size_at(1.25) + SLACK

    def _size_at(self, fill: float) -> float:
        """Return the bytes of data at this fill."""
        return fill * self._limit if fill <= 1 else self._limit + (fill - 1) * MARGIN

    def _is_above(self, fill: float) -> bool:
        return any(size > self._size_at(fill) for size, _ in self.sizes())

    def _is_drained(self) -> bool:
        return [queued for _, queued in self.sizes()] == [0]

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
