"""ReadIndex queue: reads that wait until this node's state is known to be current (Raft thesis §6.4).

In a ReadIndex *round*, the leader confirms with a majority that it still leads, and *grants* its commit
index. Once this node has applied that index, its state has every write that was acknowledged before the round
began. All readers that are waiting when a round starts share that round.

Both steps can hang: the leader may never get the request, and a follower with a full disk never reaches the
index. So a round fails after a timeout, which does not run while a slow link is making progress.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import TypeAlias

from ironkv.raft.core import RaftCore
from ironkv.raft.messages import ReadGrant
from ironkv.system import clock

Reader: TypeAlias = Callable[[bool], None]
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

    def __init__(self, timeout_ms: float) -> None:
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

    def start(self, core: RaftCore, now: float) -> None:
        """Start a round for all waiting readers."""
        self._asked[self._next_id] = now - self._paused_ms + self._timeout_ms, self.waiting
        self.waiting = []
        core.read(self._next_id, now)
        self._next_id += 1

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
