"""Client: the socket to an application, with its buffers. `connection.Connection` adds the way to the leader.

Requests stay unparsed until their turn. The proxy stops reading a client that is far ahead, and stops reading
the leader for a client that does not read. A client that sends a whole pipeline before it reads any reply
would then wait for ever. So the proxy reads on while a client makes no progress, as far as the memory allows.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from abc import abstractmethod
from collections import deque
from ipaddress import ip_address
from typing import Final, cast

from ironkv.commands.table import Args
from ironkv.proxy.proxy import Proxy
from ironkv.resp.parser import Parser

log = logging.getLogger(__name__)

TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"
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


class Client(asyncio.Protocol):
    """Connection of an application."""

    __slots__ = (
        "_input", "_input_bytes", "_input_max", "_is_reading", "_out", "_progress", "_progress_at", "_pushes",
        "_transport", "address", "closing", "ending", "is_local", "is_slow", "is_target", "parser", "partial",
        "proxy",
    )  # fmt: skip

    _transport: asyncio.Transport

    def __init__(self, proxy: Proxy) -> None:
        self.proxy = proxy
        self.parser = Parser()
        self.address, self.is_local = "", True
        self.ending = False
        """Whether no more requests will arrive. The connection closes after the last reply."""
        self.closing = False
        self.is_slow = False
        """Whether the client has `OUTPUT_MAX` bytes to read."""
        self.is_target = False
        """Whether it receives the invalidations of another client (CLIENT TRACKING ON REDIRECT)."""
        self.partial: PartialReply | None = None
        self._input: deque[bytes] = deque()
        self._input_bytes, self._input_max = 0, INPUT_MAX
        self._is_reading = True
        self._progress, self._progress_at = (0, 0), 0.0
        """Unparsed and unsent bytes at their last change while the client was not read, and its time."""
        self._out: list[bytes] = []
        self._pushes: list[bytes] = []
        """Messages that wait for the end of the partial reply."""

    # -- what the subclasses add

    @property
    @abstractmethod
    def is_blocked(self) -> bool:
        """Whether it waits for the reply to a blocking command."""

    @abstractmethod
    def advance(self) -> None:
        """Do whatever can be done next."""

    @abstractmethod
    def connect(self) -> None:
        """Make a link to the leader, if there is none and the leader is known."""

    @abstractmethod
    def on_term(self, term: int) -> None:
        """Handle a new leader. The term is 0 if there has been none for too long."""

    @abstractmethod
    def on_close(self) -> None:
        """Release what the client holds. This is called once."""

    @abstractmethod
    def invalidate(self) -> None:
        """Tell the client to drop all that it has cached."""

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=OUTPUT_MAX)
        peer, proxy = transport.get_extra_info("peername"), self.proxy
        if isinstance(peer, tuple):
            ip = ip_address(peer[0].partition("%")[0])
            self.address = f"{peer[0]}:{peer[1]}"
            self.is_local = (getattr(ip, "ipv4_mapped", None) or ip).is_loopback
        else:  # a peer that has already left has no name
            self.address, self.is_local = "the Unix socket", peer is not None
        proxy.statistics.connections += 1
        if len(proxy.clients) >= proxy.options.maxclients:
            proxy.statistics.rejected_connections += 1
            self.close(TOO_MANY_CLIENTS)
        else:
            proxy.clients[self] = None
            self.advance()

    def data_received(self, data: bytes) -> None:
        if self.closing or self.ending:
            return
        chunks = self._input
        if chunks and len(chunks[-1]) + len(data) <= CHUNK_MAX:
            chunks[-1] += data
        else:
            chunks.append(data)
        self._input_bytes += len(data)
        self.advance()
        if self._input_bytes >= self._input_max and self._is_reading and not self.closing:
            self._is_reading, self._progress_at = False, self.proxy.now
            self._transport.pause_reading()
            self.proxy.waiting[self] = None
        self.proxy.grew(len(data))

    def eof_received(self) -> bool:
        self.finish()
        return self._transport.get_extra_info("sslcontext") is None  # TLS cannot be half-closed

    def connection_lost(self, exc: Exception | None) -> None:
        self._end()

    def pause_writing(self) -> None:
        self.is_slow = True

    def resume_writing(self) -> None:
        self.is_slow, self._progress_at = False, self.proxy.now
        # Not at once: a transport may call this from within `write`.
        self.proxy.network.call_later(0, self.advance)

    # -- requests

    @property
    def has_input(self) -> bool:
        return bool(self._input)

    def parse(self) -> tuple[list[Args], bytes]:
        """Return the next requests, and their bytes if these are exactly one chunk."""
        parser = self.parser
        if parser.error is not None:
            return [], b""
        requests, wire = parser.more(), b""
        while self._input and not requests and parser.error is None:
            chunk, was_idle = self._input.popleft(), parser.idle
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

    def on_tick(self) -> None:
        if not (self._is_reading or self.closing):
            self._watch_progress()
        self.advance()

    def _watch_progress(self) -> None:
        """Read more from a client that may be stuck in its send call. End it if no memory is left."""
        proxy, options = self.proxy, self.proxy.options
        proxy.waiting[self] = None
        before, self._progress = self._progress, (self._input_bytes, self._transport.get_write_buffer_size())
        if before != self._progress or not (self.is_slow or self.is_blocked):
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
            self.partial, self._pushes = None, []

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
        self.advance()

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
        log.warning("closing %s, which holds %d bytes: see --maxmemory-clients", self.address, self.memory)
        self.proxy.statistics.evicted_clients += 1
        self._end()
        self._transport.abort()

    def _end(self) -> None:
        if not self.closing:
            self.closing = True
            self.proxy.clients.pop(self, None)
            self.proxy.idle.pop(self, None)
            self._input.clear()
            self.parser.clear()
            self.on_close()
