"""Socket helpers for the end of a connection: detecting a close by the peer, and closing without loss."""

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
_SIOCOUTQNSD: Final = 0x894B
"""Linux's ioctl for the number of bytes in the send buffer that were never transmitted."""
_FAREWELL_BYTES: Final = 64
"""Upper bound of the bytes with which TLS and TCP end a connection."""
_NO_LINGER: Final = struct.pack("ii", 1, 0)
"""Value of SO_LINGER with which closing a socket resets its connection."""
_FEW_BYTES: Final = 4 << 10
"""Bytes in the send buffer that `is_delivering` ignores. A vanished peer never acknowledges the close."""


@singledispatch
def has_hung_up(transport: asyncio.BaseTransport) -> bool:
    """Return whether the peer has closed or reset the connection, even if unread bytes precede the close.

    The event loop delivers a socket's data first, and reports the close only in a later iteration. So a node
    that was paused for a while would run the BLPOP of a client that left long ago, and the popped element
    would be lost. This function asks the kernel directly, which costs one system call.

    A transport without a socket, as in simulation tests, registers its own implementation.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:  # the event loop has already closed it
        return True
    poller = select.poll()
    poller.register(sock.fileno(), _HUNG_UP)
    return bool(poller.poll(0))


@singledispatch
def has_accepted_output(transport: asyncio.WriteTransport) -> bool | None:
    """Return True if the peer has acknowledged all output, False if the connection is broken, and else None.

    After the peer's EOF, the event loop no longer reads the socket, and so would not report a reset.
    A transport without a socket, as in simulation tests, registers its own implementation.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0 or transport.is_closing():
        return False
    # This comes first, because the death of the peer also empties a Unix socket.
    is_waiting = transport.get_write_buffer_size() or in_send_buffer(transport)
    poller = select.poll()
    poller.register(sock.fileno(), select.POLLERR)  # a hang-up in both directions is always reported
    if poller.poll(0):
        return False
    return None if is_waiting else True


@singledispatch
def has_unsent_output(transport: asyncio.WriteTransport) -> bool:
    """Return whether the end of the output has certainly not left this machine, even after a reset.

    A transport without a socket, as in simulation tests, registers its own implementation.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return False
    unsent = transport.get_write_buffer_size()
    with contextlib.suppress(OSError):  # only Linux tells, and only for TCP
        unsent += int.from_bytes(fcntl.ioctl(sock.fileno(), _SIOCOUTQNSD, bytes(4)), sys.byteorder)
    return unsent > _FAREWELL_BYTES


def is_unix_socket(transport: asyncio.BaseTransport) -> bool:
    sock = transport.get_extra_info("socket")
    return sock is not None and sock.family == socket.AF_UNIX


def has_peer_left(error: Exception | None) -> bool:
    """Return whether `error`, the argument of `connection_lost`, means that the peer closed the connection.

    Call this only if this side has not closed the connection itself. If the result is True, the caller should
    still run the requests that it has received. A client may send a pipeline and close its socket without
    reading. Redis runs that whole pipeline before it notices the close. IronKV can notice the close while
    later requests of the pipeline still wait for earlier writes to commit, and must not drop them.

    An `error` of None also counts as a close by the peer. That is what uvloop reports, without calling
    `eof_received`, if a TLS client exits without sending close_notify.
    """
    return error is None or isinstance(error, ConnectionError)


def read_end_last(transport: asyncio.BaseTransport) -> None:
    """Keep a paused TLS connection from losing the last bytes that the peer sent before it closed.

    On a TLS transport, `pause_reading` only stops the decryption. The event loop still reads up to 256 kB
    from the socket, and discards them if it then finds that the peer has closed. This function lowers the
    limits of the read buffer, so that the socket is not read while any bytes are waiting to be decrypted. It
    does nothing without TLS.
    """
    if transport.get_extra_info("sslcontext") is not None:
        transport.set_read_buffer_limits(high=1, low=0)  # type: ignore[attr-defined]


def end_output(transport: asyncio.Transport) -> bool:
    """Half-close the connection: stop sending, but keep reading. Return False if that fails, as with TLS.

    A client that does not expect the close may still be sending requests. After a full close, the kernel
    would answer these with a TCP reset, which also discards the replies that the client has not received yet.
    After the half-close, the caller must discard all input until the client closes too.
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
    """Return whether the peer's TCP receive window is too small for a full segment.

    If so, the bottleneck is the peer's process, which reads too slowly, and not the network. The result is
    also True if the system does not report the window, as on macOS.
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
    """Return whether output is still on its way to the peer, so that exiting now could lose it.

    This counts both the transport's write buffer and the kernel's send buffer. The kernel can hold megabytes,
    and discards them if the connection is reset. Up to 4 KiB in the kernel are ignored, because a peer that
    has vanished never acknowledges the last bytes.

    A transport without a socket, as in simulation tests, registers its own implementation.
    """
    return transport.get_write_buffer_size() > 0 or in_send_buffer(transport) > _FEW_BYTES


class ClosedTransport(asyncio.Transport):
    """Transport that silently ignores all calls.

    After a connection is lost, its protocol object replaces the real transport with this one. The real
    transport might raise on a late write, or refer back to the protocol object in a reference cycle that
    would never be freed.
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
