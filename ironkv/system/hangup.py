"""Hang-ups: how a node or a proxy learns that a client has closed its connection."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import select
import socket
import struct
import sys
import termios
from functools import singledispatch
from typing import Final

_HUNG_UP: Final[int] = getattr(select, "POLLRDHUP", select.POLLHUP)
"""Event of a socket whose peer sends no more. Only Linux distinguishes that from a full close."""
_IS_DARWIN: Final = sys.platform.startswith("darwin")
_SO_NWRITE: Final = 0x1024
"""Darwin's socket option for the number of bytes in the send buffer."""
_TCP_INFO: Final = struct.Struct("=16xI208xI")
"""The fields `tcpi_snd_mss` and `tcpi_snd_wnd` of Linux's `struct tcp_info`. The latter needs Linux 5.4."""
_NO_LINGER: Final = struct.pack("ii", 1, 0)
"""Value of SO_LINGER with which closing a socket resets its connection."""
_FEW_BYTES: Final = 4 << 10
"""Bytes in the send buffer that `is_delivering` ignores. A vanished peer never acknowledges the close."""


@singledispatch
def has_hung_up(transport: asyncio.BaseTransport) -> bool:
    """Return whether the end of the stream, or a reset, has arrived. Unread bytes may precede it.

    The event loop reports the bytes of a socket first, and the end of the stream in a later turn. A process
    that was stopped for a while would therefore run the blocking commands of clients that have left long ago.

    This costs one system call. A transport without a socket, as in the simulation, registers its own answer.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:  # the event loop has already closed it
        return True
    poller = select.poll()
    poller.register(sock.fileno(), _HUNG_UP)
    return bool(poller.poll(0))


def has_peer_left(error: Exception | None) -> bool:
    """Return whether the peer has closed a connection that this side has not closed. Its requests must run.

    A client may send a pipeline and call `close()` without reading. Its kernel answers the first reply with a
    reset, and with TLS the connection is closed immediately. Redis has run the whole pipeline by then, but
    here the later requests may still wait for the commit of earlier ones.

    `error` is that of `connection_lost`. If a TLS client disconnects without close_notify, as any process
    does when it exits, uvloop reports no error, and calls no `eof_received` before.
    """
    return error is None or isinstance(error, ConnectionError)


def read_end_last(transport: asyncio.BaseTransport) -> None:
    """Keep a paused TLS connection from reading the close before the bytes in front of it are delivered.

    `pause_reading` only stops the decryption. The event loop would go on reading up to 256 kB, and discard
    them when it finds the end of the stream. With these limits, the socket is not read while any byte waits.
    """
    if transport.get_extra_info("sslcontext") is not None:
        transport.set_read_buffer_limits(high=1, low=0)  # type: ignore[attr-defined]


def end_output(transport: asyncio.Transport) -> bool:
    """Close only the sending side, and read on. Return False if that is impossible, as it is with TLS.

    A client that does not expect the close may be sending further requests. After a full close, the kernel
    would answer these with a reset, which discards the replies that are still on their way. The caller must
    drop the input until the client closes, too.
    """
    if not transport.can_write_eof() or transport.is_closing():
        return False
    transport.resume_reading()
    transport.write_eof()
    return True


def reset_on_close(transport: asyncio.BaseTransport) -> None:
    """Make the next close or abort send a TCP reset. Bytes that the peer has not received are discarded.

    The side that closes a connection in the ordinary way keeps its port in TIME_WAIT, on Linux for 60 s. With
    the default range of 28,232 ports, that allows only 470 connections a second to one address. A reset frees
    the port immediately.
    """
    sock = transport.get_extra_info("socket")
    if sock is not None:
        with contextlib.suppress(OSError):  # the event loop has already closed the socket
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)


def unacknowledged(sock: socket.socket) -> int:
    """Return the number of sent bytes that the other machine has not acknowledged."""
    if _IS_DARWIN:
        return sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)


def in_send_buffer(transport: asyncio.BaseTransport) -> int:
    """Return the bytes that the kernel still holds for the peer of a transport; 0 if it does not tell."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return 0
    try:
        return unacknowledged(sock)
    except OSError:  # an exception would keep publishers and scripts waiting for ever
        return 0


def is_window_closed(transport: asyncio.BaseTransport) -> bool:
    """Return whether the peer's TCP receive window has no room for a full segment.

    The bytes then arrive faster than the other process reads them, so the network is not the bottleneck. The
    result is also True if the system does not report the window, as on macOS.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0 or not hasattr(socket, "TCP_INFO"):
        return True
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    if len(info) < _TCP_INFO.size:
        return True
    segment_bytes, window_bytes = _TCP_INFO.unpack(info)
    return bool(window_bytes < segment_bytes)


@singledispatch
def is_delivering(transport: asyncio.WriteTransport) -> bool:
    """Return whether the process must keep running so that its output reaches the peer.

    The kernel's send buffer counts, too. It holds megabytes, which a reset would discard (`end_output`).
    A transport without a real socket registers its own answer.
    """
    return transport.get_write_buffer_size() > 0 or in_send_buffer(transport) > _FEW_BYTES


class ClosedTransport(asyncio.Transport):
    """Transport that ignores everything, as a closed socket does.

    A lost connection takes it in place of its own transport. That one may refuse writes, or may refer back to
    the connection in a cycle that would never be freed.
    """

    def write(self, data: object) -> None:
        pass

    def close(self) -> None:
        pass

    abort = close
    pause_reading = close
    resume_reading = close

    def get_write_buffer_size(self) -> int:
        return 0
