"""Lets a full queue drain: decides about the requests of job libraries while the leader is short.

The table of libraries says what a request means (`JobClaim`). The verdict then depends on the *fill* of the
memory or the disk (`system.fill`), which is 1 at the limit, and 2 at the end of the margin:

    from    what stops
    0.9     new jobs for a long queue
    0.95    also those that a running job may have added, if the library does not show that
    1       all other new data
    1.5     fetches while other jobs run: the workers take turns
    1.75    fetches from a queue whose jobs leave more behind than they free, for ever longer pauses
    1.875   jobs that running jobs add
    1.95    all fetches
    2       the work on running jobs

Only the leader has this state, and a new leader learns it from the next requests.
"""

from collections import defaultdict
from dataclasses import dataclass
from typing import Any, Final

from ironkv.errors import OutOfSpace
from ironkv.modules.queues.node.watch import QueueWatch
from ironkv.modules.queues.state.backlog import backlog_of, has_backlog, is_long
from ironkv.modules.queues.state.claims import SCRIPT, UPKEEP, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.search import NAME_MAX
from ironkv.modules.queues.state.tracking import title_of
from ironkv.modules.queues.state.view import QUEUES_MAX, OnOtherShard, Place, View
from ironkv.server.triage import HeldFetch, Requests, Ruling, Scarcity
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import WRITE, Args, Command
from ironkv.system import clock
from ironkv.system.fill import FULL, NEARLY_EXHAUSTED, NEARLY_FULL

DOUBTFUL_JOBS_END: Final = 0.95
TURNS_BEGIN: Final = 1.5
GROWTH_ENDS: Final = 1.75
ADDED_JOBS_END: Final = 1.875
"""The fills of the table above."""
GROWTH_MAX: Final = 0.02
"""Fill that the jobs of one queue may add above `GROWTH_ENDS`. That is 1 MB of a margin of 48 MB."""
FIRST_PAUSE_S: Final = 5.0
"""Seconds for which a queue gets no job when it first exceeds `GROWTH_MAX`."""
TURN_S: Final = 5.0
"""Seconds after which the next job may begin although none has finished. The worker may have died."""
RECENT_S: Final = 60.0
"""Seconds for which a request shows that workers run, or that a queue has a backlog or is held back."""
WORKERS_MAX: Final = 10_000
"""Maximum connections and processes that are remembered as those of workers."""
_CLAIMERS: Final = [(kind, each.claim) for kind, each in LIBRARIES.items() if each.claim]


@dataclass(slots=True)
class _QueueGrowth:
    """What the jobs of one queue have added above `GROWTH_ENDS`, and the pause that they get for that.

    The figure may wrong a queue: one job had a huge result, or a job of another queue has finished. Only
    another job can show that, so no pause is final. Each is twice as long as the last one, so that a queue
    whose jobs really keep adding gets only 17 more of them in a week.
    """

    fill: float = 0.0
    pause_s: float = FIRST_PAUSE_S
    paused_until_s: float | None = None

    def must_pause(self, now_s: float) -> bool:
        """Return whether the queue gets no job now. This begins and ends the pauses."""
        if self.fill <= GROWTH_MAX:
            self.paused_until_s = None
        elif self.paused_until_s is None:
            self.paused_until_s = now_s + self.pause_s
        elif now_s >= self.paused_until_s:
            self.fill = GROWTH_MAX
            self.pause_s *= 2
            self.paused_until_s = None
        return self.paused_until_s is not None


