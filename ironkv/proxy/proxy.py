"""Proxy: what all clients share. These are the options, the shard, the clock and the bound on memory."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Final, Protocol

from ironkv.errors import NO_PROXY
from ironkv.proxy.link import Address, Network
from ironkv.proxy.shard import ProxyShard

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


class ServedClient(Protocol):
    """What the proxy and other clients need of a client (`proxy.client.ProxyClient`)."""

    @property
    def address(self) -> str: ...

    @property
    def memory(self) -> int:
        """Approximate bytes of the client's requests, replies and messages."""

    def on_tick(self) -> None:
        """Continue, if what the client waits for has happened (`Proxy.waiting`)."""

    def on_term(self, term: int) -> None:
        """Handle a new leader. The term is 0 if there has been none for too long."""

    def reconnect(self) -> None:
        """Make a link to the leader, although the client waits for nothing (`Proxy.idle`)."""

    def become_target(self) -> None:
        """Note that another client has redirected its invalidations to this one."""

    def invalidate(self) -> None:
        """Tell the client to drop all that it has cached."""

    def finish(self) -> None:
        """Accept no more requests, and close the connection after the replies to those so far."""

    def close(self, last: bytes = b"") -> None:
        """Send the output and `last`, then close the connection."""

    def evict(self) -> None:
        """Close the connection at once, to free its memory."""


class Proxy:
    """A proxy without its ports. It works from `start` to `stop`."""

    def __init__(self, options: Options, network: Network) -> None:
        self.options = options
        self.network = network
        self.statistics = Statistics()
        self.shard = ProxyShard(network, options.nodes, options.failover_timeout_s, self._on_term, self.wake)
        self.clients: dict[ServedClient, None] = {}
        self.by_id: dict[int, ServedClient] = {}
        """Clients by their CLIENT ID."""
        self.waiting: dict[ServedClient, None] = {}
        """Clients that get one `on_tick` at the next tick, or earlier if the leader answers."""
        self.now = 0.0
        """Seconds for which the proxy has been running, as of the last tick."""
        self.idle: dict[ServedClient, None] = {}
        """Clients without a link that wait for nothing. They reconnect a few at a time."""
        self.subscribing: dict[ServedClient, float] = {}
        """Clients whose SUBSCRIBE is not in effect yet, each with the time of its arrival."""
        self._ticked_at = network.now()
        self._is_draining = False
        self._is_stopped = False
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
        self.shard.leader.close()
        for client in [*self.clients]:
            client.close()

    @property
    def is_ready(self) -> bool:
        return self.shard.is_ready and not self._is_draining

    def forget(self, client: ServedClient, id_: int) -> None:
        """Remove a client that has been closed."""
        self.clients.pop(client, None)
        self.idle.pop(client, None)
        if self.by_id.get(id_) is client:
            del self.by_id[id_]
        self.end_subscribing(client)

    # -- time and the leader

    def _tick(self) -> None:
        if self._is_stopped:
            return
        self.network.call_later(TICK_S, self._tick)
        before = self._ticked_at
        self._ticked_at = self.network.now()
        self.now += min(self._ticked_at - before, STEP_MAX_S)
        self.shard.tick(self.now)
        watch = self.shard.leader
        if watch.current is None and watch.has_shards:
            for client in [*self.clients]:
                client.close(NO_PROXY.wire)
            self.on_shards()
        self.grew(0)
        self.wake()
        if self.idle and watch.current is not None and self.now >= self.shard.term_began_at + IDLE_DELAY_S:
            for client in [*islice(self.idle, IDLE_PER_TICK)]:
                self.idle.pop(client, None)
                client.reconnect()

    def _on_term(self, term: int) -> None:
        if term:
            self.statistics.leader_changes += 1
        for client in [*self.clients]:
            client.on_term(term)

    def wake(self) -> None:
        """Let the waiting clients see whether they can continue."""
        if self.waiting:
            waiting = self.waiting
            self.waiting = {}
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
        led_since = self.shard.term_began_at
        return any(
            at <= since and self.now - max(at, led_since) < SUBSCRIBING_MAX_S
            for at in self.subscribing.values()
        )

    def end_subscribing(self, client: ServedClient) -> None:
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
