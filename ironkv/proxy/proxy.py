"""Proxy: what all clients share. These are the leader, the session, the clock and the bound on memory."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final

from ironkv.errors import NO_PROXY
from ironkv.proxy.leader import LeaderWatch
from ironkv.proxy.link import Address, Network
from ironkv.proxy.session import Session

if TYPE_CHECKING:
    from ironkv.proxy.client import Client

log = logging.getLogger(__name__)

TICK_S: Final = 0.025
STEP_MAX_S: Final = 0.25
"""Maximum seconds that a tick counts. The time in which the proxy itself stood still is no node's silence."""
IDLE_PER_TICK: Final = 50
"""Maximum idle clients that reconnect in a tick, so that they do not delay those that wait for a reply."""
IDLE_DELAY_S: Final = 0.5
"""Seconds for which they leave a new leader to those clients."""
SUBSCRIBING_MAX_S: Final = 3.0
"""Maximum seconds under one leader for which a SUBSCRIBE delays the writes of other clients."""
READY_S: Final = 5.0
"""Seconds without a leader for which the proxy is still ready. An election is no reason to avoid it."""


@dataclass(frozen=True, slots=True)
class Options:
    """Options of `ironkv proxy` that do not concern its ports."""

    nodes: tuple[Address, ...]
    failover_timeout_s: float = 10.0
    maxclients: int = 10_000
    maxmemory_clients: int = 512 << 20
    protected_mode: bool = True


@dataclass(slots=True)
class Statistics:
    """Counters since the start."""

    connections: int = 0
    rejected_connections: int = 0
    evicted_clients: int = 0
    requests: int = 0
    leader_changes: int = 0
    resumed_runs: int = 0
    unknown_replies: int = 0
    refused_requests: int = 0
    unrestored_connections: int = 0


class Proxy:
    """A proxy without its ports. It works from `start` to `stop`."""

    def __init__(self, options: Options, network: Network) -> None:
        self.options = options
        self.network = network
        self.statistics = Statistics()
        self.session = Session()
        self.leader = LeaderWatch(network, options.nodes, self._on_leader)
        self.clients: dict[Client, None] = {}
        self.by_id: dict[int, Client] = {}
        """Clients by their CLIENT ID."""
        self.waiting: dict[Client, None] = {}
        """Clients that get one `on_tick` at the next tick, or earlier if the leader answers."""
        self.now = 0.0
        """Seconds for which the proxy has been running, as of the last tick."""
        self.idle: dict[Client, None] = {}
        """Clients without a link that wait for nothing. They reconnect a few at a time."""
        self.subscribing: dict[Client, float] = {}
        """Clients whose SUBSCRIBE is not in effect yet, each with the time of its arrival."""
        self._idle_from = 0.0
        self._ticked_at = network.now()
        self._term = 0
        """Term of the last leader; 0 if there was none within the failover timeout."""
        self._has_warned = self._is_draining = self._is_stopped = False
        self.grown = 0
        """Bytes that buffers may have taken since the last check. Each tick looks at this, too."""
        self.on_shards: Callable[[], None] = lambda: None
        """Called at each tick once the cluster has shards, which the proxy cannot serve."""

    def start(self) -> None:
        self._tick()

    def drain(self) -> None:
        """Close each client once it has the replies to its requests so far."""
        self._is_draining = True
        for client in [*self.clients]:
            client.finish()

    def stop(self) -> None:
        self._is_stopped = True
        self.leader.close()
        for client in [*self.clients]:
            client.close()

    @property
    def is_ready(self) -> bool:
        return bool(self._term) and not self._is_draining and self.now - self.leader.heard_at < READY_S

    # -- time and the leader

    def _tick(self) -> None:
        if self._is_stopped:
            return
        self.network.call_later(TICK_S, self._tick)
        before, self._ticked_at = self._ticked_at, self.network.now()
        self.now += min(self._ticked_at - before, STEP_MAX_S)
        self.leader.tick(self.now, self.session.id)
        if self.leader.current is None and self.leader.has_shards:
            for client in [*self.clients]:
                client.close(NO_PROXY.wire)
            self.on_shards()
        silent_s = self.now - self.leader.heard_at
        if silent_s >= min(READY_S, self.options.failover_timeout_s) and not self._has_warned:
            self._has_warned = True
            log.warning("no leader for %.1f s (%s)", silent_s, self.leader.problems())
        if self._term and silent_s >= self.options.failover_timeout_s:
            self._change_term(0)
        self.grew(0)
        self.wake()
        if self.idle and self.leader.current is not None and self.now >= self._idle_from:
            for client in [*islice(self.idle, IDLE_PER_TICK)]:
                self.idle.pop(client, None)
                client.connect()
                client.advance()

    def _on_leader(self) -> None:
        leader = self.leader.current
        assert leader is not None
        if leader.term != self._term or self._has_warned:
            log.info("the leader is %s at %s, term %d", leader.id, leader.address, leader.term)
        self._has_warned = False
        if leader.term != self._term:
            self.statistics.leader_changes += 1
            self._change_term(leader.term)
        self.wake()

    def _change_term(self, term: int) -> None:
        self._term, self._idle_from = term, self.now + IDLE_DELAY_S
        for client in [*self.clients]:
            client.on_term(term)

    def wake(self) -> None:
        """Let the waiting clients see whether they can continue."""
        if self.waiting:
            waiting, self.waiting = self.waiting, {}
            for client in waiting:
                try:
                    client.on_tick()
                except Exception:  # the other clients must not be forgotten
                    log.exception("internal error: closing %s", client.address)
                    client.close()

    # -- the order of subscriptions and writes

    def is_behind_subscription(self, since: float) -> bool:
        """Return whether a write must wait for a SUBSCRIBE that has arrived up to the time `since`.

        Celery subscribes to a task's result, and sends the task on another connection without waiting for the
        confirmation. With Redis that is safe in practice. Here a subscription takes several round trips, so
        the result could be published before it begins.
        """
        led_since = self._idle_from - IDLE_DELAY_S
        return any(
            at <= since and self.now - max(at, led_since) < SUBSCRIBING_MAX_S
            for at in self.subscribing.values()
        )

    def end_subscribing(self, client: Client) -> None:
        if self.subscribing.pop(client, None) is not None:
            self.network.call_later(0, self.wake)

    # -- memory

    @property
    def memory(self) -> int:
        """Approximate bytes in the buffers of all clients."""
        return sum(client.memory for client in self.clients)

    def grew(self, size: int) -> None:
        """Note that a buffer has taken `size` bytes. Above the bound, close the clients that hold most."""
        self.grown += size
        if self.grown < self.options.maxmemory_clients // 16:
            return
        self.grown = 0
        excess = self.memory - self.options.maxmemory_clients
        for client in sorted(self.clients, key=lambda each: -each.memory) if excess > 0 else ():
            excess -= client.memory
            client.evict()
            if excess <= 0:
                break
