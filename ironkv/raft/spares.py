"""Spare followers: a leader sends each entry at once only to the followers that a majority needs.

Most of the cost of a commit does not depend on its size: a node wakes up, writes to its disk, and replies. In
a cluster of three, the leader and one follower are a majority. So the other follower, the *spare*, gets its
entries together with the next heartbeat, and stores them all with one fsync. Only a follower that has
reported that it serves no clients can be a spare.

The price is that a commit no longer takes the two fastest of three disks. That costs nothing while the times
are steady, and much if one fsync in fifty is slow. So the leader measures it (`CommitTimes`):

    phase      who gets each entry    how the phase ends
    baseline   all followers          after 200 commits, whose 99th percentile says which commit is *late*
    trial      only a majority        when the median or a high percentile has risen, or after `TRIAL_MS`

As soon as one commit is late, all followers get their entries until the next heartbeat. So a follower that
stalls delays one commit by about the limit, and the spare then takes its place.

Raft allows any message to be delayed, so no safety guarantee depends on these rules.
"""

from collections import deque
from collections.abc import Mapping
from math import inf
from typing import Final

from ironkv.raft.progress import REPLICATE, Progress
from ironkv.raft.voters import Voters

BASELINE_GROWTH_MAX: Final = 32
"""Factor by which failed trials may lengthen the baseline. Each such trial costs a few late commits."""
TRIAL_MS: Final = 30_000.0
"""Time in ms after which a trial ends anyway, because the load may have changed since the baseline."""
RISE_MAX: Final = 1.05
"""Factor by which a spare may raise the 95th and the 99th percentile of the commits' times.

The real rise can be a tenth more, because a baseline is a small sample, and a trial takes time to fail.
"""
MEDIAN_RISE_MAX: Final = 1.5
"""Factor by which a spare may raise the median. A few slow commits in the baseline do not change the median.

This factor is larger than `RISE_MAX`, because all commits become slower when the machine gets busy.
"""
MEDIAN_STEP: Final = 8
"""Units of credit by which a commit counts for the median, so that 50 slow ones in a row end a trial."""
BURST: Final = 4
"""Commits in a row that may exceed the limit for the 99th percentile without ending a trial."""
RESCUE_WEIGHT: Final = 3
"""Late commits that one counts as if only a spare could complete it. It has taken about twice the limit."""
WITHHELD_BYTES: Final = 64 << 10
"""Bytes of entries between two heartbeats from which nobody is spare. A spare must catch up quickly."""


class _PercentileLimit:
    """A time that only a certain share of the commits may exceed, such as 1 % for the 99th percentile."""

    __slots__ = ("_cost", "_credit", "_gain", "limit_ms")

    def __init__(self, limit_ms: float, *, gain: int, cost: int) -> None:
        """Each commit within the limit earns `gain` units of credit, and each other one takes `cost`."""
        self.limit_ms = limit_ms
        self._gain = gain
        self._cost = cost
        self._credit = 100 * BURST

    def holds_after(self, took_ms: float, weight: int) -> bool:
        """Count a commit, `weight` times if it exceeds the limit. Return whether few enough commits do."""
        if took_ms > self.limit_ms:
            self._credit -= weight * self._cost
        elif self._credit < 100 * BURST:
            self._credit += self._gain
        return self._credit >= 0


