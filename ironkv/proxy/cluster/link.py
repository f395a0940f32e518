"""A *link*: a connection from the proxy to a node's client port. Also the network interface that opens links.

A link splits the incoming bytes into replies, and passes them to its *owner* (`LinkOwner`). A *chunk* is the
data from one read of the socket.

A link always ends with a TCP reset, even if the proxy is killed. After an ordinary close, the kernel would
keep retransmitting the requests of a client that has left. A `SET k old` could then arrive long after a
network failure, and replace a newer value. A reset also avoids TIME_WAIT, with which an application that
connects for each request would use up the proxy's local ports.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple, Protocol, cast

from ironkv.proxy.cluster.large_requests import are_large, encode_in_pieces
from ironkv.proxy.replies import PUSH
from ironkv.resp.replies import encode as encode_reply
from ironkv.resp.spans import ReplySplitter
from ironkv.state.commands.table import Args
from ironkv.system.failures import FailureLog, reason_of
from ironkv.system.hangup import reset_on_close
from ironkv.system.keepalive import send_probes, unacknowledged_s

BUFFERED_MAX: Final = 1 << 20
"""Bytes of an incomplete reply from which it is passed on in parts, instead of being collected in memory."""
PRESSED_MAX: Final = 16 << 10
"""Replaces `BUFFERED_MAX` while the proxy is short of memory, as with 1,000 large replies at once."""
COUNTED_MAX: Final = 64 << 10
"""Maximum bytes of a chunk that is offered to `LinkOwner.take_chunk`. Larger ones seldom end with a reply."""
IDLE_PROBES: Final = (range(10, 15), 2, 6)
"""TCP keepalive of an idle link: (idle seconds, seconds between probes, number of probes).

A firewall that forgets connections after 30 s keeps such a link, and a dead link is closed within 26 s.
"""
WAITING_PROBES: Final = (range(2, 4), 1, 5)
"""Keepalive settings of a link that waits for a reply.

A dead link is closed within 8 s, which leaves time to resume the request.
"""

type Wire = bytes | Iterator[bytes]
"""Encoded requests: as a whole, or in pieces that are made when the node is ready for them."""
type OnReply = Callable[[bytes], None]
"""Receives the encoded reply to a request of the proxy itself."""


class NodeAddress(NamedTuple):
    """Address of a node's client port."""

    host: str
    port: int
    node: str = ""
    """Id of the node, if the address is from a list of members. Its certificate may be for this id."""
    ip: str = ""
    """IP address at which the leader tracker is connected to the node. A link to it needs no lookup."""

    def __str__(self) -> str:
        if ":" in self.host:
            return f"[{self.host}]:{self.port}"
        return f"{self.host}:{self.port}"


class ProxyNetwork(Protocol):
    """The proxy's only access to clocks, timers and outgoing connections. Tests supply a virtual one."""

    failures: FailureLog
    """Why links have failed before their first reply. The target is the address, as `HOST:PORT`."""

    def now(self) -> float:
        """Return the time of a monotonic clock, in seconds."""

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        """Call `work` after `delay_s` seconds, and never from within this call."""

    def connect(self, address: NodeAddress, protocol: NodeLink) -> None:
        """Connect in the background. A failure calls `connection_lost`, without `connection_made`."""


class LinkOwner:
    """Receiver of all that arrives on a link. By default, everything is ignored."""

    __slots__ = ()

    def on_connected(self) -> None:
        """Note that the connection is made, so that the node can begin to answer."""

    def is_push(self, wire: bytes) -> bool:
        """Return whether `wire` is a message, which must not be taken for the reply to `NodeLink.ask`."""
        return wire[0] == PUSH

    def take_chunk(self, data: bytes) -> bool:
        """Try to handle a whole chunk without splitting it, as a fast path. Return whether that succeeded.

        The chunk begins at the start of a reply. After False, the link splits the chunk, and calls `on_reply`
        for each reply. After True, no other method is called for this chunk.
        """
        return False

    def on_reply(self, wire: bytes) -> None:
        """Handle a message, or the reply to a request that was sent with `NodeLink.write`."""

    @property
    def is_short_of_memory(self) -> bool:
        """Whether a reply is to be passed on in parts from `PRESSED_MAX` instead of `BUFFERED_MAX` bytes."""
        return False

    def takes_parts(self) -> bool:
        """Return whether the next reply may be passed to `on_part` before it is complete."""
        return False

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        """Handle a part of a large reply."""

    def on_chunk_end(self, size: int) -> None:
        """Continue, now that all replies in a chunk of `size` bytes are handled."""

    def on_lost(self, error: Exception | None) -> None:
        """Handle the end of the link. `error` is None after an orderly close. `abort` does not call this."""


_NOBODY: Final = LinkOwner()
"""Owner of a closed link. An owner that aborts a link in the middle of a chunk must not get the rest."""

