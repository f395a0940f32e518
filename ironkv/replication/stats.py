"""Replication stats: counters, and latencies per batch."""

from collections import deque
from typing import Final

from ironkv.histogram import Histogram
from ironkv.raft.messages import Role

HISTORY_S: Final = 600
EVENTS_MAX: Final = 200


class ReplicationStats:
    """Replication stats for INFO and the HTTP port. Histograms of times are in microseconds."""

    def __init__(self) -> None:
        self.now_ms = 0.0
        """Monotonic clock in ms, as of the driver's current call."""
        self.elections = self.elections_won = self.leader_changes = 0
        """Elections that this node started; those that it won; changes of the leader that it saw."""
        self.events: deque[tuple[float, str, int, str | None]] = deque(maxlen=EVENTS_MAX)
        """Changes of role, term or leader: (Unix time, role, term, leader), oldest first."""
        self.history: deque[tuple[float, int, int, int]] = deque(maxlen=HISTORY_S)
        """Samples, one per second: (Unix time, commands/s, median and 99th percentile of commits)."""
        self._sampled_s = 0.0
        self._commands = 0
        self._commits = Histogram()
        self._stood = self._won = 0
        self._leader: str | None = None
        self.proposals = self.proposals_refused = 0
        """Batches of this node that the log accepted, and those that it rejected."""
        self.waited_s = {"write_pacing": 0.0, "publisher_throttle": 0.0}
        """Seconds for which this node has held back clients, however many, by the reason."""
        self.commits = Histogram()
        """Times from the proposal of a batch until the leader applies it."""
        self.last_commit_ms = 0.0
        """The newest of these times, in ms."""
        self.applies = Histogram()
        """Times to apply the committed entries of one driver call."""
        self.batches = Histogram()
        """Number of items per batch."""
        self.loop_lag = Histogram()
        """Delays of the event loop's timer. Every client waits at least that long."""

    def role_changed(self, at_s: float, role: Role, term: int, leader: str | None) -> None:
        """Record a change of role, term or leader at the Unix time `at_s`."""
        self.events.append((at_s, role.name.lower(), term, leader))
        if role is not Role.FOLLOWER and term > self._stood:
            self._stood = term
            self.elections += 1
        if role is Role.LEADER and term > self._won:
            self._won = term
            self.elections_won += 1
        if leader is not None and leader != self._leader:
            self._leader = leader
            self.leader_changes += 1

    def sample(self, at_s: float, commands: int) -> None:
        """Add a sample at the Unix time `at_s`. `commands` is the total received since the start."""
        recent = self.commits.since(self._commits)
        passed_s = max(at_s - self._sampled_s, 0.001)
        if self._sampled_s:
            per_second = max(commands - self._commands, 0) / passed_s
            middle = recent.percentile(50)
            worst = recent.percentile(99)
            self.history.append((round(at_s, 1), round(per_second), middle, worst))
        self._sampled_s = at_s
        self._commands = commands
        self._commits = self.commits.copy()

    def reset(self) -> None:
        """Clear the histograms. Elections stay, because they are the node's history."""
        for histogram in (self.commits, self.applies, self.batches, self.loop_lag):
            histogram.clear()
