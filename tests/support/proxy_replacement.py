"""The replacement of a proxy in virtual time: all but the Unix socket between the two processes."""

from collections.abc import Callable
from typing import Any

from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.client.passed_client import decode_client
from ironkv.proxy.core import TICK_S, ProxyCore
from ironkv.proxy.handover import Handover
from tests.support.virtual_proxy import VirtualProxy


def continue_in(proxy: ProxyCore, end: Any, passed: bytes) -> ProxyClient:
    """Let a proxy serve a connection whose reading is paused."""
    client = ProxyClient.passed(proxy, ClientSocket, decode_client(passed))
    end.set_protocol(client.socket)
    end.resume_reading()
    client.socket.connection_made(end)
    return client


class Replacement:
    """A running proxy, and a new one that has found the leader. No client has had its turn yet."""

    def __init__(self, old: VirtualProxy, new: VirtualProxy | None = None) -> None:
        self.old = old
        self.new = new or VirtualProxy(old.cluster)
        self.handover = Handover(old.proxy, self._send)
        self.passed: list[bytes] = []
        self.takes_clients = True
        self.on_the_way: Callable[[], object] = lambda: None
        """Called when a client has left the old proxy, and has not reached the new one."""
        self._sent: list[tuple[Any, bytes]] = []

    def _send(self, socket: ClientSocket, passed: bytes) -> bool:
        if self.takes_clients:
            socket.transport.pause_reading()
            self.passed.append(passed)
            self._sent.append((socket.transport, passed))
        return self.takes_clients

    def step(self) -> None:
        """Let one tick pass."""
        if not self.new.proxy.links.has_backlog:
            self.handover.call_next()
        self.old.cluster.advance(1000 * TICK_S)
        while self._sent:
            self.on_the_way()
            continue_in(self.new.proxy, *self._sent.pop(0))

    def finish(self) -> VirtualProxy:
        """Pass the clients, close the others, and stop the old proxy."""
        while self._sent or not self.handover.is_over:
            self.step()
        self.handover.end()
        self.old.proxy.drain()
        self.old.cluster.advance(300)
        self.old.proxy.stop()
        self.old.cluster.settle()
        assert not self.old.proxy.internal_errors.first
        assert not self.new.proxy.internal_errors.first
        return self.new


def replace(old: VirtualProxy) -> VirtualProxy:
    return Replacement(old).finish()
