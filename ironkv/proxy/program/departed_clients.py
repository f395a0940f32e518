"""Runs Python's garbage collector after many clients have disconnected, to free their memory.

A client, its socket, its connections to the nodes and its subscriptions refer to each other, so only the
cycle collector can free them. That collector is triggered by the number of objects, not by their size. A
client has few objects, but its buffers take about 60 kB with TLS. A long-lived client also ends up in the
oldest generation, which Python collects only after tens of thousands of clients have come and gone. Without
explicit collections, the proxy would grow for hours.
"""

import gc
from typing import Final

from ironkv.system import clock

DEPARTED_MIN: Final = 16
"""Number of clients that may leave before a collection is due."""
TIME_SHARE_MAX: Final = 0.01
"""Maximum share of the time that the collections take."""


class DepartedClients:
    """Count of the clients that have left since the last collection."""

    def __init__(self) -> None:
        self._count = 0
        self._next_s = 0.0
        """Monotonic time in seconds before which no collection begins."""

    def add(self, connected: int) -> None:
        """Count a client that has left, and run the cycle collector if that is due."""
        self._count += 1
        # A collection also visits the connected clients, and none of them is served meanwhile.
        if self._count < max(DEPARTED_MIN, connected // 2) or clock.boot_s() < self._next_s:
            return
        began_s = clock.cpu_s()
        gc.collect()
        self._count = 0
        self._next_s = clock.boot_s() + (clock.cpu_s() - began_s) / TIME_SHARE_MAX
