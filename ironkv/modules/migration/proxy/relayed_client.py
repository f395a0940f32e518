"""Relayed client: passes the bytes of one connection to the source and back, without parsing them.

Only requests need the lease. Replies always pass, so even a proxy that wakes up after the switch delivers the
replies to the writes that the source has executed. Nothing is ever sent twice.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple, cast

from ironkv.modules.migration.proxy.route import Destination, Route
from ironkv.proxy.client import TOO_MANY_CLIENTS
from ironkv.proxy.client_socket import peer_of, tune
from ironkv.proxy.core import STEP_MAX_S, ProxyCore
from ironkv.proxy.frontend import Serve
from ironkv.proxy.link import NodeAddress, ProxyNetwork
from ironkv.proxy.replies import DENIED

BUFFER_MAX: Final = 64 << 10
"""Bytes in a buffer from which the proxy stops reading what fills that buffer."""
QUIET_S: Final = STEP_MAX_S + 0.05
"""Seconds of silence after which the source is taken to owe no reply.

This is more than one tick can add, so a proxy that was frozen reads its sockets before it closes them.
"""
FINISH_MAX_S: Final = 5.0
"""Maximum seconds of waiting for that silence, which a subscriber may never get. A slow reader gets more."""
LINGER_S: Final = 1.0
"""Seconds for which a client may go on sending after its last reply. A reset could discard that reply."""


class RelayContext(NamedTuple):
    """What all relayed clients of a proxy share."""

    proxy: ProxyCore
    route: Route
    network: ProxyNetwork
    """The network that leads to the source."""
    serve: Serve
    hurry: Callable[[], None]
    """Asks the leader for a lease soon."""


class _SourceConnection(asyncio.Protocol):
    """A client's connection to the source. With `checks_password`, it first asks if a login is needed."""

    def __init__(self, client: RelayedClient, address: NodeAddress, *, checks_password: bool) -> None:
        self._client = client
        self.address = address
        self.transport: asyncio.Transport | None = None
        self.is_ready = False
        self.is_full = False
        self._checks_password = checks_password
        self._line = b""
        self._is_closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(high=BUFFER_MAX)
        if self._is_closed:
            self.transport.abort()
        elif self._checks_password:
            self.transport.write(b"*1\r\n$4\r\nPING\r\n")
        else:
            self._begin()

    def _begin(self) -> None:
        self.is_ready = True
        self._client.advance()

    def data_received(self, data: bytes) -> None:
        if self._is_closed:
            return
        if self.is_ready:
            self._client.deliver(data)
            return
        self._line += data
        if b"\n" in self._line or len(self._line) > BUFFER_MAX:
            if self._line.startswith(b"-NOAUTH"):
                self._begin()
            else:
                self._client.reject(self._line if self._line.startswith(TOO_MANY_CLIENTS) else DENIED)

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self._client.advance()

    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = None
        if self.is_ready:
            self._client.close()
        elif not self._is_closed:
            self._client.reject(_error(f"cannot reach the source: {exc or 'connection closed'}"))

    def close(self) -> None:
        self._is_closed = True
        if self.transport is not None:
            self.transport.abort()
            self.transport = None


def _error(text: str) -> bytes:
    return f"-MASTERDOWN the proxy {' '.join(text.split())}\r\n".encode()


