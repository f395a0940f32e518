"""Read-ahead: prevents a deadlock with a client that sends a whole pipeline before it reads any reply.

The node normally stops reading from a client that has too many unread replies, or too many requests queued
behind a blocking command. But the client may be stuck in its own send call, and will not read until the node
has accepted the rest of the pipeline. Both would then wait forever. Redis avoids this by never pausing, and
by buffering replies without a limit.

IronKV buffers the requests instead, as unparsed bytes, up to `client-query-buffer-limit`. Whenever the client
has read nothing for a short time, the node reads one more *portion* of 8 MiB from the socket. So a client
that is merely slow to read is still throttled. A client that has not logged in gets no portion.
"""

import logging
from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ironkv.server.connection import Connection

log = logging.getLogger(__name__)

STALL_S: Final = 0.05
"""Seconds in which a client reads nothing, after which the node reads one more portion of its requests."""
STEP_BYTES: Final = 8 << 20
PATIENCE_S: Final = 2.0
"""Seconds to wait instead of `STALL_S` if the client has been reading, or is about to be disconnected.

The wait is long because the kernel's socket buffers hold several megabytes. A slow client can read for a
while before the node sees any progress.
"""
JOINED_BYTES: Final = 64 << 10
"""Bytes up to which small chunks are joined, so that they need no more memory than their size."""


class ReadAhead:
    """Bytes that a paused connection has received, and the timer that decides whether to take more."""

    __slots__ = ("_allowance", "_chunks", "_connection", "_is_watching", "_unsent", "has_read", "size")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._chunks: deque[bytearray] = deque()
        self.size = 0
        """Bytes that wait to be parsed."""
        self._allowance = 0
        """Bytes that are left of the current portion."""
        self._is_watching = False
        self._unsent = 0
        """Bytes in the socket's write buffer at the last check."""
        self.has_read = False
        """Whether the client has emptied that buffer since then."""

    def add(self, data: bytes) -> None:
        """Keep received bytes, and stop reading at the end of a portion."""
        chunks = self._chunks
        if chunks and len(chunks[-1]) + len(data) <= JOINED_BYTES:
            chunks[-1] += data
        else:
            chunks.append(bytearray(data))
        self.size += len(data)
        self._allowance -= len(data)
        if self._allowance <= 0:
            self.stop_reading()

    def take(self) -> bytes:
        """Remove and return the oldest chunk. There must be one."""
        chunk = self._chunks.popleft()
        self.size -= len(chunk)
        return bytes(chunk)

    def put_back(self, data: bytes) -> None:
        """Keep bytes that precede all waiting ones."""
        self._chunks.appendleft(bytearray(data))
        self.size += len(data)

    def clear(self) -> None:
        """Drop all bytes."""
        self._chunks.clear()
        self.size = 0

    def read_on(self, size: int) -> None:
        """Read about `size` further bytes, although the connection is paused."""
        self._allowance = size
        self._connection.transport.resume_reading()

    def stop_reading(self) -> None:
        """Stop reading the socket, until the connection resumes or the client stalls."""
        self._allowance = 0
        self._connection.transport.pause_reading()
        if not self._is_watching:
            if not self.size:
                self._has_progressed()  # what the client has read before the pause says nothing
            self._watch(STALL_S)

    def _has_progressed(self) -> bool:
        """Return whether the client has read replies since the last call."""
        before = self._unsent
        self._unsent = self._connection.transport.get_write_buffer_size()
        has_read = self.has_read
        self.has_read = False
        return has_read or self._unsent < before

    def _watch(self, delay_s: float) -> None:
        connection = self._connection
        self._is_watching = True
        is_full = self.size > connection.server.settings.limits.client_query_buffer_limit
        connection.server.group.scheduler.call_later(PATIENCE_S if is_full else delay_s, self._check)

    def _check(self) -> None:
        connection = self._connection
        self._is_watching = False
        if connection.read_ahead is not self or connection.lost or not connection.is_paused:
            return
        room = connection.server.settings.limits.client_query_buffer_limit - self.size
        if self._has_progressed():
            # Before the first portion, it may only be the kernel that has taken the replies.
            self._watch(PATIENCE_S if self.size else STALL_S)
        elif not (connection.authenticated and (connection.is_slow or connection.blocked)):
            self._watch(STALL_S)
        elif room >= 0:
            self.read_on(min(STEP_BYTES, room + 1))
            connection.look_for_subscribe()
        else:
            log.warning(
                "Closing client that reached max query buffer length: %s has sent %d bytes that cannot run "
                "yet. The client must read its replies, or client-query-buffer-limit must be raised",
                connection.address,
                self.size,
            )
            connection.clients.statistics.query_buffer_disconnections += 1
            connection.kill()
