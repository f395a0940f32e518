"""Decides whether a proxy with `--relay-to` sends requests to Redis or to the cluster, during a migration.

The proxy keeps asking the cluster's leader with IRONKV RELAY. Until the *switch*, when the cluster takes
over, the leader answers with a short lease that allows relaying to the Redis server (the *source*). This file
stores each answer in the `Route`, and wakes the clients when their destination changes.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ironkv.modules.migration.client.sentinel_poller import SentinelPoller
from ironkv.modules.migration.proxy.relayed_client import RelayContext, RelayedClient
from ironkv.modules.migration.proxy.route import Destination, Route
from ironkv.modules.migration.proxy.seen_scripts import SeenScripts
from ironkv.modules.migration.state.switch import RelayState
from ironkv.proxy.client.client import MakeSocket
from ironkv.proxy.cluster.leader_tracker import NODE_SILENT_S, POLL_EVERY_S, KnownLeader, next_timeout_s
from ironkv.proxy.cluster.link import LinkOwner, NodeAddress, NodeLink, ProxyNetwork
from ironkv.proxy.cluster.link_queue import LinkQueues
from ironkv.proxy.core import TICK_S, ProxyCore
from ironkv.proxy.frontend import Frontend
from ironkv.proxy.replies import decode, text_of
from ironkv.system import clock

log = logging.getLogger(__name__)


class RelaySource(NamedTuple):
    """The source that the command line names."""

    names: Sequence[str]
    """See `source_names`."""
    server: NodeAddress | SentinelPoller
    """The only server, or a running poller of its Sentinels."""
    network: ProxyNetwork


class Relay(Frontend, LinkOwner):
    """Accepts the clients of a proxy with `--relay-to`, and polls the leader even after the switch."""

    def __init__(self, make_socket: MakeSocket, proxy: ProxyCore, source: RelaySource) -> None:
        super().__init__(make_socket, proxy)
        self._source = source
        trusts_clock = not clock.may_stop()
        if not trusts_clock:
            log.info(
                "this may be a virtual machine, whose clock a hypervisor can pause. So each request that the "
                "proxy relays to Redis needs an extra round trip to the leader. No action is needed"
            )
        self._route = Route(trusts_clock=trusts_clock)
        links = LinkQueues(source.network, lambda: proxy.now)
        self._context = RelayContext(proxy, self._route, links, SeenScripts(), self._hurry)
        self._epoch = -1
        """Configuration epoch in which the primary was promoted."""
        self._link: NodeLink | None = None
        self._leader: KnownLeader | None = None
        """The node at the other end of `_link`."""
        self._switched_leader: KnownLeader | None = None
        """The leader that has last shown the record of the switch."""
        proxy.accepts_leader = self._accepts_leader
        self._is_asking = False
        self._asked_at = -POLL_EVERY_S
        self._timeout_s = NODE_SILENT_S
        self._error = ""
        """Why the last question has failed; empty if it has not."""
        self._logged = ""
        self._is_closed = False
        self._tick()

    def accept(self) -> asyncio.Protocol:
        if self._route.destination is Destination.CLUSTER:
            return super().accept()
        return RelayedClient(self._context, self._make_socket).socket

    def close(self) -> None:
        self._is_closed = True
        self._disconnect()
        if isinstance(self._source.server, SentinelPoller):
            self._source.server.close()

    def _tick(self) -> None:
        if self._is_closed:
            return
        proxy = self._proxy
        proxy.network.call_later(TICK_S, self._tick)
        self._find_primary()
        waited_s = proxy.now - self._asked_at
        if self._leader is not proxy.shards.first.tracker.leader:
            self._disconnect()
        elif self._is_asking and waited_s > self._timeout_s:
            self._timeout_s = next_timeout_s(waited_s)
            self._disconnect()
        if waited_s >= POLL_EVERY_S or self._route.state is RelayState.SWITCHING:
            self._ask()
        self._log_change()

    def _wake_clients(self) -> None:
        for client in self._proxy.clients:
            self._proxy.wait_for_tick(client)

    # -- the source

    def _find_primary(self) -> None:
        route = self._route
        server = self._source.server
        if isinstance(server, NodeAddress):
            route.primary = server
            return
        if not server.has_asked:
            return
        route.source_problem = "" if server.views() else f"no Sentinel answers ({server.trouble('')})"
        view = server.primary(self._epoch)
        if view is None:
            return
        self._epoch = view.epoch
        primary = NodeAddress(view.host, view.port)
        if primary != route.primary:
            route.primary = primary
            self._wake_clients()

    # -- the leader

    def _accepts_leader(self, leader: KnownLeader) -> bool:
        """Return whether the proxy may send its clients' requests to `leader`.

        Each new leader must first confirm that the switch has happened. Without this check, if the cluster
        was wiped during an outage, the waiting requests would run on an empty cluster. In a sharded cluster,
        only the leader of the shard that answers IRONKV RELAY must confirm it.
        """
        return leader is self._switched_leader or leader is not self._proxy.shards.first.tracker.leader

    def _hurry(self) -> None:
        """Ask at once for a client that waits, unless the last question was in vain."""
        if self._route.expires_at > 0 and not self._error:
            self._ask()

    def _ask(self) -> None:
        proxy = self._proxy
        leader = proxy.shards.first.tracker.leader
        if self._is_asking or leader is None:
            return
        if self._link is None:
            self._link = NodeLink(proxy.network, leader.address, self)
            self._leader = leader
        self._is_asking = True
        self._asked_at = proxy.now
        self._route.ask(proxy.network.now())
        self._link.ask([b"IRONKV", b"RELAY", " ".join(self._source.names).encode()], self._on_answer)

    def _on_answer(self, wire: bytes) -> None:
        self._is_asking = False
        self._timeout_s = next_timeout_s(self._proxy.now - self._asked_at)
        route = self._route
        before = route.destination
        try:
            state, lease_ms, reason, *_ = decode(wire)
            route.answer(RelayState(state), lease_ms / 1000, reason.decode())
        except TypeError, ValueError, AttributeError:
            self._error = text_of(wire)
            return
        self._error = ""
        self._switched_leader = self._leader if route.state is RelayState.SWITCHED else None
        if self._switched_leader is not None:
            self._context.scripts.load(self._proxy.network, self._switched_leader.address)
        if route.destination is not before:
            if before is Destination.CLUSTER:
                for client in [*self._proxy.clients]:
                    client.close()
            self._wake_clients()
        self._proxy.wake()

    def on_lost(self, error: Exception | None) -> None:
        self._error = str(error or "the leader has closed the connection")
        self._disconnect()

    def _disconnect(self) -> None:
        if self._link is not None:
            self._link.abort()
        self._link = None
        self._leader = None
        self._is_asking = False

    # -- for the operator

    @property
    def _waits_for_lease(self) -> bool:
        route = self._route
        may_relay = route.destination in (Destination.UNKNOWN, Destination.SOURCE)
        return may_relay and self._proxy.network.now() >= route.expires_at

    @property
    def problem(self) -> str:
        route = self._route
        if route.destination is Destination.CLUSTER:
            return ""
        if route.destination is Destination.NOBODY:
            return route.refusal
        if route.destination is Destination.UNKNOWN:
            return self._error or "no leader has answered yet"
        if route.primary is None:
            return route.source_problem or "the Sentinels have not answered yet"
        return route.source_problem

    def _describe(self) -> tuple[int, str]:
        """Return a log level, and what the proxy does with its clients."""
        route = self._route
        if route.destination is Destination.CLUSTER:
            return (
                logging.INFO,
                "the migration has finished, and the cluster now serves the clients: remove --relay-to at "
                "the next restart",
            )
        if route.destination is Destination.NOBODY:
            return logging.ERROR, f"refusing clients: {route.refusal}"
        if route.source_problem:
            return logging.ERROR, f"refusing new clients: {route.source_problem}"
        if route.state is RelayState.SWITCHING:
            return logging.INFO, "holding requests while the migration switches to the cluster"
        if self._waits_for_lease or route.primary is None:
            level = logging.WARNING if route.state or self._error else logging.INFO
            return (
                level,
                "holding requests: "
                f"{self._error or self.problem or 'no leader confirms that relaying may continue'}",
            )
        if route.state is RelayState.OTHER:
            return (
                logging.WARNING,
                f"this proxy is relaying its clients to the Redis server {route.primary}, but the cluster is "
                "migrating from another one: give --relay-to the same addresses as `ironkv migrate`",
            )
        return logging.INFO, f"relaying to {route.primary}"

    def _log_change(self) -> None:
        level, text = self._describe()
        if text != self._logged:
            self._logged = text
            log.log(level, "%s", text)

    def gauges(self) -> Iterator[tuple[str, str, float]]:
        yield (
            "relay_destination",
            "Where a proxy with --relay-to sends requests: 0 not known yet, 1 Redis, 2 the cluster, 3 "
            "nowhere.",
            self._route.destination.value,
        )
        yield (
            "relay_holding",
            "1 while requests wait because no leader confirms that relaying may continue.",
            self._waits_for_lease,
        )
        relayed = sum(isinstance(client, RelayedClient) for client in self._proxy.clients)
        yield (
            "relayed_clients",
            "Client connections that go to the source of the migration, not yet to the cluster.",
            relayed,
        )
