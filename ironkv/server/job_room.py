"""The *room*: the part of the margin that a full leader opens for the writes of the jobs that it hands out.

A job is the user's code. It takes a lock, fills a cache and stores a result, and nothing tells these writes
from those of a website. If they were refused, the job would fail, and its library might drop it. So a job is
handed out only together with room for all writes, and the other jobs wait in their queue.

With `maxmemory 100mb`, the margin has 48 MB:

    data     fill   what happens
    100 MB   1      Sessions are refused, because no job is out. A worker can still start.
    100 MB   1      The worker takes a job. All writes now pass, except jobs for long queues.
                    They may take the data to 124 MB.
    112 MB   1.25   Sessions grow faster than the jobs free memory. No further job is handed out.
    136 MB   1.75   The room of the last job is used up, and sessions are refused again.
    143 MB   1.9    Up to here, each job that finishes passes a portion on to the jobs that were prefetched.
    148 MB   2      Up to here, workers can acknowledge and retry their jobs.

Only another job can show whether a queue frees memory after all. So after a pause, a queue that has been
stopped gets a *try*: more jobs, with the same room above the present fill. The pause grows exponentially with
the fill, so the data grows only with the logarithm of the time, however many queues there are.
"""

from collections.abc import Hashable
from math import inf
from typing import Final

from ironkv.server.scarcity import RecentPeak, Scarcity
from ironkv.system import clock
from ironkv.system.fill import EXHAUSTED, FULL, NEARLY_FULL

ROOM: Final = 0.5
"""Fill that writes may add after a job was handed out."""
FETCHES_END: Final = 1.25
"""Fill from which a queue gets jobs only in a try."""
TRY: Final = 0.1
"""Fill that may be added before a try ends."""
FOR_PREFETCHED: Final = 0.15
FOR_LIBRARIES: Final = 0.1
"""Fills above the room: for the portions of prefetched jobs, and then only for a library's own writes."""
PORTION_SHARE: Final = 0.25
"""Fraction of the rest that one portion opens. Sessions would take the whole rest before the next job."""
FIRST_PAUSE_S: Final = 2.5
DOUBLING_FILL: Final = 0.25
"""The pause at `FETCHES_END`, and the further fill that doubles it."""

HARD_FAN_OUT_END: Final = 1.5
HARD_FETCHES_END: Final = 1.75
HARD_ROOM_END: Final = 1.95
"""Hard fills at which a job may add only a few jobs, no try begins, and the room ends."""
FEW_JOBS: Final = 0.02
"""Fill up to which the jobs that are added between two fetches count as a library's own writes."""


def pause_s(fill: float) -> float:
    """Return the pause that belongs to a fill."""
    return float(FIRST_PAUSE_S * 2 ** min((fill - FETCHES_END) / DOUBLING_FILL, 100))


