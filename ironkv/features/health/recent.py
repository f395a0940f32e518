"""Reports what has happened on this node in the last ten minutes, for `INFO health` and `INFO host`.

A health check reads INFO only once, so it cannot compute a rate as Prometheus does. Totals since the node's
start would mislead it: a disk that has just become slow would be hidden by a month of fast writes, and a disk
that has recovered would look slow for days. So the node samples its own counters, and reports how they have
changed in the last ten minutes.

Starts and elections are also stored in a file. If one leader after another crashes, every node has only just
restarted, and without the file none would remember the earlier elections. The file also records whether the
last shutdown was clean. After a clean shutdown, neither the start nor the first leader that the node sees
counts as a sign of trouble.
"""

import logging
from collections import deque
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import msgspec

from ironkv.features.health import cpu_wait
from ironkv.histogram import Histogram
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.server.statistics import REFUSAL_CODES
from ironkv.system.cpu_meter import CpuMeter

if TYPE_CHECKING:
    from ironkv.replication.divergence.comparison import ReplicaComparison
    from ironkv.replication.divergence.rollbacks import Rollbacks

log = logging.getLogger(__name__)

RECENT_S: Final = 600
SAMPLE_EVERY_S: Final = 30
STALL_US: Final = 500_000
"""Delay of the event loop that counts as a stall."""
EVENTS_MAX: Final = 100
FILE: Final = "recent"

type _Kind = Literal["start", "stop", "orderly start", "first leader", "election", "transfer"]
"""`orderly start` follows a `stop`, and `first leader` is the leader that the node meets then."""


class _RecentEvent(NamedTuple):
    """A start or an orderly stop of this node, or a new leader that it has seen."""

    at_s: float
    """Unix time."""
    kind: _Kind
    term: int = 0


class _CounterSample(NamedTuple):
    """Counters at one moment."""

    counts: dict[str, int]
    journal_us: Histogram
    commit_us: Histogram
    loop_late_us: Histogram


