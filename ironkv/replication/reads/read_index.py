"""ReadIndex queue: reads that wait until this node's state is known to be current (Raft thesis §6.4).

In a ReadIndex *round*, the leader confirms with a majority that it still leads, and *grants* its commit
index. Once this node has applied that index, its state has every write that was acknowledged before the round
began. All readers that are waiting when a round starts share that round.

A round costs the nodes as much CPU time as several GETs. So under load, the leader *gathers* readers: it
starts the next round only when as many readers wait as it had when the last round ended, or after `GATHER_S`.
Most clients send their next request as soon as they get a reply, so that number is usually reached.

Both steps can hang: the leader may never get the request, and a follower with a full disk never reaches the
index. So a round fails after a timeout, which does not run while a slow link is making progress.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final

from ironkv.raft.core import RaftCore
from ironkv.raft.messages import LEADER, ReadGrant
from ironkv.replication.scheduler import Scheduler
from ironkv.system import clock

GATHER_S: Final = 0.001
"""Seconds from the start of a round for which the leader may gather readers for the next round."""
GATHER_FROM: Final = 8
"""Number of simultaneous readers from which the leader gathers. Fewer readers never wait for each other."""

type Reader = Callable[[bool], None]
"""Called at the end of a round: with True if the state is current, with False if that is not known."""


@dataclass(frozen=True, slots=True)
class PatientReader:
    """Reader that waits for a granted index however long it takes, because no client waits for it."""

    ended: Reader

    def __call__(self, is_current: bool) -> None:
        self.ended(is_current)


def mode_of(setting: str) -> str:
    """Return the read mode for the setting `raft.reads`: "auto" means a lease if the clock cannot stop."""
    if setting != "auto":
        return setting
    return "read_index" if clock.may_stop() else "lease"


class ReadIndexQueue:
    """Queue of readers, grouped by ReadIndex round."""

    def __init__(self, timeout_ms: float, scheduler: Scheduler, wake: Callable[[], None]) -> None:
        """Create an empty queue. `wake` must make the driver look at `is_due` soon."""
        self._scheduler = scheduler
        self._wake = wake
        self._timeout_ms = timeout_ms
        self._paused_ms = 0.0
        """Total time for which the event loop was blocked. Deadlines are monotonic times without it."""
        self._postponed_until = 0.0
        """Deadline of all rounds whose own deadline is earlier (`postpone`)."""
        self._next_id = 1
        self.waiting: list[Reader] = []
        """Readers that the next round is for."""
        self._asked: dict[int, tuple[float, list[Reader]]] = {}
        """Deadline and readers of each round that is not confirmed yet, oldest first."""
        self.granted: list[tuple[int, float, list[Reader]]] = []
        """Confirmed rounds: the index that must be applied before the readers read, the deadline, readers."""
        self._missed_index = 0
        """Highest granted index that this node has failed to apply in time."""
        self._expected = 0
        """Number of readers in the queue when the last round was confirmed, or in a larger round since."""
        self._is_gathering = False

    def add(self, reader: Reader) -> None:
        """Call `reader` at the end of the next round. The driver flushes any replies after that call."""
        self.waiting.append(reader)
        if not self._is_gathering or len(self.waiting) == self._expected:
            self._wake()

    @property
    def is_due(self) -> bool:
        """Whether the readers in `waiting` should get their round now."""
        return not self._is_gathering or len(self.waiting) >= self._expected

    def stop_gathering(self) -> None:
        """Let the next round start without waiting for more readers."""
        self._is_gathering = False
        if self.waiting:
            self._wake()

    def _on_gathering_timeout(self, round_id: int) -> None:
        if round_id == self._next_id:  # otherwise that round has started already
            self.stop_gathering()

    def start(self, core: RaftCore, now: float) -> None:
        """Start a round for all waiting readers."""
        self._expected = max(self._expected, len(self.waiting))
        self._asked[self._next_id] = now - self._paused_ms + self._timeout_ms, self.waiting
        self.waiting = []
        core.read(self._next_id, now)
        self._next_id += 1
        self._is_gathering = self._expected >= GATHER_FROM and core.role is LEADER
        if self._is_gathering:
            self._scheduler.call_later(GATHER_S, partial(self._on_gathering_timeout, self._next_id))

    def end(self, grants: Iterable[ReadGrant]) -> None:
        """Handle completed rounds. A round that failed has no index."""
        for grant in grants:
            deadline, readers = self._asked.pop(grant.read_id, (inf, []))
            if grant.index is not None:
                self.granted.append((grant.index, deadline, readers))
            else:
                for reader in readers:
                    reader(False)

    def release(self, applied: int) -> None:
        """Call the readers of each round whose index is not above `applied`."""
        ready = [readers for index, _, readers in self.granted if index <= applied]
        self.granted = [granted for granted in self.granted if granted[0] > applied]
        if ready:
            later = [readers for _, readers in self._asked.values()]
            self._expected = sum(map(len, [*ready, *later, self.waiting]))
            if self._expected < GATHER_FROM:
                self.stop_gathering()
        for readers in ready:
            for reader in readers:
                reader(True)

    def is_behind(self, applied: int) -> bool:
        """Return whether a reader waits, or has waited in vain, for an index above `applied`."""
        return bool(self.granted) or applied < self._missed_index

    def postpone(self, now: float) -> None:
        """Let the timeout of all rounds begin anew, because their messages may wait behind a large one."""
        self._postponed_until = now - self._paused_ms + self._timeout_ms

    def expire(self, core: RaftCore, now: float, paused_ms: float) -> None:
        """Fail the rounds that have timed out. `paused_ms` is how long the event loop was just blocked."""
        self._paused_ms += paused_ms
        now -= self._paused_ms
        if now < self._postponed_until:
            return
        if self._asked and next(iter(self._asked.values()))[0] <= now:
            core.fail_reads()  # the later rounds wait for the same leader
        overdue = [granted for granted in self.granted if granted[1] <= now]
        if not overdue:
            return
        self.granted = [granted for granted in self.granted if granted[1] > now]
        for index, _, readers in overdue:
            self._missed_index = max(self._missed_index, index)
            for reader in readers:
                if isinstance(reader, PatientReader):
                    self.granted.append((index, inf, [reader]))
                else:
                    reader(False)
