"""Measures how far a standby lags behind the cluster. A standby is a member that stays a Raft learner.

The standby continuously runs ReadIndex rounds: it asks the leader for the commit index, and waits until it
has applied that index. When a round succeeds, the standby has every write that was acknowledged before the
round began. So the time since the start of the last successful round is an upper bound for the lag.

Comparing log indexes would not work, because a standby that is cut off hears of no new entries, and would
report no lag. The measure used here keeps growing while the leader is unreachable, and needs no synchronized
clocks.
"""

from math import inf
from typing import Final

from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server

ASK_EVERY_S: Final = 0.25


class Standby(Feature):
    """Measures and reports the lag of this node while it is a standby."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._is_asking = False
        self._current_ms: float | None = None
        """Monotonic time in ms at which the last successful round began."""
        self.group.cron.every(ASK_EVERY_S, self._ask)

    @property
    def is_active(self) -> bool:
        return (
            not self.group.loading and self.settings.node.id in self.group.driver.core.configuration.standbys
        )

    @property
    def lag_ms(self) -> int | None:
        """Upper bound of the age of any acknowledged write that this node lacks; None if it is no standby."""
        if not self.is_active:
            return None
        if self._current_ms is None:
            # No round has succeeded since the start. Fall back on the age of the last applied entry.
            return max(self.group.clock_us() // 1000 - self.keyspace.stamp_ms, 0)
        return int(self.group.scheduler.monotonic_ms() - self._current_ms)

    def _ask(self) -> None:
        if self._is_asking or not self.is_active:
            return
        self._is_asking = True
        began_ms = self.group.scheduler.monotonic_ms()

        def ended(is_current: bool) -> None:
            self._is_asking = False
            if is_current:
                self._current_ms = began_ms

        self.group.confirm(ended, patience_ms=inf)  # a round that may time out could not measure a long lag

    @reports("raft")
    def _report(self) -> Fields:
        if (lag_ms := self.lag_ms) is not None:
            yield "raft_standby_lag_ms", lag_ms
