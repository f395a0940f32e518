"""Shard: what the proxy knows about one Raft group, namely its leader and the proxy's session there.

The proxy does not route by slot yet, so it has exactly one shard: the whole cluster.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Final

from ironkv.proxy.leader import LeaderWatch
from ironkv.proxy.link import Address, Network
from ironkv.proxy.session import Session

log = logging.getLogger(__name__)

READY_S: Final = 5.0
"""Seconds without a leader for which the proxy is still ready. An election is no reason to avoid it."""


class ProxyShard:
    """The leader watch and the session of one Raft group. All times are those of `Proxy.now`."""

    def __init__(
        self,
        network: Network,
        nodes: Iterable[Address],
        failover_timeout_s: float,
        on_term: Callable[[int], None],
        on_confirmed: Callable[[], None],
    ) -> None:
        """Prepare the shard. It calls `on_term` when `term` changes, and `on_confirmed` after each answer."""
        self.leader = LeaderWatch(network, nodes, self._on_leader)
        self.session = Session()
        self.term = 0
        """Term of the last leader; 0 if there was none within the failover timeout."""
        self.term_began_at = 0.0
        """Time at which the proxy has learned of that term."""
        self._failover_timeout_s = failover_timeout_s
        self._on_term = on_term
        self._on_confirmed = on_confirmed
        self._has_warned = False

    @property
    def silent_s(self) -> float:
        """Seconds since a leader has last answered."""
        return self.leader.now - self.leader.heard_at

    @property
    def is_ready(self) -> bool:
        return bool(self.term) and self.silent_s < READY_S

    def tick(self, now: float) -> None:
        """Ask the nodes for the leader, and notice when there has been none for too long."""
        self.leader.tick(now, self.session.id)
        if self.silent_s >= min(READY_S, self._failover_timeout_s) and not self._has_warned:
            self._has_warned = True
            log.warning("no leader for %.1f s (%s)", self.silent_s, self.leader.problems())
        if self.term and self.silent_s >= self._failover_timeout_s:
            self._change_term(0)

    def _on_leader(self) -> None:
        leader = self.leader.current
        assert leader is not None
        if leader.term != self.term or self._has_warned:
            log.info("the leader is %s at %s, term %d", leader.id, leader.address, leader.term)
        self._has_warned = False
        if leader.term != self.term:
            self._change_term(leader.term)
        self._on_confirmed()

    def _change_term(self, term: int) -> None:
        self.term = term
        self.term_began_at = self.leader.now
        self._on_term(term)