_TABULATED: Final = 32
"""Number of words from which a request has no entry in `_ARRAY_HEADERS`."""
_ARRAY_HEADERS: Final = [b"*%d" % count for count in range(_TABULATED)]
_STRING_HEADERS: Final = [b"\r\n$%d\r\n" % size for size in range(4096)]
"""Bytes between the previous word, or the header of the array, and a word of each length."""


def encode(requests: Iterable[Args]) -> bytes:
    """Encode requests in RESP.

    Every request passes through this function, so it is optimized: its loop takes a third of the time that
    hiredis needs. A request with many arguments is encoded like a reply that is a list of strings, in bulk.
    """
    parts = []
    for args in requests:
        if len(args) >= _TABULATED:
            parts.append(encode_reply(args))
            continue
        parts.append(_ARRAY_HEADERS[len(args)])
        for word in args:
            try:
                parts.append(_STRING_HEADERS[len(word)])
            except IndexError:
                parts.append(b"\r\n$%d\r\n" % len(word))
            parts.append(word)
        parts.append(b"\r\n")
    return b"".join(parts)


def encode_any(requests: list[Args]) -> Wire:
    """Encode requests that may be too large to be held twice (`large_requests`)."""
    return encode_in_pieces(requests) if are_large(requests) else encode(requests)


