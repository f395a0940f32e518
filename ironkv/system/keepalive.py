"""Keepalive: finds TCP connections that have died without a reset, as they do when a firewall forgets them.

The peer's kernel acknowledges data and keepalive probes even while the peer's process is busy. So only these
acknowledgements can tell a dead connection from a peer that needs long for its reply. A PING could not.
"""

from __future__ import annotations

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
    """Probe a silent peer after `interval_s` seconds, and drop it after three failed probes in the same time.

    Redis does the same in anet.c.
    """
    _set_keepalive(sock, interval_s, max(interval_s // 3, 1), 3)


def send_probes(transport: asyncio.BaseTransport, idle_s: range, interval_s: int, count: int) -> None:
    """Probe a silent peer every `interval_s` seconds, and drop it after `count` failed probes in a row.

    Each connection begins to probe after another of the times in `idle_s`. One PUBLISH makes thousands of
    connections idle at the same moment, and the kernel would drop most of their probes if all left together.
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
    """Return the seconds since the peer's last acknowledgement if the kernel is retransmitting in vain.

    The result is 0 for a healthy connection, and on systems other than Linux. The kernel sends no keepalive
    probes while data is unacknowledged, and would retransmit for a quarter of an hour. TCP_USER_TIMEOUT
    shortens that, but also closes the connection if the peer is alive and merely does not read.

    This costs one system call. A transport without a socket, as in the simulation, registers its own answer.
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
