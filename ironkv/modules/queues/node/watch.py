"""Keeps the table of queues: the leader samples them, and sends the result to its followers.

Two jobs share a small budget of CPU time. A *search* goes through all keys for new queues, and a *round*
samples each known queue once. Both are generators, which are resumed for a few milliseconds at a time.
A search that is behind also runs between those steps, outside the budget.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from math import inf
from typing import Final

import msgspec

from ironkv.features.blocking.blocking import Blocking
from ironkv.features.pubsub.subscriber_counts import SubscriberCounts
from ironkv.features.pubsub.subscriptions import SubscriptionKind
from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.modules.queues.node.library_marker import LibraryMarker
from ironkv.modules.queues.node.waited_keys import WaitedKeys
from ironkv.modules.queues.state.backlog import backlog_of
from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.libraries.celery import without_repeats
from ironkv.modules.queues.state.search import QueueSearch
from ironkv.modules.queues.state.table import urgency
from ironkv.modules.queues.state.tracking import PERIOD_MS, TrackedQueue, extended, period_ends, track
from ironkv.modules.queues.state.view import QUEUES_MAX, Place, View
from ironkv.replication.peers.channel import PeerMessage
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.system import clock
from ironkv.system.fill import FULL

ROUND_MS: Final = 5_000
SEARCH_MS: Final = 15_000
"""Minimum times between the starts of two rounds, and of two searches. The budget may stretch both."""
CPU_SHARE: Final = 0.008
STEP_NS: Final = 1_500_000
"""Time after which the work pauses at the next opportunity."""
CURRENT_MS: Final = 120_000
"""Age above which a table is not shown."""
UNUSED_MS: Final = 3_600_000
"""Time after which an empty queue is dropped if neither its library's keys nor a worker have revealed it."""
WAITED_UNUSED_MS: Final = 86_400_000
"""Time after which an empty queue without a library is dropped. Only a live worker reveals it again."""
KIND_MAX: Final = {"stream": 1_000, "list": 200, "sorted set": 200}
"""Maximum queues of the kinds without a library, so that these cannot crowd out the libraries' queues."""
FAILING_MAX: Final = 5
UNSEEN_JOB_MS: Final = 15_000
"""Time for which the keys may not show a job that has begun. Sidekiq reports its jobs every ten seconds."""
_WAITED_KINDS: Final = ("list", "sorted set")


class SampledQueues(msgspec.Struct):
    """The result of a round."""

    sampled_ms: int
    is_complete: bool
    queues: list[TrackedQueue]
    """The most urgent first."""
    waiting: int = 0
    stuck: int = 0
    growth_bytes_per_s: int = 0
    fastest: str = ""
    """Title of the queue whose memory grows fastest."""
    memory: list[int | None] = []
    """Bytes of all keys at the last round of each minute, oldest first."""
    backlog_bytes: int = 0
    """Memory of the waiting and delayed jobs of all libraries."""
    longest: str = ""
    longest_bytes: int = 0
    """Title and memory of the queue that has most of these."""
    failing: list[tuple[str, int]] = []
    """Title and `recent_failures` of some queues whose jobs fail much faster than before."""
    has_library: bool = False
    """Whether a queue belongs to a library whose requests a full node knows."""
    may_run_jobs: bool = False
    """Whether a worker of such a library may be running a job."""
    room_ceiling: float = FULL
    """`JobRoom.ceiling` of the leader."""


_unpack_sampled: Final = unpacker_of(SampledQueues)


class ToldQueues(PeerMessage, tag=115):
    """A `SampledQueues`, in MessagePack."""

    packed: bytes


class _PacedJob:
    """A generator that is started again at intervals."""

    def __init__(self, steps: Callable[[], Iterator[None]], interval_ms: int) -> None:
        self._steps = steps
        self._interval_ms = interval_ms
        self._running: Iterator[None] | None = None
        self._due_ms = 0.0

    def run_until(self, until_ns: int) -> None:
        if self._running is None:
            if clock.boot_ms() < self._due_ms:
                return
            self._due_ms = clock.boot_ms() + self._interval_ms
            self._running = self._steps()
        for _ in self._running:
            if clock.stopwatch_ns() >= until_ns:
                return
        self._running = None

    def reset(self) -> None:
        self._running = None
        self._due_ms = 0.0


