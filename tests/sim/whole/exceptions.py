"""Exceptions at drawn places: in marked requests before they are submitted, and in periodic work.

No node may stop for one. A marked request may get the error, and has then not happened, which the check of
the history verifies. No other request may notice anything.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Final

from ironkv.errors import reply_for
from tests.node.exceptions import (
    Countdown,
    Planted,
    PlantedMemoryError,
    marked,
    raising,
    raising_in_marked_requests,
)
from tests.sim.whole import seeds

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Process

REPLIES: Final = tuple(str(reply_for(kind())) for kind in (Planted, PlantedMemoryError))
MEAN_CALLS: Final = 6
"""Mean number of calls in front of the exception. A SET needs about four to be submitted, and EXEC thirty."""


class Exceptions:
    """The exceptions of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = chance = cluster.knobs.chance("exceptions")
        self._share = 0.0
        """Share of the requests, and of the runs of periodic jobs, that meet a countdown."""
        if cluster.seed not in seeds.PLAIN:
            self._share = chance.choice((0.0, 0.0, 0.05, 0.3))

    def applied(self) -> AbstractContextManager[None]:
        return raising_in_marked_requests(self._countdown)

    def mark_some(self, commands: list[list[bytes]]) -> None:
        """Perhaps mark the last command of an operation, whose reply tells the outcome."""
        if self._chance.random() < self._share:
            commands[-1][0] = marked(commands[-1][0])

    def explains(self, command: list[bytes], error: str) -> bool:
        """Return whether an error is the reply to an exception in this command."""
        return command[0] == marked(command[0]) and error in REPLIES

    def disturb_jobs(self, process: Process) -> None:
        """Let the periodic jobs of a node's features raise exceptions, too."""
        if not self._share:
            return
        jobs = process.cron._jobs
        for number, (interval_s, job) in enumerate(jobs):
            if str(job.__module__).startswith("ironkv.features."):
                jobs[number] = interval_s, raising(job, self._countdown_for_job)

    def _countdown_for_job(self) -> Countdown | None:
        return self._countdown() if self._chance.random() < self._share else None

    def _countdown(self) -> Countdown | None:
        if not self._cluster.stormy:
            return None
        kind = self._chance.choice((Planted, PlantedMemoryError))
        return Countdown(int(self._chance.expovariate(1 / MEAN_CALLS)), kind("planted"))
