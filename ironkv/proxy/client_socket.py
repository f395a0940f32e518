"""Client socket: the connection to an application, with its buffers and their limits.

Requests stay unparsed until their turn. The proxy stops reading a client that is far ahead, and stops reading
the leader for a client that does not read. A client that sends a whole pipeline before it reads any reply
would then wait for ever. So the proxy reads on while a client makes no progress, as far as the memory allows.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections import deque
from ipaddress import ip_address
from typing import Final, Protocol, cast

from ironkv.proxy.proxy import Proxy
from ironkv.resp.parser import Parser
from ironkv.state.commands.table import Args

log = logging.getLogger(__name__)

CHUNK_MAX: Final = 128 << 10
"""Bytes up to which received chunks are joined. The requests of one chunk usually form one run."""
INPUT_MAX: Final = 256 << 10
"""Unparsed bytes at which the proxy stops reading a client."""
OUTPUT_MAX: Final = 256 << 10
"""Unsent bytes at which the proxy stops reading the leader's replies for a client."""
STEP_BYTES: Final = 8 << 20
"""Further bytes that it reads from a client that has made no progress for `STALL_S`."""
STALL_S: Final = 0.1
LINGER_S: Final = 10.0
"""Seconds in which a closed connection must take its last replies."""


class PartialReply:
    """A large reply of which the client has a part.

    If the leader is lost, the next one sends the reply from its beginning. The client gets the rest if that
    beginning is the same.
    """

    __slots__ = ("_digest", "_hash", "_position", "_sent")

    def __init__(self) -> None:
        self._sent = self._position = 0
        """Bytes that the client has, and that the present link has delivered."""
        self._hash = hashlib.sha256()
        self._digest = b""

    @property
    def is_behind(self) -> bool:
        return self._position < self._sent

    def restart(self) -> None:
        if not self.is_behind:
            self._digest = self._hash.digest()
        self._position, self._hash = 0, hashlib.sha256()

    def add(self, data: bytes) -> bytes | None:
        """Return the bytes that are new to the client, or None if the reply has changed."""
        known = self._sent - self._position
        self._position += len(data)
        if known:
            self._hash.update(data[:known])
            if len(data) >= known and self._hash.digest() != self._digest:
                return None
            data = data[known:]
        self._hash.update(data)
        self._sent += len(data)
        return data


class SocketOwner(Protocol):
    """The client to which a socket belongs."""

    @property
    def is_blocked(self) -> bool:
        """Whether the client waits for the reply to a blocking command."""

    @property
    def memory(self) -> int:
        """Approximate bytes that the client holds, including those of the socket."""

    def on_open(self) -> None:
        """Accept or reject the new connection."""

    def take_input(self, data: bytes) -> bool:
        """Look at a chunk on arrival. Return True if it is handled, so that the socket need not keep it."""

    def advance(self) -> None:
        """Continue, because there is new input, the input has ended, or the output has drained."""

    def wait_for_tick(self) -> None:
        """Have `ClientSocket.watch_progress` called at the next tick."""

    def on_close(self) -> None:
        """Release what the client holds. This is called once."""