class NodeLink(asyncio.Protocol):
    """Connection to a node. Requests can be written at once, and are sent when the connection is made."""

    __slots__ = (
        "_address", "_asked", "_failures", "_has_replied", "_is_full", "_is_in_parts", "_is_paused",
        "_is_waiting", "_network", "_owner", "_splitter", "_transport", "_unsent", "accepts_stale", "failure",
        "ip", "is_ended", "is_resolving", "is_stale",
    )  # fmt: skip

    def __init__(
        self,
        network: ProxyNetwork,
        address: NodeAddress,
        owner: LinkOwner,
        *,
        accepts_stale: bool = False,
    ) -> None:
        self.accepts_stale = accepts_stale
        """Whether the owner checks who answers, so that a stale address will do (`system.resolver`)."""
        self.ip = ""
        """IP address that the network has found for the host name; empty if there was none to look up."""
        self.is_resolving = False
        """Whether the network is still looking up the host name."""
        self.is_stale = False
        """Whether `ip` was a stale address."""
        self.failure = ""
        """Why the link has failed before its first reply; empty if it has not."""
        self._failures = network.failures
        self._address = address
        self._has_replied = False
        self._owner = owner
        self._transport: asyncio.Transport | None = None
        self._network = network
        self._unsent: Iterator[bytes] | None = None
        """Requests that wait for the connection to be made, or for the node to read; None if none do."""
        self._is_full = False
        """Whether the transport's write buffer is above its limit."""
        self._splitter = ReplySplitter()
        self._asked: OnReply | None = None
        """Function that waits for the reply to `ask`."""
        self._is_in_parts = False
        """Whether the owner has got a part of the incomplete reply."""
        self._is_paused = False
        self._is_waiting = False
        """Whether the connection has `WAITING_PROBES`."""
        self.is_ended = False
        """Whether `end_requests` has half-closed the connection."""
        self._open(network, address)

    def _open(self, network: ProxyNetwork, address: NodeAddress) -> None:
        """Begin to connect. The link of a client waits for its turn instead (`link_queue.QueuedLink`)."""
        network.connect(address, self)

    @property
    def memory(self) -> int:
        """Bytes of the incomplete reply and of the unsent requests."""
        if self._transport is None:
            return self._splitter.buffered_bytes
        return self._splitter.buffered_bytes + self._transport.get_write_buffer_size()

    @property
    def is_paused(self) -> bool:
        return self._is_paused

    @property
    def is_amid_large_reply(self) -> bool:
        return self._is_in_parts or self._splitter.buffered_bytes >= PRESSED_MAX

    @property
    def is_aborted(self) -> bool:
        return self._owner is _NOBODY

    def ask(self, request: Collection[bytes], then: OnReply) -> None:
        """Send one of the proxy's own requests, and pass its reply to `then` instead of to the link's owner.

        No other request may be in flight on the link. There is deliberately no way to pipeline such requests,
        because a node could reject the first one and still run the others.
        """
        self._asked = then
        self.write(encode([request]) if isinstance(request, list) else encode_in_pieces([request]))

    def write(self, data: Wire) -> None:
        """Send encoded requests, whose replies go to the owner."""
        if isinstance(data, bytes):
            if self._transport is not None and self._unsent is None:
                self._transport.write(data)
                return
            data = iter([data])
        self._unsent = data if self._unsent is None else chain(self._unsent, data)
        self._write_unsent()

    def _write_unsent(self) -> None:
        """Pass pieces to the transport until its buffer is full."""
        while self._unsent is not None and self._transport is not None and not self._is_full:
            if self._transport.is_closing():  # it drops all writes, and `connection_lost` follows
                return
            piece = next(self._unsent, None)
            if piece is not None:
                self._transport.write(piece)
                continue
            self._unsent = None
            if self.is_ended:
                self._transport.write_eof()

    def end_requests(self) -> bool:
        """Half-close the connection. Return False if that is impossible, as it is with TLS."""
        if self._transport is None or not self._transport.can_write_eof():
            return False
        if not self.is_ended:
            self.is_ended = True
            if self._unsent is None:
                self._transport.write_eof()
        return True

    def pause(self) -> None:
        """Stop reading, so that further replies wait at the node and under its limits."""
        if self._transport is not None and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()

    def resume(self) -> None:
        """Read again after `pause`."""
        if self._transport is not None and self._is_paused:
            self._is_paused = False
            self._transport.resume_reading()

    def abort(self) -> None:
        """Close the link immediately, and discard what the node has not received. The owner gets no calls."""
        transport = self._transport
        self._transport = None
        self._owner = _NOBODY
        self._asked = None
        self._unsent = None
        if transport is not None:
            transport.abort()

    def abort_later(self, delay_s: float) -> None:
        """Keep the connection open for some time, and ignore all that arrives. The owner gets no calls."""
        self._owner = _NOBODY
        self._asked = None
        self._network.call_later(delay_s, self.abort)

    def set_waiting(self, is_waiting: bool) -> None:
        """Let the kernel probe the node often while the link waits for a reply, and seldom otherwise."""
        if self._transport is not None and is_waiting != self._is_waiting:
            self._is_waiting = is_waiting
            send_probes(self._transport, *(WAITING_PROBES if is_waiting else IDLE_PROBES))

    @property
    def unacknowledged_s(self) -> float:
        """Seconds for which the node's machine has not acknowledged the data that was sent; usually 0."""
        if self._transport is None:
            return 0.0
        return unacknowledged_s(self._transport)

    def fail_as_dead(self) -> None:
        """Fail the link, because its data does not reach the node. This calls `on_lost`."""
        reason = "the node does not acknowledge the data on a connection; check firewalls and the MTU"
        self._failures.add(str(self._address), f"lost a connection to {self._address}: {reason}")
        self._fail(TimeoutError(reason))

    def time_out(self) -> None:
        """Fail the link, because the node has been silent for too long. This calls `on_lost`."""
        reason = "no answer"
        if self.is_resolving:
            reason = f"DNS has not answered for {self._address.host}"
        elif self._transport is None:
            reason = "timed out"
        self._fail(TimeoutError(reason))

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        reset_on_close(transport)
        if self.is_aborted:  # while it was connecting
            self.abort()
        else:
            send_probes(transport, *IDLE_PROBES)
            self._write_unsent()
        self._owner.on_connected()

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        if self._unsent is not None:  # a transport may call this from within `write`
            self._network.call_later(0, self._write_unsent)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._fail(exc)

    def _fail(self, error: Exception | None) -> None:
        if not (self._has_replied or self.is_aborted):
            # With TLS 1.3, a node rejects the proxy's certificate only after the handshake seems complete.
            self.failure = "it closed the connection without a reply; check the TLS settings and its log"
            if error is not None and not isinstance(error, ConnectionResetError):
                self.failure = reason_of(error)
            self._failures.add(str(self._address), f"cannot connect to {self._address}: {self.failure}")
        owner = self._owner
        self.abort()
        owner.on_lost(error)

    def data_received(self, data: bytes) -> None:
        splitter = self._splitter
        may_be_whole = not (self._asked or splitter.is_inside) and len(data) <= COUNTED_MAX
        if may_be_whole and self._owner.take_chunk(data):
            return
        try:
            replies = splitter.split(data)
        except ValueError:
            self._fail(OSError("this is not the client port of a node"))
            return
        self._has_replied = True
        # Even if a reply makes the owner abort the link, the owner needs `on_chunk_end` to flush its output.
        owner = self._owner
        for wire in replies:
            self._deliver(wire)
        if splitter.buffered_bytes and (self._is_in_parts or self._begins_parts()):
            self._is_in_parts = True
            self._owner.on_part(splitter.take(), is_last=False)
        owner.on_chunk_end(len(data))

    def _begins_parts(self) -> bool:
        """Return whether to pass on the incomplete reply in parts. The proxy reads some kinds only whole."""
        splitter = self._splitter
        buffered_max = min(PRESSED_MAX, BUFFERED_MAX) if self._owner.is_short_of_memory else BUFFERED_MAX
        if splitter.buffered_bytes < buffered_max or self._asked:
            return False
        if splitter.first_byte in b">-+":  # a push, an error or a status
            return False
        return self._owner.takes_parts()

    def _deliver(self, wire: bytes) -> None:
        """Hand over a complete reply, or the rest of one whose beginning the owner already has."""
        if self._is_in_parts:
            self._is_in_parts = False
            self._owner.on_part(wire, is_last=True)
        elif self._asked and not self._owner.is_push(wire):
            then = self._asked
            self._asked = None
            then(wire)
        else:
            self._owner.on_reply(wire)
