"""Reports a node as not ready after its start, until it has caught up and has built its search indexes.

This phase is the *warm-up*. The node serves its clients during the warm-up, but `ironkv status` and /readyz
fail. That makes a rolling restart wait before it stops the next node. Otherwise the restart could move on so
quickly that all nodes would be building their indexes at the same time.

The warm-up happens only once after each start. Later index builds, for example after FT.CREATE, do not count,
because they begin on all nodes at the same moment and would make all of them unready. The warm-up includes
catching up with the leader, because the entries or the snapshot that the node has missed may start further
builds.
"""

import logging
from collections.abc import Callable
from math import inf
from typing import Final

from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.system.progress import CATCHING_UP

log = logging.getLogger(__name__)

LIMIT_S: Final = 600
"""Seconds without progress after which the warm-up times out. They count once a leader is known."""


class WarmUp(Feature):
    """Warm-up of this node. It delays no request."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._sources: list[Callable[[], str]] = []
        self._gauges: list[Callable[[], object]] = [self._catch_up_progress]
        self._progress: list[object] = []
        """Values of the gauges at the beginning of the current period."""
        self.is_active = False
        self._first_term = 0
        """Term of the node at its start."""
        self._until_ms = inf
        """Monotonic time at which the current period ends; infinite until a leader is known."""
        self._is_current = False
        """Whether the node has all writes that were acknowledged before its start."""
        self._is_needed = False
        """Whether the cluster may have no other node that is ready."""

    def wait_for(self, work: Callable[[], str], progress: Callable[[], object]) -> None:
        """Register a module's startup work, which the warm-up must wait for.

        `work` returns a description such as `building 2 search indexes`, or an empty string when the work is
        done. `progress` returns any value that changes whenever the work advances. If nothing advances for
        `LIMIT_S` seconds, the warm-up ends anyway.
        """
        self._sources.append(work)
        self._gauges.append(progress)

    def begin(self) -> None:
        """Begin the warm-up. The node must have loaded its state."""
        self.is_active = True
        self._first_term = self.group.driver.core.term
        self.group.events.role_changed.subscribe(self._on_role)
        self._on_role()

    @property
    def work(self) -> str:
        """What the warm-up is waiting for; empty once it has ended."""
        if self.is_active and self._until_ms < inf:
            return self._unfinished()
        return ""

    @property
    def delays_readiness(self) -> bool:
        """Whether a load balancer should leave the clients to other nodes until the warm-up has ended."""
        return self.is_active and not self._is_needed

    def _unfinished(self) -> str:
        of_modules = ", ".join(text for source in self._sources if (text := source()))
        if of_modules or self._is_current:
            return of_modules
        return CATCHING_UP

    def _on_role(self) -> None:
        group = self.group
        core = group.driver.core
        has_met_leader = self._until_ms < inf
        # After a start of all nodes, all of them warm up, and waiting would keep clients from plain keys.
        # The node recognizes that case by its vote in an election before it has met any leader.
        has_voted = core.term > self._first_term and core.leader is None and core.voted_for is not None
        if group.leading or (has_voted and not has_met_leader):
            self._is_needed = True
        if core.leader is not None and not has_met_leader:
            self._begin_period()
            group.events.flush.subscribe(self._check)
            group.confirm(self._on_caught_up, patience_ms=inf)

    def _begin_period(self) -> bool:
        """Begin the next period, and return whether the last one has brought progress."""
        before = self._progress
        self._progress = [gauge() for gauge in self._gauges]
        self._until_ms = self.group.scheduler.monotonic_ms() + 1000 * LIMIT_S
        return self._progress != before

    def _catch_up_progress(self) -> object:
        if self._is_current:
            return None
        return self.group.machine.applied, self.group.persistence.receiving_steps

    def _on_caught_up(self, _: bool) -> None:
        """Note the end of the round. It fails only on a node that was removed."""
        self._is_current = True

    def _check(self) -> None:
        """Finish the warm-up if its work is done or is stuck. The Raft timer also leads here."""
        work = self._unfinished()
        if work and (self.group.scheduler.monotonic_ms() < self._until_ms or self._begin_period()):
            return
        if work:
            log.warning(
                "the warm-up after the start has made no progress for %d s in %s: reporting this node as "
                "ready anyway",
                LIMIT_S,
                work,
            )
        self.is_active = False
        self.group.events.flush.unsubscribe(self._check)
        self.group.events.role_changed.unsubscribe(self._on_role)

    @reports("persistence")
    def _info(self) -> Fields:
        yield "ironkv_warming_up", self.work or "no"
