"""Link: a connection to a node's client port, and the network through which the proxy makes it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, Protocol, TypeAlias, cast

import hiredis

from ironkv.proxy.splitter import Splitter
from ironkv.state.commands.table import Args

HOLD_MAX: Final = 1 << 20
"""Bytes of an incomplete reply from which it is passed on in parts."""
COUNTED_MAX: Final = 64 << 10
"""Maximum bytes of a chunk that is offered whole. A larger one seldom ends with a reply."""

Then: TypeAlias = Callable[[bytes], None]
"""Receives the encoded reply to a request of the proxy itself."""


class Address(NamedTuple):
    """Client port of a node."""

    host: str
    port: int
    node: str = ""
    """Id of the node, if a member has named it. The node's certificate may be for the id."""

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Network(Protocol):
    """All that the proxy needs of the world."""

    def now(self) -> float:
        """Return the time of a steady clock, in seconds."""

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None: ...

    def connect(self, address: Address, protocol: asyncio.Protocol) -> None:
        """Connect in the background. A failure is reported through `connection_lost` alone."""


class Receiver:
    """Owner of a link. Its methods do nothing until they are overridden."""

    __slots__ = ()

    def is_push(self, wire: bytes) -> bool:
        """Return whether this is a message, and so no reply to a request of `Link.ask`."""
        return wire[0] == 0x3E  # >

    def on_whole(self, data: bytes, splitter: Splitter) -> bool:
        """Take a chunk that begins with a reply, in place of all other calls. Return False to decline."""
        return False

    def on_reply(self, wire: bytes) -> None:
        """Handle a message, or a reply to a request of `Link.write`."""

    def takes_parts(self) -> bool:
        """Return whether the next reply may come in parts."""
        return False

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        """Handle a part of a large reply."""

    def on_chunk_end(self, size: int) -> None:
        """Continue after all replies of a chunk of `size` bytes."""

    def on_lost(self, error: Exception | None) -> None:
        """Handle the end of the link, unless the owner has ended it."""


_NOBODY: Final = Receiver()


def encode(requests: Iterable[Args]) -> bytes:
    return b"".join(map(hiredis.pack_command, map(tuple, requests)))  # type: ignore[arg-type]


class Link(asyncio.Protocol):
    """Connection to a node. Requests may be written at once, and wait until it is made."""

    __slots__ = (
        "_asked", "_early", "_is_in_parts", "_is_paused", "_receiver", "_splitter", "_transport", "is_ended"
    )  # fmt: skip

    def __init__(self, network: Network, address: Address, receiver: Receiver) -> None:
        self._receiver = receiver
        self._transport: asyncio.Transport | None = None
        self._early: list[bytes] = []
        """Requests that wait for the connection."""
        self._splitter = Splitter()
        self._asked: Then | None = None
        """Callback of the open call of `ask`."""
        self._is_in_parts = self._is_paused = False
        self.is_ended = False
        """Whether `end_requests` has half-closed it."""
        network.connect(address, self)

    @property
    def memory(self) -> int:
        """Bytes in its buffers."""
        return self._splitter.held + (self._transport.get_write_buffer_size() if self._transport else 0)

    def ask(self, request: Args, then: Then) -> None:
        """Send one request of the proxy itself. No other request may be in flight.

        There is no way to ask for several at once, because a node may refuse the first and run the others.
        """
        self._asked = then
        self.write(encode([request]))

    def write(self, data: bytes) -> None:
        if self._transport is None:
            self._early.append(data)
        else:
            self._transport.write(data)

    def end_requests(self) -> bool:
        """Tell the node that no more requests come. Return False if the connection cannot be half-closed."""
        if self._transport is None or not self._transport.can_write_eof():
            return False
        if not self.is_ended:
            self.is_ended = True
            self._transport.write_eof()
        return True

    def pause(self) -> None:
        if self._transport is not None and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()

    def resume(self) -> None:
        if self._transport is not None and self._is_paused:
            self._is_paused = False
            self._transport.resume_reading()

    def abort(self) -> None:
        """End the link. No callback follows."""
        transport = self._transport
        self._transport = None
        self._receiver = _NOBODY
        self._asked = None
        if transport is not None:
            transport.abort()

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._receiver is _NOBODY:
            self.abort()
        elif self._early:
            self._transport.write(b"".join(self._early))
        self._early.clear()

    def connection_lost(self, exc: Exception | None) -> None:
        receiver = self._receiver
        self._transport = None
        self.abort()
        receiver.on_lost(exc)

    def data_received(self, data: bytes) -> None:
        splitter = self._splitter
        may_be_whole = not (self._asked or splitter.is_inside) and len(data) <= COUNTED_MAX
        if may_be_whole and self._receiver.on_whole(data, splitter):
            return
        try:
            replies = splitter.feed(data)
        except ValueError:
            receiver = self._receiver
            self.abort()
            receiver.on_lost(OSError("this is not the client port of a node"))
            return
        receiver = self._receiver
        for wire in replies:
            self._deliver(wire)
        if splitter.held and (self._is_in_parts or self._begins_parts()):
            self._is_in_parts = True
            self._receiver.on_part(splitter.take(), is_last=False)
        receiver.on_chunk_end(len(data))

    def _begins_parts(self) -> bool:
        splitter = self._splitter
        if splitter.held < HOLD_MAX or self._asked or splitter.first_byte in b">-+":
            return False
        return self._receiver.takes_parts()

    def _deliver(self, wire: bytes) -> None:
        if self._is_in_parts:
            self._is_in_parts = False
            self._receiver.on_part(wire, is_last=True)
        elif self._asked and not self._receiver.is_push(wire):
            then = self._asked
            self._asked = None
            then(wire)
        else:
            self._receiver.on_reply(wire)
