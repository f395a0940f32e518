"""Patience: stretches the time limits of the connections with a peer whose link may be slow instead of dead.

A connection that stays silent for a few seconds is closed and replaced (`links`). But suppose that the queue
of a router delays all packets by 8 s. Each new connection would then be closed in the same way, before it has
delivered anything. So whenever a time limit has ended a connection, all limits for that peer are doubled: 5 s
become 10 s, and then 20 s. They return to normal once the link has been calm for a while.

A partition or a frozen peer also ends connections, and longer limits would only delay the recovery from the
next such fault. So the limits return to normal immediately if the handshake of a new connection is quick.
"""

from __future__ import annotations

from typing import Final

from ironkv.system import clock

FACTOR_MAX: Final = 16
"""Largest factor. The limits are then above a minute, and a dead connection must be replaced at some time."""
CALM_S: Final = 120.0
"""Seconds without a timeout and without a large message in transit, after which the limits are normal."""
QUICK_S: Final = 1.0
"""Seconds within which a handshake must be complete to show that no long queue delays the link."""


class Patience:
    """Factor by which the time limits for each peer are stretched."""

    def __init__(self) -> None:
        self._grown: dict[str, tuple[int, float]] = {}
        """Each factor above 1, with the time in seconds at which it expires."""

    def factor(self, peer: str) -> int:
        factor, until_s = self._grown.get(peer, (1, 0.0))
        return factor if clock.boot_s() < until_s else 1

    def on_timeout(self, peer: str, factor: int) -> None:
        """Record that a connection has timed out although its limits were stretched by `factor`.

        A partition ends all four connections with a peer at once, and so doubles the limits only once.
        """
        grown = max(self.factor(peer), min(2 * factor, FACTOR_MAX))
        self._grown[peer] = grown, clock.boot_s() + CALM_S

    def on_handshake(self, peer: str, took_s: float) -> None:
        """Record the duration of a successful handshake."""
        if took_s < QUICK_S:
            self._grown.pop(peer, None)

    def on_transfer(self, peer: str) -> None:
        """Keep the limits as they are, because a large message may need them until it has arrived."""
        if peer in self._grown:
            self._grown[peer] = self.factor(peer), clock.boot_s() + CALM_S
