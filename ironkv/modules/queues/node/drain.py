"""Lets a full queue drain: decides about the requests of job libraries while the leader is short.

The table of libraries says what a request means (`JobClaim`). Only two kinds of request are held back:

    a new job   From the fill 0.9 (`system.fill`), if its queue is long. From 0.95 if workers run, and the
                library does not show whether a running job adds it. A job for a short queue is ordinary data.
    a fetch     Unless there is room for the job's writes (`server.job_room`).

A library's other requests may use the whole margin, with any writes that their transaction or script has.
Only the leader has this state, and a new leader learns it from the next requests.
"""

from math import inf
from typing import Any, Final, NamedTuple

from ironkv.errors import OutOfSpace
from ironkv.modules.queues.node.watch import QueueWatch
from ironkv.modules.queues.state.backlog import backlog_of, has_backlog, is_long
from ironkv.modules.queues.state.claims import OWN, SCRIPT, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.search import NAME_MAX
from ironkv.modules.queues.state.tracking import title_of
from ironkv.modules.queues.state.view import QUEUES_MAX, OnOtherShard, Place, View
from ironkv.server.job_room import JobRoom
from ironkv.server.scarcity import Scarcity
from ironkv.server.triage import HeldFetch, Requests, Ruling
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import WRITE, Args, Command
from ironkv.system import clock
from ironkv.system.fill import FULL, NEARLY_FULL

DOUBTFUL_JOBS_END: Final = 0.95
RECENT_S: Final = 60.0
"""Seconds for which a request shows that workers run, or that a queue exists, is long or is held back."""
WORKERS_MAX: Final = 10_000
"""Maximum connections and processes that are remembered as those of workers."""
_CLAIMERS: Final = [(kind, each.claim) for kind, each in LIBRARIES.items() if each.claim]
_NEW_JOBS: Final = (JobRole.NEW, JobRole.NEW_OR_ADDED)


class QueueHold(NamedTuple):
    """A queue whose jobs wait for room."""

    title: str
    kind: str
    """The library, if one of its workers has asked."""
    wait_s: float
    """As in `JobRoom.wait_s`."""


class _OwnKeysView(View):
    """A view in which the keys of other shards are missing.

    To find the prefix of `bull:{mail}:wait`, BullMQ's `claim` first looks at `bull:meta`, in another slot.
    """

    def stored(self, key: bytes, type_name: bytes | None = None) -> Any:
        try:
            return super().stored(key, type_name)
        except OnOtherShard:
            return None