class QueueWatch(Feature):
    """The queues of this shard."""

    def __init__(self, server: Server, blocking: Blocking, counts: SubscriberCounts) -> None:
        super().__init__(server)
        self._channels = counts.subscribers[SubscriptionKind.CHANNEL]
        self._patterns = counts.subscribers[SubscriptionKind.PATTERN]
        self._waited = WaitedKeys(blocking)
        self._keys = QueueSearch(self.keyspace)
        self._sampled = SampledQueues(0, False, [])
        self._received_ms: float | None = None
        """Monotonic time at which `_sampled` was made or has arrived."""
        self._found: dict[Place, None] = {}
        """Queues that the search has found since the start of the last round."""
        self._has_searched = False
        self.library_marker = LibraryMarker(self.group.persistence)
        self._job_unseen_until_ms = inf if self.library_marker.is_set else 0.0
        """Time until which a job may be out that no sample shows. After a start, the first round sets it."""
        self._search = _PacedJob(self._search_steps, SEARCH_MS)
        self._jobs = [_PacedJob(self._round_steps, ROUND_MS), self._search]
        self._credit_ns = float(STEP_NS)
        self.cpu_s = 0.0
        self.step_max_s = 0.0
        """CPU time of all steps so far, and of the longest one."""
        self.group.channel.on(ToldQueues, self._on_message, while_loading=True)
        self.group.events.peer_connected.subscribe(self._tell)
        self.group.cron.every(0, self._work)

    @property
    def current(self) -> SampledQueues | None:
        """The newest result, unless it is outdated."""
        if self._received_ms is None or clock.boot_ms() - self._received_ms > CURRENT_MS:
            return None
        return self._sampled

    @property
    def may_run_jobs(self) -> bool:
        """Whether a worker of a library may be running a job."""
        sampled = self.current
        return clock.boot_ms() < self._job_unseen_until_ms or (sampled is not None and sampled.may_run_jobs)

    def note_handed_out(self) -> None:
        """Tell the followers that a job is out. A new leader must give it room before any round shows it."""
        self._job_unseen_until_ms = clock.boot_ms() + UNSEEN_JOB_MS
        if not self._sampled.may_run_jobs:
            self._sampled.has_library = self._sampled.may_run_jobs = True
            self.library_marker.update(has_library=True)
            self._tell_all()

    def _work(self) -> None:
        if not (self.group.leading and self.group.is_serving):
            for job in self._jobs:
                job.reset()
            self._keys.count_all_as_new()
            return
        self._keys.note_deletions()
        self._credit_ns = min(self._credit_ns + self.group.cron.elapsed_s * 1e9 * CPU_SHARE, STEP_NS)
        if self._credit_ns >= STEP_NS:
            self._jobs.reverse()  # if both have work, they take turns
            self._credit_ns -= self._run_step(self._jobs) * 1e9
        elif self._keys.is_behind():  # within the budget, a million new keys would take over five minutes
            self._run_step([self._search])

    def _run_step(self, jobs: list[_PacedJob]) -> float:
        """Resume these jobs for one step in total, and return the seconds of CPU time that it took."""
        began_ns = clock.stopwatch_ns()
        began_cpu_s = clock.cpu_s()
        for job in jobs:
            if clock.stopwatch_ns() < began_ns + STEP_NS:
                job.run_until(began_ns + STEP_NS)
        used_s = clock.cpu_s() - began_cpu_s
        self.cpu_s += used_s
        self.step_max_s = max(self.step_max_s, used_s)
        return used_s

    def _search_steps(self) -> Iterator[None]:
        groups = 0
        for place in self._keys.steps():
            if place is not None and len(self._found) < 2 * QUEUES_MAX:
                groups += place.kind == "stream"
                if place.kind != "stream" or groups <= KIND_MAX["stream"]:
                    self._found[place] = None
            yield
        self._has_searched = True

    def _round_steps(self) -> Iterator[None]:
        self._job_unseen_until_ms = min(self._job_unseen_until_ms, clock.boot_ms() + UNSEEN_JOB_MS)
        is_complete = self._has_searched or self._sampled.is_complete
        found = self._found
        self._found = {}
        listed = [each.place for each in self._sampled.queues if each.place.kind in _WAITED_KINDS]
        for place in self._waited.search(self.group.leader_time_ms(), listed):
            if place is not None and len(found) < 3 * QUEUES_MAX:
                found[place] = None
            yield
        known = {each.place: each for each in self._sampled.queues}
        result = SampledQueues(0, is_complete, [])
        views: dict[int, View] = {}
        patterns = None if self.group.settings.redirects else self._patterns  # then only those of this node
        places = dict.fromkeys(without_repeats({**known, **found}))
        waited = [each for each in places if each.kind in _WAITED_KINDS]
        counts: Counter[str] = Counter()
        fastest = 0
        for place in self._in_order(places):
            yield
            if place.db not in views:
                views[place.db] = View(
                    self.keyspace.database(place.db), 0, self._waited.count, self._channels, patterns
                )
                # The libraries come first, so that no key which their samples read appears a second time.
                views[place.db].unclaimed = {each.name for each in waited if each.db == place.db}
            view = views[place.db]
            is_waited = place.kind in _WAITED_KINDS
            is_left_out = is_waited and (place.name not in view.unclaimed or self._waited.is_in_crowd(place))
            if is_left_out or counts[place.kind] >= KIND_MAX.get(place.kind, QUEUES_MAX):
                continue
            view.now_ms = self.group.leader_time_ms()
            before = known.get(place)
            if (queue := track(view, place, before)) is None:
                continue
            row = queue.row
            is_used = place in found or row.waiting or row.idle
            queue.used_ms = view.now_ms if before is None or is_used else before.used_ms
            if view.now_ms - queue.used_ms > (WAITED_UNUSED_MS if is_waited else UNUSED_MS):
                continue
            counts[place.kind] += 1
            result.queues.append(queue)
            result.waiting += row.waiting or 0
            result.stuck += row.state == "stuck"
            result.has_library |= LIBRARIES[place.kind].claim is not None
            result.may_run_jobs |= queue.may_run_job
            if row.recent_failures and len(result.failing) < FAILING_MAX:
                result.failing.append((row.title, row.recent_failures))
            backlog = backlog_of(view, place)
            result.backlog_bytes += backlog
            if backlog > result.longest_bytes:
                result.longest_bytes = backlog
                result.longest = row.title
            growth = queue.growth_bytes_per_s()
            result.growth_bytes_per_s += growth
            if growth > fastest:
                fastest = growth
                result.fastest = row.title
        yield
        result.queues.sort(key=lambda each: urgency(each.row))
        del result.queues[QUEUES_MAX:]
        result.sampled_ms = self.group.leader_time_ms()
        yield
        self._limit_growth(result)
        result.room_ceiling = self.server.admission.triage.room.ceiling
        if clock.boot_ms() < self._job_unseen_until_ms:
            result.has_library = result.may_run_jobs = True
        had_library = self.library_marker.is_set
        self._adopt(result)
        if not (known or result.queues or had_library):  # a cluster without queues sends no messages
            return
        yield
        self._tell_all()

    def _tell_all(self) -> None:
        message = ToldQueues(pack_fast(self._sampled))
        for peer in self.group.reachable():
            self.group.channel.send(peer, message)

    def _limit_growth(self, result: SampledQueues) -> None:
        """Lower the estimated growth to that of all keys. The lag of a capped stream takes no memory."""
        last = self._sampled
        result.memory = extended(
            last.memory, last.sampled_ms, result.sampled_ms, self.keyspace.settled_bytes()
        )
        ends = period_ends(result.memory)
        grown = max(ends[-1] - ends[0], 0) if ends else 0
        result.growth_bytes_per_s = min(result.growth_bytes_per_s, grown * 1000 // (2 * PERIOD_MS))

    def _in_order(self, places: Collection[Place]) -> Iterator[Place]:
        """Yield these queues, and then those that the search has found in the meantime."""
        yield from sorted(places, key=lambda each: each.kind in _WAITED_KINDS)
        yield from [
            each for each in without_repeats({**dict.fromkeys(places), **self._found}) if each not in places
        ]

    def _tell(self, peer: str) -> None:
        """Send the table to a node that has restarted, because it may lead before the next round ends."""
        if (sampled := self.current) is not None and sampled.queues:
            self.group.channel.send(peer, ToldQueues(pack_fast(sampled)))

    def _on_message(self, peer: str, told: ToldQueues) -> None:
        with suppress(ValueError, Mismatch):  # of a later version, and not worth Raft's connection
            sampled = _unpack_sampled(told.packed)
            is_from_leader = not self.group.loading and peer == self.group.leader()
            if is_from_leader or sampled.sampled_ms > self._sampled.sampled_ms:
                self._adopt(sampled)
                self._job_unseen_until_ms = clock.boot_ms() + UNSEEN_JOB_MS if sampled.may_run_jobs else 0.0

    def _adopt(self, sampled: SampledQueues) -> None:
        self._sampled = sampled
        self._received_ms = clock.boot_ms()
        if sampled.has_library or sampled.is_complete:
            self.library_marker.update(has_library=sampled.has_library)
