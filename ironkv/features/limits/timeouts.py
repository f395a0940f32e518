"""Timeouts: about once a second, closes clients that idle or do not read their replies."""

import logging
from collections.abc import Iterable
from typing import Final

from ironkv.features.proxied_clients import is_routed
from ironkv.features.pubsub.subscriptions import Subscriptions
from ironkv.request_rules.buffer_limits import SubscriberLimit
from ironkv.resp.proxy_notices import STOP_NOTICE
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server

log = logging.getLogger(__name__)

OUTPUT_SETTINGS: Final = (
    "limits.pubsub_output_hard",
    "limits.pubsub_output_soft",
    "limits.pubsub_output_soft_s",
)


class Timeouts(Feature):
    """Limits on how long a client may idle, and on how many replies it may leave unread."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        server.live_settings.apply_and_watch(self._limit_output, *OUTPUT_SETTINGS)
        self.group.cron.every(1.0, self.check)

    def _limit_output(self) -> None:
        self.server.clients.limit_subscribers(SubscriberLimit(*map(self.settings.value, OUTPUT_SETTINGS)))

    def check(self) -> None:
        """Close the clients that exceed a limit."""
        clients = self.server.clients.by_id.values()
        settings = self.settings
        if settings.server.timeout:
            # A proxy's link is silent while the proxy holds a write.
            if self.group.leader_watch.writes_wait_for_commit:
                for client in filter(is_routed, clients):
                    client.last_active = self.group.cron.now_s
            is_shard = self.keyspace.slot_ownership is not None
            close_idle(clients, self.group.cron.now_s, settings.server.timeout, is_shard=is_shard)
        if settings.limits.client_output_buffer_limit:
            close_slow(clients, settings.limits.client_output_buffer_limit)
        self._check_backlogged()

    def _check_backlogged(self) -> None:
        """Apply the output limit to the listeners with unsent messages. Idle subscribers are not visited."""
        backlogged = self.server.clients.backlogged
        listeners = [client for client in backlogged if client.listens and client.is_listed]
        backlogged.clear()
        for client in listeners:
            client.enforce_output_limit()


def close_idle(clients: Iterable[Client], now_s: float, timeout_s: int, *, is_shard: bool = False) -> None:
    """Close the clients that have neither sent a request nor read a reply for more than `timeout_s` seconds.

    Subscribers, clients in MONITOR, and clients that are still waiting for a reply stay connected.
    """
    idle = [
        client
        for client in clients
        if now_s - client.last_active > timeout_s
        and not client.pending
        and client.waits_for is None
        and not client.listens
    ]
    for client in idle:
        if client.takes_replies():
            client.last_active = now_s
            continue
        log.debug("closing client %s: idle for %d s", client.address, timeout_s)
        if is_shard and is_routed(client) and not (client.busy or any(client.buffer_sizes())):
            # The application may be busy at other shards. Without the notice, this looks like CLIENT KILL.
            client.close_instead(STOP_NOTICE)
        else:
            client.kill()


def close_slow(clients: Iterable[Client], maximum: int) -> None:
    """Close clients with more than `maximum` bytes of unread replies. Subscribers have their own limit."""
    slow = [
        client
        for client in clients
        if client.state(Subscriptions) is None and client.buffer_sizes()[1] > maximum
    ]
    for client in slow:
        if client.authenticated:  # strangers must not be able to fill the log
            log.warning(
                "closing client %s: its unread replies exceed client-output-buffer-limit", client.address
            )
        client.kill()
