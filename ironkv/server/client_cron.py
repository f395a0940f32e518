"""Client cron: about once a second, measures the throughput for INFO and closes idle or slow clients."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from ironkv.server.client_state import ClientState
from ironkv.server.output_limit import OutputLimit

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.server.dispatch import Dispatch

log = logging.getLogger(__name__)

SAMPLES: Final = 8
"""Number of samples, taken about once a second, over which throughput is measured."""


class Totals(NamedTuple):
    """Counters at the time `at_s`, in seconds."""

    at_s: float
    commands: int
    bytes_in: int
    bytes_out: int


class Throughput:
    """Throughput: mean growth of the counters over the last samples."""

    def __init__(self) -> None:
        self._samples: deque[Totals] = deque(maxlen=SAMPLES)

    def sample(self, totals: Totals) -> None:
        self._samples.append(totals)

    def forget(self) -> None:
        """Drop all samples, because the counters were reset."""
        self._samples.clear()

    def per_second(self) -> tuple[float, float, float]:
        """Return (commands, bytes in, bytes out) per second."""
        if len(self._samples) < 2:
            return 0.0, 0.0, 0.0
        first, last = self._samples[0], self._samples[-1]
        span = max(last.at_s - first.at_s, 0.001)
        return (
            (last.commands - first.commands) / span,
            (last.bytes_in - first.bytes_in) / span,
            (last.bytes_out - first.bytes_out) / span,
        )


def close_clients(dispatch: Dispatch, settings: Settings, now_s: float) -> None:
    """Close the clients that idle or do not read their replies, as far as the settings limit that."""
    connections = dispatch.connections
    if settings.server.timeout:
        close_idle(connections.values(), now_s, settings.server.timeout)
    if settings.limits.client_output_buffer_limit:
        close_slow(connections.values(), settings.limits.client_output_buffer_limit)
    if dispatch.pubsub.clients:
        close_lagging(connections.values(), dispatch.output_limit, now_s)


def close_idle(connections: Iterable[ClientState], now_s: float, timeout_s: int) -> None:
    """Close clients that have neither sent a request nor read any reply for longer than `timeout_s`.

    Clients that are owed a reply, subscribers and clients in MONITOR stay connected.
    """
    idle = [
        connection
        for connection in connections
        if now_s - connection.last_active > timeout_s
        and not connection.pending
        and not connection.suspended
        and not connection.listens
    ]
    for connection in idle:
        if connection.takes_replies():
            connection.last_active = now_s
            continue
        log.debug("%s idled for %d s", connection.address, timeout_s)
        connection.kill()


def close_slow(connections: Iterable[ClientState], maximum: int) -> None:
    """Close clients with more than `maximum` bytes of unread replies."""
    slow = [
        connection
        for connection in connections
        if connection.subscriptions is None and connection.buffer_sizes()[1] > maximum
    ]
    for connection in slow:
        log.warning("%s does not read its replies: closed", connection.address)
        connection.kill()


def close_lagging(connections: Iterable[ClientState], limit: OutputLimit, now_s: float) -> None:
    """Close subscribers that have exceeded their output limit for too long."""
    for connection in list(connections):
        if connection.subscriptions is not None:
            limit.enforce(connection, now_s)