class Turns:
    """Lets jobs begin one at a time, and measures how much each queue's jobs add to the fill."""

    def __init__(self) -> None:
        self._holder: Place | None = None
        """Queue that has had the last turn."""
        self._ends_s = 0.0
        self._fill = 0.0
        self._has_added_jobs = False
        """Whether a running job has added a job since `_fill` was noted."""
        self._growth: defaultdict[Place, _QueueGrowth] = defaultdict(_QueueGrowth)
        self._stalled: Place | None = None
        self._stalled_until_s = 0.0

    @property
    def stalled(self) -> Place | None:
        """A queue whose workers wait until something else frees space."""
        return self._stalled if clock.boot_s() < self._stalled_until_s else None

    def end(self) -> None:
        """Note that a job has finished."""
        self._ends_s = 0.0

    def note_added_job(self) -> None:
        """Charge no queue for the growth since the last fetch. Only more fetches can free a backlog."""
        self._has_added_jobs = True

    def take(self, place: Place, fill: float, now_s: float) -> bool:
        """Return whether a job of this queue may begin."""
        self._charge_holder(fill)
        growth = self._growth[place]
        if fill >= NEARLY_EXHAUSTED or growth.must_pause(now_s):
            self._stalled = place
            self._stalled_until_s = now_s + RECENT_S
            return False
        if place == self._stalled and growth.fill < GROWTH_MAX:
            self._stalled = None
        if fill >= TURNS_BEGIN and now_s < self._ends_s:
            return False
        self._holder = place
        self._ends_s = now_s + TURN_S
        return True

    def _charge_holder(self, fill: float) -> None:
        if fill < GROWTH_ENDS:
            self._growth.clear()
        elif self._holder is not None and self._fill >= GROWTH_ENDS:
            grown = fill - self._fill
            self._growth[self._holder].fill += min(grown, 0.0) if self._has_added_jobs else grown
        self._fill = fill
        self._has_added_jobs = False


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
        self.turns = Turns()
        self._workers: dict[tuple[str, object], None] = {}
        """Each library's workers, as senders or processes, the most recent last.

        A worker stays one however long it is silent, because a job may run for hours before it adds a job.
        """
        self._active_until_s: dict[tuple[str, int], float] = {}
        """By library and database: the time until which its workers count as running."""
        self._backlogs: dict[Place, tuple[int, float]] = {}
        """Bytes of the queues that have got jobs, with the time of each figure, the most recent last."""
        self._backlog_bytes = 0
        """Sum of `_backlogs`."""

    def knows(self, requests: Requests, index: int) -> bool:
        command, args = requests[-1]
        previous = requests[-2][1] if len(requests) > 1 else ()
        return self._claim_of(self._view(index), command, args, previous) is not None

    def judge(
        self, sender: object, requests: Requests, index: int, scarcity: Scarcity, *, may_hold: bool
    ) -> Ruling | HeldFetch | OutOfSpace:
        view = self._view(index)
        kind, claim, has_other_data = self._leading_claim(view, sender, requests)
        if claim is None:
            return Ruling.AS_USUAL
        if claim.role >= JobRole.WORK:
            self._note_worker(claim.process or sender, kind, index)
        if claim.role in (JobRole.FINISH, JobRole.FINISH_AND_FETCH):
            self.turns.end()
        if claim.role >= JobRole.FETCH and claim.place is not None and (may_hold or claim.fetch_flag):
            if not self.turns.take(claim.place, scarcity.fill, clock.boot_s()):
                if not claim.fetch_flag:
                    return HeldFetch(claim.nothing)
                if len(requests) == 1:
                    requests[0][1][claim.fetch_flag] = b"0"
        elif claim.role in (JobRole.NEW, JobRole.NEW_OR_ADDED) and claim.place is not None:
            is_doubtful = claim.role is JobRole.NEW_OR_ADDED and self._has_workers(kind, index)
            is_due = scarcity.fill >= (DOUBTFUL_JOBS_END if is_doubtful else NEARLY_FULL)
            if is_due and self._is_backlogged(view, claim.place, scarcity):
                return _refusal(claim.place, scarcity)
        elif claim.role is JobRole.ADDED:
            if not _fits_as_added(requests, scarcity):
                return Ruling.AS_USUAL if claim.place is None else _refusal(claim.place, scarcity)
            self.turns.note_added_job()
        return Ruling.SPARED if _may_use_margin(claim) and not has_other_data else Ruling.AS_USUAL

    def spares(self, sender: object, requests: Requests, index: int, scarcity: Scarcity) -> bool:
        _, claim, has_other_data = self._leading_claim(self._view(index), sender, requests)
        return claim is not None and _may_use_margin(claim) and not has_other_data

    # -- what a request means

    def _view(self, index: int) -> View:
        return _OwnKeysView(self._keyspace.database(index), self._keyspace.now_ms, None)

    def _leading_claim(
        self, view: View, sender: object, requests: Requests
    ) -> tuple[str, JobClaim | None, bool]:
        """Return the library and the claim that count for a request, and whether it adds other data, too."""
        kind = ""
        leading = None
        has_other_data = False
        previous: Args | tuple[()] = ()
        for command, args in requests:
            if command.name == "SELECT":  # no library changes its database in a transaction
                return "", None, True
            found = self._claim_of(view, command, args, previous)
            previous = args
            if found is None:
                has_other_data |= command.adds_data
            elif leading is None or _rank(found[1]) > _rank(leading):
                kind, leading = found
        if (
            leading
            and leading.role is JobRole.NEW_OR_ADDED
            and not leading.shares_connection
            and (kind, leading.process or sender) in self._workers
        ):
            leading = leading._replace(role=JobRole.ADDED)
        return kind, leading, has_other_data

    def _claim_of(
        self, view: View, command: Command, args: Args, previous: Args | tuple[()]
    ) -> tuple[str, JobClaim] | None:
        if command.route is not WRITE:
            return None
        if command.name == "SCRIPT|LOAD":  # each worker loads its scripts, which Redis also allows when full
            return "", UPKEEP
        name = SCRIPT if command.name == "EVALSHA" else command.wire_name
        keys = keys_of(command, args)
        if not (keys or name == SCRIPT) or max(map(len, keys), default=0) > NAME_MAX:
            return None
        write = QueueWrite(name, args, keys, previous)
        for kind, claim_of in _CLAIMERS:
            if (claim := claim_of(view, write)) is not None:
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
        """Return whether this queue is long, and all backlogs together are worth refusing jobs for."""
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
        return is_long(size, scarcity.capacity) and has_backlog(total, scarcity.capacity)


def _rank(claim: JobClaim) -> tuple[JobRole, bool]:
    return claim.role, claim.place is not None


def _fits_as_added(requests: Requests, scarcity: Scarcity) -> bool:
    """Return whether added jobs stay below `ADDED_JOBS_END`. One request may add thousands of them."""
    size = sum(sum(map(len, args)) for _, args in requests)
    return scarcity.fill < FULL or size < (ADDED_JOBS_END - scarcity.fill) * scarcity.margin


def _may_use_margin(claim: JobClaim) -> bool:
    return claim.role not in (JobRole.NEW, JobRole.NEW_OR_ADDED)


def _refusal(place: Place, scarcity: Scarcity) -> OutOfSpace:
    state = "full" if scarcity.fill >= FULL else "nearly full"
    reason = f"the queue {title_of(place)} takes no new jobs until its backlog shrinks. Start workers, or"
    if scarcity.is_disk:
        return OutOfSpace(f"MISCONF the disk is {state}, and {reason} add disk space")
    return OutOfSpace(f"OOM command not allowed: the memory is {state}, and {reason} raise maxmemory")