class CommitTimes:
    """Compares the times of commits with and without spares, and decides whether there may be any."""

    __slots__ = ("_baseline", "_commits", "_limits", "_shortest", "_trial_until", "_wanted", "limit_ms")

    def __init__(self, baseline_commits: int) -> None:
        """Begin with a baseline of so many commits. With 0, it never ends."""
        self._shortest = baseline_commits
        self.limit_ms = inf
        """Time in ms above which a commit is late. It is infinite except in a trial."""
        self._baseline: deque[float] = deque(maxlen=2 * baseline_commits)
        """Times of the last commits with all followers, in ms."""
        self._wanted = baseline_commits
        """Length of the baseline, in commits."""
        self._commits = 0
        """Number of commits in this phase."""
        self._limits: tuple[_PercentileLimit, ...] = ()
        self._trial_until = 0.0

    def record(self, took_ms: float, now: float, *, has_needed_spare: bool = False) -> None:
        """Record the time from sending an entry to its commit. This may begin the next phase."""
        self._commits += 1
        if self.limit_ms == inf:
            self._baseline.append(took_ms)
            if self._commits == self._wanted:
                self._begin_trial(now)
            return
        weight = RESCUE_WEIGHT if has_needed_spare else 1
        for limit in self._limits:
            if not limit.holds_after(took_ms, weight):
                self.end_trial()
                return
        if now >= self._trial_until:
            self._wanted = self._shortest
            self._begin_baseline()

    def _begin_trial(self, now: float) -> None:
        times = sorted(self._baseline)
        median, p95, p99 = (times[len(times) * percentile // 100] for percentile in (50, 95, 99))
        # Among a few hundred commits, two or three outliers can put the 99th percentile far too high, and
        # would then excuse all commits that the spare has delayed.
        self.limit_ms = RISE_MAX * min(p99, 2 * p95)
        self._limits = (
            _PercentileLimit(MEDIAN_RISE_MAX * median, gain=MEDIAN_STEP, cost=MEDIAN_STEP),
            _PercentileLimit(RISE_MAX * p95, gain=1, cost=20),
            _PercentileLimit(self.limit_ms, gain=1, cost=100),
        )
        self._commits = 0
        self._trial_until = now + TRIAL_MS

    def end_trial(self) -> None:
        """End a trial that has failed, if one is running. The sooner it has, the later the next begins."""
        if self.limit_ms == inf:
            return
        if self._commits < 100 * BURST:
            self._wanted = min(2 * self._wanted, BASELINE_GROWTH_MAX * self._shortest)
        else:
            self._wanted = max(self._wanted // 2, self._shortest)
        self._begin_baseline()

    def _begin_baseline(self) -> None:
        self.limit_ms = inf
        self._commits = 0


class Spares:
    """One leader's choice of its spare followers. Only this class sets `Progress.is_spare`."""

    __slots__ = (
        "_chosen", "_followers", "_has_any", "_sent_at", "_times", "hurry_at", "logged_bytes", "timed_index",
    )  # fmt: skip

    def __init__(self, followers: Mapping[str, Progress], baseline_commits: int) -> None:
        self._followers = followers
        self._times = CommitTimes(baseline_commits)
        self._has_any = False
        self._chosen: list[Progress] = []
        """The spares of the last choice, even after `use_all`."""
        self.logged_bytes = 0
        """Bytes of the entries since the last choice."""
        self.timed_index = 0
        """Entry whose commit is being timed; 0 if none is."""
        self._sent_at = 0.0
        self.hurry_at = inf
        """Time in ms at which that commit is late, so that `use_all` is due; infinite without a spare."""

    def note_entry(self, size: int) -> None:
        """Count a new entry of `size` bytes."""
        self.logged_bytes += size
        if self._has_any and self.logged_bytes > WITHHELD_BYTES:
            self.use_all()

    def start_timing(self, index: int, now: float) -> None:
        """Begin to time the commit of the entry `index`, which is being sent."""
        self.timed_index = index
        self._sent_at = now
        if self._has_any:
            self.hurry_at = now + self._times.limit_ms

    def end_timing(self, now: float) -> None:
        """Record that the entry `timed_index` is committed."""
        took_ms = now - self._sent_at
        has_needed_spare = took_ms > self._times.limit_ms and any(
            each.match >= self.timed_index for each in self._chosen
        )
        self.timed_index = 0
        self.hurry_at = inf
        self._times.record(took_ms, now, has_needed_spare=has_needed_spare)
        if self._has_any and self._times.limit_ms == inf:
            self.use_all()

    def choose(self, voters: Voters, last_index: int) -> None:
        """Choose the spares until the next heartbeat. The former ones must have been sent their entries."""
        followers = self._followers
        is_possible = self._times.limit_ms < inf and self.logged_bytes <= WITHHELD_BYTES
        self.logged_bytes = 0
        if not is_possible or not all(_keeps_up(each, last_index) for each in followers.values()):
            self.use_all()
            return
        needed = sorted(voters.others, key=lambda peer: _rank(followers[peer]))[: len(voters.ids) // 2]
        for peer, progress in followers.items():
            progress.is_spare = progress.is_idle and peer not in needed
            progress.early_acks = 0
        self._chosen = [each for each in followers.values() if each.is_spare]
        self._has_any = bool(self._chosen)
        if self.timed_index and self._has_any:  # the entries after it need a deadline, too
            self.hurry_at = self._sent_at + self._times.limit_ms

    def use_all(self) -> None:
        """Let all followers get each entry at once, until the next heartbeat."""
        self._has_any = False
        self.hurry_at = inf
        for progress in self._followers.values():
            progress.is_spare = False

    def suspend(self) -> None:
        """Like `use_all`, but for a whole baseline, because clients wait for more than a majority."""
        self._times.end_trial()
        self.use_all()


def _keeps_up(progress: Progress, last_index: int) -> bool:
    """Return whether a follower is connected and intact, and has been sent the whole log."""
    return progress.flow is REPLICATE and progress.next > last_index and not progress.recovering_since


def _rank(progress: Progress) -> tuple[bool, int, int]:
    """Return a sort key that puts the followers with clients first, and then the fast ones."""
    return progress.is_idle, -progress.match, -progress.early_acks