class RelayedClient(asyncio.Protocol):
    """A client that the cluster does not serve. Implements `ServedClient`, which documents its methods."""

    _transport: asyncio.Transport
    slow_s = 0.0

    def __init__(self, context: RelayContext) -> None:
        self._context = context
        self._proxy = context.proxy
        self.address = ""
        self._is_local = False
        self._source: _SourceConnection | None = None
        """None until the first bytes may pass. Until then, the cluster can still take the connection."""
        self._held: deque[tuple[int, bytes]] = deque()
        """Chunks that wait for a lease or for the source, each with `Route.questions` at its arrival."""
        self._held_bytes = 0
        self._is_reading = True
        self._is_slow = False
        self._ended_at: float | None = None
        """Time at which the client ended its input, until the source is told."""
        self._has_ended = False
        self._finished_at: float | None = None
        """Time since which requests are dropped."""
        self._active_at = 0.0
        """Last time at which replies were on their way."""
        self._is_closed = False

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=BUFFER_MAX)
        tune(transport)
        self.address, self._is_local = peer_of(transport)
        if self._proxy.admit(self):
            self.advance()
        else:
            self.reject(TOO_MANY_CLIENTS)

    def data_received(self, data: bytes) -> None:
        if self._finished_at is None:
            self._held.append((self._context.route.questions, data))
            self._held_bytes += len(data)
            self.advance()
            self._proxy.grew(len(data))

    def eof_received(self) -> bool:
        self._has_ended = True
        self._ended_at = self._proxy.now
        self.advance()
        return not self._is_closed and self._transport.can_write_eof()  # TLS has no half-close

    def pause_writing(self) -> None:
        self._is_slow = True
        if self._source is not None and self._source.transport is not None:
            self._source.transport.pause_reading()

    def resume_writing(self) -> None:
        self._is_slow = False
        self._active_at = self._proxy.now
        if self._source is not None and self._source.transport is not None:
            self._source.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self._close_source()
        self._proxy.forget(self, 0)

    # -- relaying

    def advance(self) -> None:
        """Do what the route requires, and pass on the requests that may pass."""
        route = self._context.route
        source = self._source
        if self._finished_at is not None:
            return
        if source is None:
            self._begin()
        elif route.destination is not Destination.SOURCE or source.address != route.primary:
            self.finish()
        elif source.is_ready and source.transport is not None:
            self._pass_on(source.transport)
        self._wait_for_more()

    def _wait_for_more(self) -> None:
        """Apply back pressure, and arrange the next look at requests that are held."""
        if self._finished_at is not None:
            return
        is_full = self._source is not None and self._source.is_full
        self._set_reading(not is_full and self._held_bytes < BUFFER_MAX)
        if self._held:
            self._proxy.wait_for_tick(self)
        # A client that has given up waiting may have sent its write again elsewhere, or will not read what
        # its BLPOP takes. So the requests that it has left behind must not run later.
        if self._ended_at is not None and (not self._held or self._proxy.now - self._ended_at >= QUIET_S):
            self.finish()

    def _begin(self) -> None:
        context = self._context
        route = context.route
        if route.destination is Destination.CLUSTER:
            self._hand_over()
        elif route.destination is Destination.NOBODY:
            self.reject(_error(f"does not relay: {route.refusal}"))
        elif route.destination is Destination.SOURCE and route.source_problem:
            self.reject(_error("does not know the source's primary: no Sentinel answers"))
        elif route.primary is not None and self._may_pass():
            # The source sees only the proxy's address, so its own protected mode cannot stop this client.
            is_protected = self._proxy.options.protected_mode and not self._is_local
            self._source = _SourceConnection(self, route.primary, checks_password=is_protected)
            context.network.connect(route.primary, self._source)

    def _may_pass(self) -> bool:
        """Return whether there is a chunk that may go to the source. If one must wait, ask for a lease."""
        if not self._held:
            return False
        if self._context.route.may_pass(self._held[0][0], self._proxy.network.now()):
            return True
        self._context.hurry()
        return False

    def _pass_on(self, source: asyncio.Transport) -> None:
        while self._may_pass():
            _, data = self._held.popleft()
            self._held_bytes -= len(data)
            source.write(data)
        if self._ended_at is not None and not self._held and source.can_write_eof():
            self._ended_at = None
            source.write_eof()

    def deliver(self, data: bytes) -> None:
        """Send bytes of the source to the client."""
        self._active_at = self._proxy.now
        self._transport.write(data)

    def _set_reading(self, is_wanted: bool) -> None:
        if is_wanted != self._is_reading and not self._has_ended:
            self._is_reading = is_wanted
            if is_wanted:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _hand_over(self) -> None:
        """Let the cluster serve this connection, of which the source has seen nothing."""
        data = b"".join(data for _, data in self._held)
        self._drop_requests()
        self._proxy.forget(self, 0)
        self._proxy.statistics.connections -= 1  # it is about to be counted again
        protocol = self._context.serve()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if data:
            protocol.data_received(data)
        if self._has_ended and not protocol.eof_received():
            self._transport.close()

    # -- the end

    def _drop_requests(self) -> None:
        """Go on reading only to discard. A client that is stuck in a large send reads no replies."""
        self._finished_at = self._active_at = self._proxy.now
        self._held.clear()
        self._held_bytes = 0
        self._set_reading(True)

    def finish(self) -> None:
        if self._finished_at is not None:
            return
        if self._source is None or not self._source.is_ready:
            self.close()
        else:
            # A half-close would be no way to get the last replies: Redis then drops its unsent output.
            self._drop_requests()
            self._proxy.wait_for_tick(self)

    def on_tick(self) -> None:
        now = self._proxy.now
        if self not in self._proxy.clients:
            return
        if self._finished_at is None:
            self.advance()
            return
        self._proxy.wait_for_tick(self)
        if self._is_slow or (self._is_closed and self._transport.get_write_buffer_size()):
            self._finished_at = self._active_at = now
        elif self._is_closed:
            if now - self._active_at >= LINGER_S:
                self._transport.close()
        elif now - self._active_at >= QUIET_S or now - self._finished_at >= FINISH_MAX_S:
            self.close()

    def reject(self, error: bytes) -> None:
        """Close a connection of which the source has executed nothing."""
        self._proxy.statistics.rejected_connections += 1
        self.close(error)

    def close(self, last: bytes = b"") -> None:
        if self._is_closed:
            return
        self._drop_requests()
        self._close_source()
        if last:
            self._transport.write(last)
        if self in self._proxy.clients and not self._has_ended and self._transport.can_write_eof():
            self._transport.write_eof()
            self._proxy.wait_for_tick(self)
        else:
            self._transport.close()

    def _close_source(self) -> None:
        self._is_closed = True
        if self._source is not None:
            self._source.close()

    def evict(self) -> None:
        self._proxy.statistics.evicted_clients += 1
        self._drop_requests()
        self.connection_lost(None)
        self._transport.abort()

    # -- the rest of `ServedClient`

    @property
    def memory(self) -> int:
        size = self._held_bytes + self._transport.get_write_buffer_size()
        if self._source is not None and self._source.transport is not None:
            size += self._source.transport.get_write_buffer_size()
        return size

    def reconnect(self) -> None:
        """Do nothing: only clients of the cluster have links to it."""

    become_target = invalidate = reconnect
