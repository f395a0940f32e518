"""Client memory: keeps the sum of all clients' buffers below `maxmemory-clients`, as Redis's client eviction.

Adding up the buffers takes time in proportion to the number of clients. So the node only counts by how much
they may have grown, and adds them up when that could exceed the limit.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch

log = logging.getLogger(__name__)

PARSED_FACTOR: Final = 10
"""Memory of small parsed requests, as a multiple of their size on the wire."""
SLACK: Final = 16
"""Divisor of the limit that gives the minimum growth between two checks."""


class ClientMemory:
    """Limit on the buffers of this node's clients, and of the clients that other nodes forward to it."""

    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch
        self._maximum = 1 << 62
        self._free = 0
        """Bytes by which the buffers may grow before the next check."""
        self._traffic = 0

    def limit(self, maximum: int) -> None:
        """Set the limit in bytes. It applies from the next `sample` on."""
        self._maximum, self._free = maximum, -1

    def grew(self, size: int) -> None:
        """Count `size` bytes that a buffer may have gained. This may close any client."""
        self._free -= size
        if self._free < 0:
            dispatch, maximum = self._dispatch, self._maximum
            evicted, used = evict([*dispatch.connections.values(), *dispatch.forwarded], maximum)
            dispatch.node.clients_evicted += evicted
            self._free = max(maximum - used, maximum // SLACK)

    def sample(self) -> None:
        """Count all traffic since the last call, because small requests and replies do not call `grew`."""
        node = self._dispatch.node
        before, self._traffic = self._traffic, PARSED_FACTOR * node.bytes_in + node.bytes_out
        self.grew(abs(self._traffic - before))  # CONFIG RESETSTAT lowers the counters


def evict(connections: Iterable[ClientState], maximum: int) -> tuple[int, int]:
    """Close the clients with the largest buffers, until all buffers need at most `maximum` bytes.

    Clients with CLIENT NO-EVICT or with empty buffers stay connected. Return how many were closed, and the
    bytes that the others need.
    """
    sizes = {connection: connection.memory for connection in connections}
    used, evicted = sum(sizes.values()), 0
    for connection in sorted(sizes, key=sizes.__getitem__, reverse=True) if used > maximum else ():
        if used > maximum and sizes[connection] and not connection.no_evict:
            log.warning("%s evicted: the clients' buffers exceed maxmemory-clients", connection.address)
            connection.kill()
            used -= sizes[connection]
            evicted += 1
    return evicted, used
