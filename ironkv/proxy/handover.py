"""Passes the clients of a proxy to the proxy that replaces it, a few at a time.

Each passed client needs new links, and waits for them. So the new proxy asks for the next clients only when
its links have caught up, and the old proxy serves all others until their turn comes. `client.passage` moves
one client, and `program.socket_handover` carries it to the other process.
"""

import logging
from collections import Counter
from typing import Final

from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.client.passage import SendClient
from ironkv.proxy.core import ProxyCore

log = logging.getLogger(__name__)

AT_ONCE: Final = 32
"""Clients whose turn comes each time that the new proxy asks, which is at most once in a tick."""
PAUSE_MAX_S: Final = 1.0
"""Seconds after which the next clients go despite a backlog. Otherwise they would be closed in the end."""


def may_continue(proxy: ProxyCore, last_at: float) -> bool:
    """Return whether a proxy is ready for the next clients, if the last ones had their turn at `last_at`."""
    return not proxy.links.has_backlog or proxy.now - last_at >= PAUSE_MAX_S


class Handover:
    """The old proxy's side."""

    def __init__(self, proxy: ProxyCore, send: SendClient) -> None:
        self._proxy = proxy
        self._send_client = send
        self._called: set[ProxyClient] = set()
        """Clients whose turn has come."""
        self._called_at = proxy.now
        self._passed = 0

    def _candidates(self) -> list[ProxyClient]:
        """Return the clients that can be passed. The keys of a TLS connection cannot leave this process."""
        clients = self._proxy.clients
        return [each for each in clients if isinstance(each, ProxyClient) and not each.socket.has_tls]

    @property
    def is_over(self) -> bool:
        """Whether no client is left to pass, or the rest has had more time than a failover may take."""
        is_late = self._proxy.now - self._called_at > self._proxy.options.failover_timeout_s + 1
        return is_late or not self._candidates()

    def call_next(self) -> None:
        """Let the next clients leave, each as soon as it can."""
        if not may_continue(self._proxy, self._called_at):  # a blocked client needs a link here, too
            return
        waiting = [each for each in self._candidates() if each not in self._called]
        # Subscribers go last. A SUBSCRIBE that had to wait for new links could be overtaken by a write that
        # the old proxy sends (`subscribe_order`). So do the targets of CLIENT TRACKING REDIRECT: a client
        # whose target has left must follow immediately, because only the new proxy can empty its cache.
        waiting.sort(key=lambda each: each.has_subscribed or each.is_subscriber or each.is_target)
        for client in waiting[:AT_ONCE]:
            self._called.add(client)
            self._called_at = self._proxy.now
            client.passage.offer(self._send)
            self._proxy.guard(client, client.advance)

    def _send(self, socket: ClientSocket, passed: bytes) -> bool:
        is_sent = self._send_client(socket, passed)
        self._passed += is_sent
        return is_sent

    def end(self, refusal: str = "") -> None:
        """Keep the remaining clients, and log why. `refusal` says why the new proxy takes no more."""
        for client in self._called:
            client.passage.offer(None)
        reasons = Counter[str]()
        for each in self._proxy.clients:
            if not isinstance(each, ProxyClient):
                reasons["they are relayed to another server"] += 1
            elif each.socket.has_tls:
                reasons["they use TLS"] += 1
            else:
                reasons[refusal or "they did not come to rest in time"] += 1
        log.info("passed %d clients to the new proxy", self._passed)
        for reason, count in reasons.items():
            log.warning("closing %d clients instead of passing them, because %s", count, reason)
