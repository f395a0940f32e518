"""Steps of one, of most and of all wall clocks, and the check that keys live as long as their TTL says.

A deadline is the timestamp of the write's entry plus the time to live, and the key expires with the first
entry that reaches it. So two bounds for each timestamp cover every key of a run, also those that outlive it:

    It is not ahead of what most clocks have reached. Otherwise keys that exist would expire early.
    It is not behind a step that the leader could know. Otherwise new keys would expire when it catches up.

`history` also judges the lives of the clients' locks, for as long as only a minority of the clocks is ahead.
"""

from collections.abc import Iterable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from tests.sim.checks import must
from tests.sim.whole import seeds
from tests.sim.whole.world import WALL_MS

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer, Process

FOLLOWS_WITHIN_MS: Final = 1_500.0
"""Time without faults after which a leader must have followed the clocks."""
BEHIND_MAX_MS: Final = 1_000.0
"""Time by which it may be behind them all the same, because it takes no small steps."""


def _reached_by_most(errors_ms: Iterable[float]) -> float:
    descending = sorted(errors_ms, reverse=True)
    return descending[len(descending) // 2]


class WallClocks:
    """The wall clocks of the computers of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("clock steps")
        self._highest_ms = {name: each.wall_off_ms for name, each in cluster.computers.items()}
        """Highest error that each clock has had."""
        self._earliest_ms = inf
        self.advanced_ms = 0.0
        """Time from the earliest timestamp of the run to the latest one."""
        self._behind_since = inf
        """Time in the calm since which every timestamp has been behind most clocks."""

    def plan_steps(self) -> None:
        """Set clocks while a leader serves. Among the other faults, an election mostly comes first."""
        cluster = self._cluster
        chance = self._chance
        if cluster.seed in seeds.WITH_SINGLE_CLOCK_STEPS or chance.random() >= 0.3:
            return
        # The Redis of the serial oracle cannot repeat large steps.
        errors_ms = (-2_000, 2_000, 5_000) if cluster.is_serial else (0, 2_000, 3_600_000, 3.2e10)
        for _ in range(3):
            first = cluster.computers[chance.choice(cluster.names)]
            at = cluster.calm_from + chance.uniform(-1_000, 1_200)
            cluster.world.after(at, partial(self.step, first, chance.choice(errors_ms)))

    def step(self, first: Computer, off_ms: float) -> None:
        """Give an error to the clock of one computer, and perhaps to those of most or all."""
        cluster = self._cluster
        others = [each for each in cluster.computers.values() if each is not first]
        count = 0
        if cluster.seed not in seeds.WITH_SINGLE_CLOCK_STEPS:
            count = self._chance.choice((0, 0, len(cluster.names) // 2, len(others)))
        for computer in first, *self._chance.sample(others, count):
            computer.wall_off_ms = off_ms
            self._highest_ms[computer.name] = max(off_ms, self._highest_ms[computer.name])
            cluster.tell(f"the clock of {computer.name} is set {off_ms:+.0f} ms off")
        if off_ms < 0 or cluster.changing or self.allowed_lead_ms() > 0:
            cluster.checks.history.early_by = inf
            cluster.checks.history.late_by = inf

    def allowed_lead_ms(self) -> float:
        """Return the highest error that most voters of any configuration have reached."""
        checks = self._cluster.checks
        return max(
            _reached_by_most(self._highest_ms[name] for name in configuration.electors)
            for _, configuration in (*checks.configurations, *checks.newer)
            if configuration.electors
        )

    def watch(self, computer: Computer, process: Process) -> None:
        """Check the timestamp of each batch that a process proposes."""
        propose = process.proposals.propose

        def watched_propose(stamp_ms: int, *more: Any) -> None:
            self._check(computer, stamp_ms)
            self._earliest_ms = min(stamp_ms, self._earliest_ms)
            self.advanced_ms = max(stamp_ms - self._earliest_ms, self.advanced_ms)
            propose(stamp_ms, *more)

        process.proposals.propose = watched_propose  # type: ignore[method-assign, assignment]

    def _check(self, leader: Computer, stamp_ms: int) -> None:
        cluster = self._cluster
        now = cluster.world.now
        off_ms = stamp_ms - WALL_MS - now
        lead_ms = off_ms - self.allowed_lead_ms()
        must(
            lead_ms <= 1 + cluster.storm.drift * now,
            f"{leader.name} expires keys {lead_ms:.0f} ms before most clocks have reached their deadlines",
        )
        if now < cluster.calm_from:
            return
        assert leader.core is not None
        voters = [cluster.computers[name] for name in leader.core.configuration.electors]
        lag_ms = _reached_by_most(each.wall_off_ms if each.running else -inf for each in voters) - off_ms
        if lag_ms <= BEHIND_MAX_MS:
            self._behind_since = inf
            return
        self._behind_since = min(now, self._behind_since)
        must(
            now - self._behind_since < FOLLOWS_WITHIN_MS,
            f"{leader.name} stays {lag_ms:.0f} ms behind most clocks, so its keys will expire early",
        )
