"""The leader serves no blocked client whose proxy or follower has stopped responding.

If the machine of a worker and its proxy dies, the leader's connections to that proxy stay open for minutes.
Each job that the leader popped for these workers would be lost. But a proxy polls the leader ten times a
second, and a follower answers its heartbeats. So a waiter whose *relay*, which is its proxy or its follower,
has not been heard for a second is *parked*: it keeps its place in the queues, and the other waiters get the
jobs. It continues when the relay is heard again.
"""

from collections.abc import Callable
from typing import Final

from ironkv.features.blocking.waiter import Waiter
from ironkv.features.sessions.sessions import SessionManager
from ironkv.replication.group import Group

SILENT_RELAY_S: Final = 1.0
"""Seconds without a sign of life after which a relay's waiters are parked."""
SILENT_HEARTBEATS: Final = 4
"""The minimum of that time for a follower, in heartbeats."""

type Relay = str | bytes
"""The id of a follower, or the session of a proxy."""


class SilentReceivers:
    """The parked waiters of a leader."""

    def __init__(self, group: Group, sessions: SessionManager, on_heard: Callable[[Waiter], None]) -> None:
        """Call `on_heard` for each waiter that is no longer parked."""
        self._group = group
        self._sessions = sessions
        self._on_heard = on_heard
        self._parked: dict[Relay, dict[Waiter, None]] = {}
        self._relays: dict[Waiter, Relay] = {}
        """The relay of each parked waiter."""
        self._heard_ms: dict[Relay, float] = {}
        """Time at which each of these relays had last been heard when it was found silent."""
        group.cron.every(0.0, self._continue_heard)

    def park_if_silent(self, waiter: Waiter) -> bool:
        """Park a waiter if its relay is silent, and return whether it is parked."""
        client = waiter.client
        now_ms = self._group.scheduler.monotonic_ms()
        if now_ms - waiter.heard_ms < 1000 * SILENT_RELAY_S:
            return False
        relay: Relay = client.origin_node
        limit_ms = 1000 * SILENT_RELAY_S
        if relay == self._group.settings.node.id:  # the follower has become the leader
            return False
        if relay:
            limit_ms = max(limit_ms, SILENT_HEARTBEATS * self._group.settings.raft.heartbeat_ms)
        elif client.recorder is not None:
            relay = client.recorder.ticket[0]
        else:
            return False
        heard_ms = self._last_heard_ms(relay)
        if not waiter.is_parked and now_ms - heard_ms >= limit_ms:
            waiter.is_parked = True
            self._relays[waiter] = relay
            self._parked.setdefault(relay, {})[waiter] = None
            self._heard_ms.setdefault(relay, heard_ms)
        return waiter.is_parked

    def forget(self, waiter: Waiter) -> None:
        """Remove a parked waiter."""
        waiter.is_parked = False
        relay = self._relays.pop(waiter)
        del self._parked[relay][waiter]
        if not self._parked[relay]:
            del self._parked[relay]
            del self._heard_ms[relay]

    def _last_heard_ms(self, relay: Relay) -> float:
        if isinstance(relay, bytes):
            return self._sessions.polled_at_ms(relay)
        progress = self._group.driver.core.followers.get(relay)
        return 0.0 if progress is None else progress.heard  # `alive` may only be its kernel

    def _continue_heard(self) -> None:
        """End the parking for each relay that was heard since, even if that is over a second ago by now."""
        for relay, heard_ms in [*self._heard_ms.items()]:
            if self._last_heard_ms(relay) <= heard_ms:
                continue
            for waiter in [*self._parked[relay]]:
                self.forget(waiter)
                waiter.heard_ms = self._group.scheduler.monotonic_ms()
                self._on_heard(waiter)
            self._group.wake()