class Drain:
    """The `JobRule` of triage."""

    def __init__(self, watch: QueueWatch) -> None:
        self._watch = watch
        self._keyspace = watch.keyspace
        self._held: Place | None = None
        self._held_until_s = 0.0
        """The last queue whose fetch was held back, and the time until which that is reported."""
        self._has_queues_until_s = 0.0
        self._workers: dict[tuple[str, object], None] = {}
        """Each library's workers, as senders or processes, the most recent last.

        A worker stays one however long it is silent, because a job may run for hours before it adds a job.
        """
        self._active_until_s: dict[tuple[str, int], float] = {}
        """By library and database: the time until which its workers count as running."""
        self._asking_until_s: dict[str, float] = {}
        """By library: the time until which its results count as those of jobs from this node."""
        self._backlogs: dict[Place, tuple[int, float]] = {}
        """Bytes of the queues that have got jobs, with the time of each figure, the most recent last."""
        self._backlog_bytes = 0
        """Sum of `_backlogs`."""

    def hold(self, room: JobRoom) -> QueueHold | None:
        """Return a queue that gets no job now, or that would get none if its workers were started."""
        sampled = self._watch.current
        if sampled is None or not self._watch.group.leading:
            return None
        held = self._held
        if held is not None and clock.boot_s() < self._held_until_s and (wait_s := room.wait_s(held)):
            return QueueHold(title_of(held) if held.name else sampled.longest, held.kind, wait_s)
        wait_s = room.wait_s()
        if sampled.longest and (wait_s == inf or (wait_s and not sampled.may_run_jobs)):
            return QueueHold(sampled.longest, "", wait_s)
        return None

    def has_queues(self) -> bool:
        return self._watch.library_marker.is_set or clock.boot_s() < self._has_queues_until_s

    def has_running_jobs(self) -> bool:
        return self._watch.may_run_jobs

    def last_ceiling(self) -> float:
        sampled = self._watch.current
        return FULL if sampled is None else sampled.room_ceiling

    def knows(self, requests: Requests, index: int) -> bool:
        command, args = requests[-1]
        previous = requests[-2][1] if len(requests) > 1 else ()
        return self._claim_of(self._view(index), command, args, previous) is not None

    def judge(
        self, sender: object, requests: Requests, index: int, room: JobRoom, *, may_hold: bool
    ) -> Ruling | HeldFetch | OutOfSpace:
        view = self._view(index)
        kind, claim = self._leading_claim(view, sender, requests)
        if claim is None:
            return Ruling.AS_USUAL
        if claim.role >= JobRole.WORK:
            self._note_worker(claim.process or sender, kind, index)
        if claim.role in _NEW_JOBS:
            is_doubtful = claim.role is JobRole.NEW_OR_ADDED and self._has_workers(kind, index)
            is_due = room.scarcity.fill >= (DOUBTFUL_JOBS_END if is_doubtful else NEARLY_FULL)
            if is_due and claim.place is not None and self._is_backlogged(view, claim.place, room.scarcity):
                return _refusal(claim.place, room)
            return Ruling.AS_USUAL
        if claim.role is JobRole.ADDED:
            if not room.take_added_jobs(sum(sum(map(len, args)) for _, args in requests)):
                return Ruling.AS_USUAL if claim.place is None else _refusal(claim.place, room)
        elif claim.role is JobRole.FETCH and (may_hold or claim.fetch_flag):
            self._asking_until_s[kind] = clock.boot_s() + RECENT_S
            if not self._hand_out(claim, room):
                if not claim.fetch_flag:
                    return HeldFetch(claim.nothing)
                if len(requests) == 1:
                    requests[0][1][claim.fetch_flag] = b"0"
        elif claim.role >= JobRole.FINISH and self.has_queues():  # Celery may keep only its results here
            room.extend()
            if clock.boot_s() < self._asking_until_s.get(kind, 0.0):
                room.add_result(_growth_of(view, requests))
        if self.has_queues() or (sampled := self._watch.current) is None or not sampled.is_complete:
            room.let_workers_start()
        return Ruling.OWN

    def spares(self, sender: object, requests: Requests, index: int) -> bool:
        _, claim = self._leading_claim(self._view(index), sender, requests)
        return claim is not None and claim.role not in _NEW_JOBS

    def _can_log(self, size: int) -> bool:
        """Return whether the disk takes an entry of this size. A job is lost if it cannot be reserved."""
        try:
            self._watch.group.persistence.disk.check_entry(size)
        except OutOfSpace:
            return False
        return True

    def _hand_out(self, claim: JobClaim, room: JobRoom) -> bool:
        place = claim.place
        if not (self._can_log(claim.job_bytes) and room.hand_out(place)):
            self._held = place
            self._held_until_s = clock.boot_s() + RECENT_S
            return False
        if place == self._held:
            self._held = None
        self._watch.note_handed_out()
        return True

    # -- what a request means

    def _view(self, index: int) -> View:
        return _OwnKeysView(self._keyspace.database(index), self._keyspace.now_ms, None)

    def _leading_claim(self, view: View, sender: object, requests: Requests) -> tuple[str, JobClaim | None]:
        """Return the library and the claim that count for all commands of a request."""
        kind = ""
        leading = None
        previous: Args | tuple[()] = ()
        for command, args in requests:
            if command.name == "SELECT":  # no library changes its database in a transaction
                return "", None
            found = self._claim_of(view, command, args, previous)
            previous = args
            if found is not None and (leading is None or _rank(found[1]) > _rank(leading)):
                kind, leading = found
        if (
            leading
            and leading.role is JobRole.NEW_OR_ADDED
            and not leading.shares_connection
            and (kind, leading.process or sender) in self._workers
        ):
            leading = leading._replace(role=JobRole.ADDED)
        return kind, leading

    def _claim_of(
        self, view: View, command: Command, args: Args, previous: Args | tuple[()]
    ) -> tuple[str, JobClaim] | None:
        if command.route is not WRITE:
            return None
        if command.name == "SCRIPT|LOAD":  # each worker loads its scripts, which Redis also allows when full
            return "", OWN
        name = SCRIPT if command.name == "EVALSHA" else command.wire_name
        keys = keys_of(command, args)
        if not (keys or name == SCRIPT) or max(map(len, keys), default=0) > NAME_MAX:
            return None
        write = QueueWrite(name, args, keys, previous)
        for kind, claim_of in _CLAIMERS:
            if (claim := claim_of(view, write)) is not None:
                if claim.place is not None:  # the samples find a queue only some seconds later
                    self._has_queues_until_s = clock.boot_s() + RECENT_S
                return kind, claim
        return None

    # -- workers

    def _note_worker(self, sender: object, kind: str, index: int) -> None:
        self._active_until_s[kind, index] = clock.boot_s() + RECENT_S
        self._workers.pop((kind, sender), None)
        self._workers[kind, sender] = None
        if len(self._workers) > WORKERS_MAX:
            del self._workers[next(iter(self._workers))]

    def _has_workers(self, kind: str, index: int) -> bool:
        return clock.boot_s() < self._active_until_s.get((kind, index), 0.0)

    # -- backlogs

    def _is_backlogged(self, view: View, place: Place, scarcity: Scarcity) -> bool:
        """Return whether refusing this queue's new jobs is worth it."""
        size = backlog_of(view, place)
        now_s = clock.boot_s()
        backlogs = self._backlogs
        self._backlog_bytes += size - backlogs.pop(place, (0, 0.0))[0]
        backlogs[place] = size, now_s
        while len(backlogs) > QUEUES_MAX or backlogs[next(iter(backlogs))][1] < now_s - RECENT_S:
            self._backlog_bytes -= backlogs.pop(next(iter(backlogs)))[0]
        # Only the samples show a backlog that gets no jobs any more.
        sampled = self._watch.current
        total = max(self._backlog_bytes, 0 if sampled is None else sampled.backlog_bytes)
        capacity = scarcity.capacity
        if scarcity.fill <= FULL:
            return is_long(size, capacity) and has_backlog(total, capacity)
        # The producers of 500 short queues, one for each tenant, would take the room of the drain.
        short = (each for each, _ in backlogs.values() if not is_long(each, capacity))
        return is_long(size, capacity) or has_backlog(sum(short), capacity)


def _rank(claim: JobClaim) -> tuple[JobRole, bool]:
    return claim.role, claim.place is not None


def _growth_of(view: View, requests: Requests) -> int:
    """Return the bytes by which requests exceed their keys. A job's reports of its progress add nothing."""
    return sum(
        max(sum(map(len, args)) - sum(map(view.bytes_of, keys_of(command, args))), 0)
        for command, args in requests
        if command.adds_data
    )


def _refusal(place: Place, room: JobRoom) -> OutOfSpace:
    limit = room.scarcity.limit
    state = "full" if room.scarcity.fill >= FULL else "nearly full"
    first = "Delete keys that are not jobs" if room.wait_s(place) else "Start workers"
    return OutOfSpace(
        f"{limit.error_code} the {limit.noun} is {state}, and the queue {title_of(place)} takes no new jobs "
        f"until its backlog shrinks. {first}, or {limit.remedy}"
    )