class RecentPast(Feature):
    """Recent events and samples of this node. No decision of the cluster depends on them."""

    def __init__(self, server: Server, comparison: ReplicaComparison, rollbacks: Rollbacks) -> None:
        super().__init__(server)
        self._comparison = comparison
        self._rollbacks = rollbacks
        self._file = Path(self.settings.node.data_dir) / FILE
        self._events = deque(_load(self._file), maxlen=EVENTS_MAX)
        self._is_saved = False
        self._expects_leader = bool(self._events) and self._events[-1].kind == "stop"
        """Whether the node has started after an orderly stop, and has met no leader yet."""
        self._add_event("orderly start" if self._expects_leader else "start")
        self._cpu_wait = cpu_wait.CpuWait()
        self._journal_us = self._cpu_wait.filter(self.group.persistence.writer.took)
        self._commit_us = self._cpu_wait.filter(self.group.stats.commits, overlap=True)
        self._loop_late_us = self._cpu_wait.filter(self.group.stats.loop_lag)
        self._samples = deque([self._sample()], maxlen=RECENT_S // SAMPLE_EVERY_S)
        self._last_indexes: deque[tuple[float, int]] = deque(maxlen=RECENT_S)
        """(Monotonic time in ms, last index of the log), for each second in which the log has grown."""
        self._role_since_ms = 0.0
        """Monotonic time at which this node's role, term or leader last changed."""
        self.cpu = CpuMeter()
        self.group.events.role_changed.subscribe(self._on_role)
        self.group.cron.every(0.0, lambda: self.cpu.sample(self.group.cron.now_s))
        self.group.cron.every(cpu_wait.SAMPLE_EVERY_S, self._sample_cpu_wait)
        self.group.cron.every(1.0, self._note_last_index)
        self.group.cron.every(0.0, self._save)
        self.group.cron.every(SAMPLE_EVERY_S, lambda: self._samples.append(self._sample()))
        server.statistics_reset.subscribe(self._forget_samples)

    # -- starts and leaders

    def _add_event(self, kind: _Kind, term: int = 0) -> None:
        self._events.append(_RecentEvent(self.group.scheduler.wall_ms() / 1000, kind, term))
        self._is_saved = False

    def _on_role(self) -> None:
        self._role_since_ms = self.group.scheduler.monotonic_ms()
        core = self.group.driver.core
        if core.leader is None:
            return
        is_expected = self._expects_leader
        self._expects_leader = False
        if any(each.term == core.term for each in self._events):
            return
        if is_expected:  # if a leader was lost meanwhile, the nodes that kept running report that
            self._add_event("first leader", core.term)
        elif core.term - 1 in self.server.transferred_terms:
            self._add_event("transfer", core.term)
        else:
            self._add_event("election", core.term)

    def note_stop(self) -> None:
        """Record that an orderly stop begins. The changes of leader that it causes here do not count."""
        self.group.events.role_changed.unsubscribe(self._on_role)
        self._add_event("stop")
        self._save()

    def _save(self) -> None:
        """Write the events in the background, without a flush: their loss costs only a count."""
        if self._is_saved:
            return
        self._is_saved = True
        data = msgspec.json.encode([*self._events])

        def write() -> None:
            new = self._file.with_suffix(".new")
            new.write_bytes(data)
            new.replace(self._file)

        def written(error: BaseException | None) -> None:
            if error is not None:
                log.debug("%s cannot be written: %s", self._file, error)

        self.group.persistence.in_thread(write, written)

    # -- counters

    def _sample_cpu_wait(self) -> None:
        self._cpu_wait.sample()
        slow_disk = self.group.slow_disk
        is_explained = slow_disk.write_ms > 0 and self._cpu_wait.explains(slow_disk.write_ms / 1000)
        slow_disk.check(self.group.cron.now_s, is_short_of_cpu=is_explained)

    def _sample(self) -> _CounterSample:
        statistics = self.server.statistics
        counts = {
            "rejected_connections": statistics.connections_rejected,
            "refused_writes": sum(statistics.errors[code] for code in REFUSAL_CODES),
            "replica_differences": self._comparison.differences,
            "unpacking_seconds": int(self.keyspace.counters.unpacking_s),
            "cpu_short_seconds": int(self._cpu_wait.short_s),
        }
        stats = self.group.stats
        counts |= {f"{reason}_seconds": int(seconds) for reason, seconds in stats.waited_s.items()}
        latencies = self._journal_us, self._commit_us, self._loop_late_us
        return _CounterSample(counts, *(each.kept.copy() for each in latencies))

    def _forget_samples(self) -> None:
        """Begin again after CONFIG RESETSTAT, which has lowered the counters."""
        self._samples.clear()
        self._samples.append(self._sample())

    # -- the log

    def _note_last_index(self) -> None:
        last_index = self.group.driver.core.last_index
        indexes = self._last_indexes
        while indexes and indexes[-1][1] > last_index:  # a new leader has replaced these entries
            indexes.pop()
        if not indexes or indexes[-1][1] < last_index:
            indexes.append((self.group.scheduler.monotonic_ms(), last_index))

    def _age_s(self, index: int) -> int:
        """Return the seconds, at least, for which this node's log has had entries beyond `index`."""
        now_ms = self.group.scheduler.monotonic_ms()
        since_ms = now_ms
        for at_ms, last_index in reversed(self._last_indexes):
            if last_index <= index:
                break
            since_ms = at_ms
        return int((now_ms - since_ms) / 1000)

    def _behind_s(self, match: int) -> int:
        """Return the seconds, at least, by which a follower that has confirmed the index `match` is behind.

        A new leader starts with a `match` of 0 for each follower, although the follower may have nearly the
        whole log. All that the leader knows then is that the follower has confirmed nothing in this term.
        """
        if match:
            return self._age_s(match)
        return min(self._age_s(0), int((self.group.scheduler.monotonic_ms() - self._role_since_ms) / 1000))

    # -- reports

    @reports("health")
    def _health(self) -> Fields:
        now_s = self.group.scheduler.wall_ms() / 1000
        events = [each for each in self._events if abs(now_s - each.at_s) < RECENT_S]
        yield "recent_starts", sum(each.kind == "start" for each in events)
        changes = (each for each in events if each.kind in ("election", "transfer"))
        yield "recent_leader_terms", ",".join(f"{each.term}={each.kind}" for each in changes)
        yield "recent_rollbacks", ",".join(self._rollbacks.recent())
        before = self._samples[0]
        now = self._sample()
        for name, count in now.counts.items():
            yield f"recent_{name}", count - before.counts[name]
        commit_us = now.commit_us.since(before.commit_us)
        yield "recent_commits", commit_us.count
        yield "recent_commit_p99_usec", commit_us.percentile(99)
        late_us = now.loop_late_us.since(before.loop_late_us)
        yield "recent_stalls", sum(count for largest, count in late_us.buckets() if largest > STALL_US)
        if self.group.leading:
            followers = self.group.driver.core.followers
            behind = (f"{name}={self._behind_s(each.match)}" for name, each in followers.items())
            yield "raft_behind_seconds", ",".join(behind)
            yield "raft_unapplied_seconds", self._age_s(self.group.machine.applied)

    @reports("host")
    def _host(self) -> Fields:
        """Yield the CPU use, and the recent latencies of the event loop and of journal writes with fsync.

        The latencies leave out the time in which the node has waited for a core (`cpu_wait`).
        """
        yield "host_cpu_percent", self.cpu.current_percent
        yield "host_cpu_sustained_percent", self.cpu.sustained_percent
        yield "host_cpu_wait_percent", self._cpu_wait.percent
        before = self._samples[0]
        journal_us = self._journal_us.kept.since(before.journal_us)
        yield "host_journal_writes", journal_us.count
        yield "host_journal_p50_usec", journal_us.percentile(50)
        yield "host_journal_p99_usec", journal_us.percentile(99)
        slow_disk = self.group.slow_disk
        yield "host_journal_slow_write_ms", slow_disk.write_ms if slow_disk.is_disk_slow else 0
        late_us = self._loop_late_us.kept.since(before.loop_late_us)
        yield "host_loop_samples", late_us.count
        yield "host_loop_late_p99_usec", late_us.percentile(99)


def _load(file: Path) -> list[_RecentEvent]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=list[_RecentEvent])
    except OSError, msgspec.MsgspecError:  # there is none, or the power failed while it was written
        return []
