"""Keepalive: detects TCP connections that have died silently, for example because a firewall dropped them.

A PING cannot tell a dead connection from a peer that is merely busy. But the peer's kernel acknowledges data
and keepalive probes even while the peer's process is busy. So this module relies on TCP's acknowledgements.
"""

import asyncio
import contextlib
import socket
import struct
import sys
from functools import singledispatch
from typing import Final

_SECONDS_MAX: Final = 32_767
"""Highest value that Linux accepts for the idle time and for the interval."""
_TCP_INFO: Final = struct.Struct("2xBB52xI")
"""The fields `tcpi_retransmits`, `tcpi_probes` and `tcpi_last_ack_recv` of Linux's `struct tcp_info`."""


def keep_alive(sock: socket.socket, interval_s: int) -> None:
    """Enable TCP keepalive as Redis's `tcp-keepalive` does (anet.c).

    Probing starts after `interval_s` idle seconds. The kernel then sends three probes within another
    `interval_s` seconds, and drops the connection if none is answered.
    """
    _set_keepalive(sock, interval_s, max(interval_s // 3, 1), 3)


def send_probes(transport: asyncio.BaseTransport, idle_s: range, interval_s: int, count: int) -> None:
    """Enable TCP keepalive: probe every `interval_s` seconds, and drop the peer after `count` failures.

    Probing starts after an idle time that is picked from the range `idle_s`, and differs between connections.
    After one PUBLISH, thousands of connections fall idle at the same moment. If all of them were probed
    together, the kernel would drop most of the probes.
    """
    sock = transport.get_extra_info("socket")
    if sock is not None:
        with contextlib.suppress(OSError):  # the connection is already closed
            _set_keepalive(sock, idle_s[sock.fileno() % len(idle_s)], interval_s, count)


def _set_keepalive(sock: socket.socket, idle_s: int, interval_s: int, count: int) -> None:
    if sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, min(idle_s, _SECONDS_MAX))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, min(interval_s, _SECONDS_MAX))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, count)


@singledispatch
def unacknowledged_s(transport: asyncio.BaseTransport) -> float:
    """Return for how many seconds the peer has acknowledged nothing, if the kernel is retransmitting to it.

    The result is 0 for a healthy connection, and on systems other than Linux. This costs one system call.

    Keepalive does not cover this case: the kernel sends no probes while data is unacknowledged, and keeps
    retransmitting for about 15 minutes. TCP_USER_TIMEOUT would shorten that, but would also close the
    connection of a live peer that merely does not read.

    A transport without a socket, as in simulation tests, registers its own implementation.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or not sys.platform.startswith("linux"):
        return 0.0
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:  # the connection is already closed
        return 0.0
    retransmits, probes, last_ack_ms = _TCP_INFO.unpack(info)
    # The probes of a closed window are many seconds apart, and the answer to the newest may be on its way.
    if retransmits + probes < 2:
        return 0.0
    return float(last_ack_ms / 1000)