class ClientSocket(asyncio.Protocol):
    """Socket of an application."""

    __slots__ = (
        "_input", "_input_bytes", "_input_max", "_is_reading", "_out", "_progress", "_progress_at", "_pushes",
        "_transport", "address", "closing", "ending", "is_half_closed", "is_local", "is_slow", "owner",
        "parser", "partial", "proxy",
    )  # fmt: skip

    _transport: asyncio.Transport

    def __init__(self, proxy: Proxy, owner: SocketOwner) -> None:
        self.proxy = proxy
        self.owner = owner
        self.parser = Parser()
        self.parser.trusted = False
        self.address = ""
        self.is_local = True
        self.ending = False
        """Whether no more requests will arrive. The connection closes after the last reply."""
        self.is_half_closed = False
        """Whether the client itself has ended its input. It may still read, or it may have left."""
        self.closing = False
        self.is_slow = False
        """Whether the client has `OUTPUT_MAX` bytes to read."""
        self.partial: PartialReply | None = None
        self._input: deque[bytes] = deque()
        self._input_bytes = 0
        self._input_max = INPUT_MAX
        self._is_reading = True
        self._progress = (0, 0)
        """Unparsed and unsent bytes at their last change while the client was not read."""
        self._progress_at = 0.0
        self._out: list[bytes] = []
        self._pushes: list[bytes] = []
        """Messages that wait for the end of the partial reply."""

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=OUTPUT_MAX)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            ip = ip_address(peer[0].partition("%")[0])
            self.address = f"{peer[0]}:{peer[1]}"
            self.is_local = (getattr(ip, "ipv4_mapped", None) or ip).is_loopback
        else:  # a peer that has already left has no name
            self.address = "the Unix socket"
            self.is_local = peer is not None
        self.owner.on_open()

    def data_received(self, data: bytes) -> None:
        if self.owner.take_input(data) or self.closing or self.ending:
            return
        chunks = self._input
        if chunks and len(chunks[-1]) + len(data) <= CHUNK_MAX:
            chunks[-1] += data
        else:
            chunks.append(data)
        self._input_bytes += len(data)
        self.owner.advance()
        if self._input_bytes >= self._input_max and self._is_reading and not self.closing:
            self._is_reading = False
            self._progress_at = self.proxy.now
            self._transport.pause_reading()
            self.owner.wait_for_tick()
        self.proxy.grew(len(data))

    def eof_received(self) -> bool:
        self.is_half_closed = True
        self.finish()
        return self._transport.get_extra_info("sslcontext") is None  # TLS cannot be half-closed

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

    def pause_writing(self) -> None:
        self.is_slow = True

    def resume_writing(self) -> None:
        self.is_slow = False
        self._progress_at = self.proxy.now
        # Not at once: a transport may call this from within `write`.
        self.proxy.network.call_later(0, self.owner.advance)

    # -- requests

    @property
    def has_input(self) -> bool:
        return bool(self._input)

    def set_trusted(self, is_trusted: bool) -> None:
        """Allow or forbid large requests. A client that is not logged in may only send small ones."""
        self.parser.trusted = is_trusted

    def parse(self) -> tuple[list[Args], bytes]:
        """Return the next requests, and their bytes if these are exactly one chunk."""
        parser = self.parser
        if parser.error is not None:
            return [], b""
        requests = parser.more()
        wire = b""
        while self._input and not requests and parser.error is None:
            chunk = self._input.popleft()
            was_idle = parser.idle
            self._input_bytes -= len(chunk)
            requests = parser.feed(chunk)
            wire = chunk if was_idle and parser.idle and parser.error is None else b""
        if self._input_bytes < INPUT_MAX:
            self._input_max = INPUT_MAX
            self._read_on()
        self.proxy.statistics.requests += len(requests)
        return requests, wire

    def _read_on(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._transport.resume_reading()

    def watch_progress(self) -> None:
        """Read more from a client that may be stuck in its send call. End it if no memory is left."""
        if self._is_reading or self.closing:
            return
        proxy = self.proxy
        options = proxy.options
        self.owner.wait_for_tick()
        before = self._progress
        self._progress = (self._input_bytes, self._transport.get_write_buffer_size())
        if before != self._progress or not (self.is_slow or self.owner.is_blocked):
            self._progress_at = proxy.now
        elif proxy.now - self._progress_at < STALL_S:
            pass
        elif self.parser.trusted and proxy.memory + STEP_BYTES <= options.maxmemory_clients * 3 // 4:
            self._input_max = self._input_bytes + STEP_BYTES
            self._read_on()
        elif proxy.now - self._progress_at > LINGER_S:
            self.evict()

    # -- replies

    def write(self, wire: bytes) -> None:
        """Add a whole reply to the output."""
        if self.partial is None:
            self._out.append(wire)
        else:
            self.write_part(wire, is_last=True)

    def write_at_once(self, data: bytes) -> None:
        """Send whole replies. No other output may be waiting."""
        self._transport.write(data)
        self.proxy.grown += len(data)

    def write_part(self, data: bytes, *, is_last: bool) -> None:
        """Add a part of a reply. Close the connection if it does not continue what the client has."""
        partial = self.partial = self.partial or PartialReply()
        new = partial.add(data)
        if new is None or (is_last and partial.is_behind):
            self.give_up("a reply that it had partly received has changed")
            return
        self._out.append(new)
        if is_last:
            self._out += self._pushes
            self.partial = None
            self._pushes = []

    def push(self, wire: bytes) -> None:
        """Add a message that is no reply. It never interrupts one."""
        (self._out if self.partial is None else self._pushes).append(wire)

    def flush(self) -> None:
        if self._out:
            data = b"".join(self._out)
            self._out.clear()
            if not self.closing:
                self._transport.write(data)

    # -- the end

    @property
    def memory(self) -> int:
        """Approximate bytes of its requests and replies."""
        unsent = self._transport.get_write_buffer_size() + sum(map(len, self._pushes))
        return self._input_bytes + self.parser.held + self.parser.overhead + unsent

    def finish(self) -> None:
        """Accept no more requests, and close the connection after the replies to those so far."""
        self.ending = True
        self.owner.advance()

    def close(self, last: bytes = b"") -> None:
        """Send the output and `last`, then close the connection."""
        if self.closing:
            return
        if self.partial is None:
            self._out.append(last)
        self.flush()
        self._end()
        self._transport.close()
        if self._transport.get_write_buffer_size() or self._transport.get_extra_info("sslcontext"):
            self.proxy.network.call_later(LINGER_S, self._transport.abort)

    def give_up(self, reason: str, last: bytes = b"") -> None:
        """Close a connection that cannot continue at another leader."""
        if not self.closing:
            log.info("closing %s: %s", self.address, reason)
            self.proxy.statistics.unrestored_connections += 1
            self.close(last)

    def evict(self) -> None:
        held = self.owner.memory
        log.warning("closing %s, which holds %d bytes: see --maxmemory-clients", self.address, held)
        self.proxy.statistics.evicted_clients += 1
        self._end()
        self._transport.abort()

    def _end(self) -> None:
        if not self.closing:
            self.closing = True
            self._input.clear()
            self.parser.clear()
            self.owner.on_close()