class JobRoom:
    """The room of one leader."""

    def __init__(self) -> None:
        self.scarcity = Scarcity()
        """The last measurement."""
        self.ceiling = FULL
        """Soft fill up to which any write passes, except a new job for a long queue."""
        self.end = EXHAUSTED
        """Soft fill up to which a library's own writes pass."""
        self._try_ends: dict[Hashable, float] = {}
        """For each queue that has had a try: the fill up to which it gets jobs."""
        self._paused_s = -inf
        """Time of the last try, or of the last job that needed none."""
        self._end_raised_s = -inf
        self._peak = RecentPeak()
        self._added_bytes = 0
        """Size of the jobs that running jobs have added since the last job was handed out."""

    def follow(self, scarcity: Scarcity) -> None:
        """Note a measurement. Nothing else closes the room, because a job may run for hours."""
        self.scarcity = scarcity
        if scarcity.fill < NEARLY_FULL and not scarcity.is_evicting:
            self.close()
            return
        self._trim()

    def _trim(self) -> None:
        # The memory that a drain frees must not become more room, or sessions could take it back.
        top = self._peak.update(self._soft_fill) + ROOM
        self.ceiling = min(self.ceiling, top)
        self.end = min(self.end, max(top + FOR_PREFETCHED + FOR_LIBRARIES, EXHAUSTED))

    def close(self) -> None:
        self.ceiling = FULL
        self.end = EXHAUSTED
        self._try_ends.clear()

    @property
    def _soft_fill(self) -> float:
        return max(self.scarcity.soft_fill, FULL)

    # -- which writes pass

    @property
    def is_open(self) -> bool:
        """Whether a job may be out. Its room may be used up all the same."""
        return self.ceiling > FULL

    @property
    def takes_any_write(self) -> bool:
        return self._soft_fill < self.ceiling and self.scarcity.hard_fill < HARD_ROOM_END

    @property
    def takes_own_writes(self) -> bool:
        return self._soft_fill < self.end and self.scarcity.hard_fill < EXHAUSTED

    def take_added_jobs(self, size: int) -> bool:
        """Return whether a running job may add jobs of `size` bytes, and count them if so.

        The next step of a chain outlasts the sessions. But a job that adds jobs without end must leave a
        portion to the other jobs, and must not take a hard limit to where no job can begin.
        """
        self.extend()
        scarcity = self.scarcity
        if scarcity.fill < FULL:
            return True
        margin = max(scarcity.margin, 1)
        is_fan_out = self._added_bytes + size >= FEW_JOBS * margin
        if is_fan_out and (
            self._soft_fill + size / margin >= self.end - FOR_LIBRARIES - FOR_PREFETCHED / 3
            or scarcity.hard_fill + size / margin >= HARD_FAN_OUT_END
        ):
            return False
        self._added_bytes += size
        return True

    # -- what makes room

    def hand_out(self, queue: Hashable) -> bool:
        """Return whether a job of this queue may begin, and open the room for that job if so."""
        if self.wait_s(queue) > 0:
            return False
        fill = self.scarcity.fill
        if fill < FETCHES_END:
            self._paused_s = clock.boot_s()
        elif fill >= self._try_ends.get(queue, FETCHES_END):
            self._paused_s = clock.boot_s()
            self._try_ends[queue] = fill + TRY
        self._added_bytes = 0
        self._open()
        return True

    def wait_s(self, queue: Hashable = None) -> float:
        """Return the seconds until a queue gets a job at the present fill: 0, a pause, or infinity."""
        fill = self.scarcity.fill
        try_end = self._try_ends.get(queue, FETCHES_END)
        if self.scarcity.hard_fill >= HARD_FETCHES_END:
            return inf
        if fill < try_end:
            return 0.0
        # The second pause lets the queues take turns: the queue whose try was the last one waits longest.
        return max(self._paused_s + pause_s(fill) + pause_s(try_end) - clock.boot_s(), 0.0)

    def note_running_job(self) -> None:
        """Open the room for a job that began below the last tenth, or under another leader."""
        if not self.is_open:
            self._open()

    def inherit(self, ceiling: float) -> None:
        """Keep the room of the last leader open. Nothing may show the job for which it was opened."""
        if not self.is_open:
            self._raise_to(ceiling)
            self._trim()

    def extend(self) -> None:
        """Open a portion for the job that a worker has prefetched, and begins next."""
        self.note_running_job()
        fill = self._soft_fill
        self.ceiling = max(self.ceiling, fill + (self.end - FOR_LIBRARIES - fill) * PORTION_SHARE)

    def add_result(self, size: int) -> None:
        """Move the room up by a job's result. A worker with 32 prefetched jobs may store 32 large ones."""
        fill = size / max(self.scarcity.margin, 1)
        self.ceiling += fill
        self.end += fill
        self._trim()

    def let_workers_start(self) -> None:
        """Move `end` if the data has nearly reached it, but at most once in each pause.

        A worker must write before it can ask for a job. The data can be this large after a restart with a
        lower limit, or if other keys look like those of a library.
        """
        fill = self._soft_fill
        if fill > self.end - FOR_LIBRARIES / 2 and clock.boot_s() >= self._end_raised_s + pause_s(fill):
            self._end_raised_s = clock.boot_s()
            self.end = fill + FOR_LIBRARIES

    def _open(self) -> None:
        self._raise_to(self._soft_fill + ROOM)

    def _raise_to(self, ceiling: float) -> None:
        self.ceiling = max(self.ceiling, ceiling)
        self.end = max(self.end, self.ceiling + FOR_PREFETCHED + FOR_LIBRARIES)
