"""Follows one queue from sample to sample, and derives its ages, its state and its growth.

If the next job is still the one of the last sample, no job was taken in between. Any doubt counts as
movement, so a queue that works is never reported as stuck.
"""

from itertools import pairwise
from typing import Final

from msgspec import Struct

from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.table import STUCK_S, JobQueue
from ironkv.modules.queues.state.view import OnOtherShard, Place, Sample, View
from ironkv.resp.quoting import readable

HISTORY_POINTS: Final = 30
POINT_MS: Final = 60_000
GROWTH_POINTS: Final = 5
"""Minutes in each of the two periods in which a backlog must have grown. One burst of jobs is no trend."""
PERIOD_MS: Final = GROWTH_POINTS * POINT_MS
REMOVALS_MAX: Final = 10
"""Jobs that may leave a stuck queue one by one, with no sign of a worker, before that counts as movement."""
SURGE_MIN: Final = 20
SURGE_FACTOR: Final = 5
"""Failures in five minutes, and their ratio to the earlier ones, from which these are reported."""


class TrackedQueue(Struct, array_like=True, gc=False):
    """A queue with all that a new leader needs to go on. Times are in milliseconds of the cluster's clock."""

    place: Place
    row: JobQueue
    heads: tuple[int, ...] | None
    last_taken: int
    moved_ms: int
    """Time of the first sample since which jobs have waited, and none was taken."""
    attended_ms: int
    """Like `moved_ms`, but a pause or a busy worker also resets it."""
    sampled_ms: int
    history: list[int | None]
    """Backlog at the last sample of each minute, oldest first."""
    sizes: list[tuple[int, int]]
    """Sum and number of the sampled sizes of new jobs in each of the last three periods, oldest first."""
    used_ms: int = 0
    """Last time at which the queue was found, or had a job or a blocked worker."""
    failures: list[int | None] = []
    """Count of failures at the last sample of each minute, oldest first."""
    removals: int = 0
    """Changes of the next job while the queue was stuck, with no sign of a worker."""
    dead_holders: list[bytes] = []
    """As in `Sample`."""
    leftovers: int = 0
    """The last result of the library's `add_abandoned`."""
    may_run_job: bool = False
    """Whether a worker of a library may be running a job."""

    def growth_bytes_per_s(self) -> int:
        """Return the lower of the backlog's growth rates in the last two periods, or 0."""
        if not (points := period_ends(self.history)):
            return 0
        jobs = min(later - earlier for earlier, later in pairwise(points))
        if (self.row.waiting or 0) < points[1]:  # the backlog has just been worked off or purged
            return 0
        # The lower of two averages, so that one huge job does not stand for all.
        job_bytes = min((total // count for total, count in self.sizes[:-1] if count), default=0)
        return max(jobs, 0) * job_bytes * 1000 // PERIOD_MS


def period_ends(history: list[int | None]) -> list[int]:
    """Return the three values that enclose the last two periods, or none if one of them is unknown."""
    points = history[-2 - 2 * GROWTH_POINTS : -1 : GROWTH_POINTS]  # this minute is not over yet
    known = [each for each in points if each is not None]
    return known if len(known) == 3 else []


def track(view: View, place: Place, before: TrackedQueue | None) -> TrackedQueue | None:
    """Sample a queue. Return None if it no longer exists, or if not all of its keys are on this shard."""
    library = LIBRARIES.get(place.kind)  # the last leader may have been of a newer version
    leftovers = before.leftovers if before else 0
    try:
        if library is None or (sample := library.sample(view, place)) is None:
            return None
        if library.add_abandoned is not None:
            leftovers = library.add_abandoned(view, place, sample, leftovers)
    except OnOtherShard:
        return None
    now_ms = view.now_ms
    row = JobQueue(
        _name_of(place), place.db, place.kind, sample.key,
        sample.next_end, sample.waiting, sample.running, sample.delayed, sample.failed, sample.workers,
        sample.idle,
    )  # fmt: skip
    new = TrackedQueue(
        place, row, sample.heads, sample.last_taken, now_ms, now_ms, now_ms, [sample.waiting], []
    )
    new.leftovers = leftovers
    has_shrunk = before is not None and (sample.waiting or 0) < (before.row.waiting or 0)
    new.may_run_job = library.claim is not None and (sample.is_busy or sample.may_run_job or has_shrunk)
    new.dead_holders = [*sample.dead_holders]
    row.unmoved_is_minimum = before is None
    if before is not None:
        new.last_taken = sample.last_taken or before.last_taken
        new.history = extended(before.history, before.sampled_ms, now_ms, sample.waiting)
        new.sizes = _sizes(before, now_ms, sample)
        is_unmoved = _is_unmoved(before, sample)
        if is_unmoved or _is_removal(before, sample):
            new.removals = before.removals + (not is_unmoved)
            new.moved_ms = min(before.moved_ms, now_ms)
            row.unmoved_is_minimum = before.row.unmoved_is_minimum
            if not (sample.is_paused or sample.is_busy):
                new.attended_ms = min(before.attended_ms, now_ms)
    if (failures := sample.failed if sample.failures is None else sample.failures) is not None:
        earlier = before.failures if before else []
        new.failures = extended(earlier, before.sampled_ms if before else now_ms, now_ms, failures)
        row.recent_failures = _surge(new.failures)
    if sample.heads is not None and any(sample.heads):
        row.unmoved_s = (now_ms - new.moved_ms) // 1000
    else:
        row.unmoved_is_minimum = False
    if sample.queued_ms is not None and 0 < sample.queued_ms < now_ms + 1000:  # by the application's clock
        row.oldest_s = max(int(now_ms - sample.queued_ms) // 1000, 0)
    elif row.unmoved_s:
        row.oldest_s = row.unmoved_s
        row.oldest_is_minimum = True
    if sample.is_paused:
        row.state = "paused"
    elif now_ms - new.attended_ms >= STUCK_S * 1000:
        row.state = "stuck"
    elif sample.is_busy and row.unmoved_s:
        row.state = "busy"
    return new


def _is_unmoved(before: TrackedQueue, sample: Sample) -> bool:
    """Return whether jobs were waiting at the last sample, and none has been taken since."""
    if before.heads is None or sample.heads is None or not any(before.heads):
        return False
    # A stream's backlog also shrinks when unread entries are trimmed, which is no progress.
    has_shrunk = sample.next_end != "stream" and (sample.waiting or 0) < (before.row.waiting or 0)
    if has_shrunk or sample.last_taken not in (0, before.last_taken):
        return False
    return all(old in (0, new) for old, new in zip(before.heads, sample.heads, strict=False))


def _is_removal(before: TrackedQueue, sample: Sample) -> bool:
    """Return whether the next job of a stuck queue is gone only because an operator has deleted it."""
    if before.row.state != "stuck" or before.removals >= REMOVALS_MAX or not any(sample.heads or ()):
        return False
    if LIBRARIES[before.place.kind].claim is None:  # the workers of a plain queue leave no trace
        return False
    has_taken = sample.last_taken not in (0, before.last_taken)
    return not (has_taken or sample.is_busy or sample.idle or sample.workers or sample.running)


def _surge(failures: list[int | None]) -> int:
    """Return the failures of the last five minutes if they are much more than before, or else 0."""
    known = [(minute, count) for minute, count in enumerate(failures) if count is not None]
    recent = earlier = 0
    for (_, old), (minute, new) in pairwise(known):
        # The count also falls, when failed jobs expire or are retried.
        if minute >= len(failures) - GROWTH_POINTS:
            recent += max(new - old, 0)
        else:
            earlier += max(new - old, 0)
    earlier_minutes = len(failures) - GROWTH_POINTS - known[0][0] - 1
    if earlier_minutes < 1 or recent < SURGE_MIN:
        return 0
    return recent if recent * earlier_minutes >= SURGE_FACTOR * earlier * GROWTH_POINTS else 0


def extended(history: list[int | None], sampled_ms: int, now_ms: int, value: int | None) -> list[int | None]:
    """Return a history, whose last value is from `sampled_ms`, with `value` for the present minute."""
    minutes = min(now_ms // POINT_MS - sampled_ms // POINT_MS, HISTORY_POINTS)
    if minutes <= 0:
        return [*history[:-1], value]
    return [*history, *[None] * (minutes - 1), value][-HISTORY_POINTS:]


def _sizes(before: TrackedQueue, now_ms: int, sample: Sample) -> list[tuple[int, int]]:
    sizes = before.sizes
    if not sizes or now_ms // PERIOD_MS != before.sampled_ms // PERIOD_MS:
        sizes = [*sizes[-2:], (0, 0)]
    if (sample.waiting or 0) > (before.row.waiting or 0):
        total, count = sizes[-1]
        sizes = [*sizes[:-1], (total + sample.job_bytes, count + 1)]
    return sizes


def title_of(place: Place) -> str:
    """Return the name of a queue for a message, as in `JobQueue.title`."""
    return JobQueue(_name_of(place), place.db, place.kind, b"", "left", None).title


def _name_of(place: Place) -> str:
    """Return a printable name. It includes an unusual prefix, which tells applications apart."""
    name = place.name if place.prefix == LIBRARIES[place.kind].usual_prefix else place.prefix + place.name
    if place.kind == "stream":
        name += b" (%b)" % place.detail
    return readable(name)
