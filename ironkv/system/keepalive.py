"""TCP keepalive for client connections."""

from __future__ import annotations

import socket


def keep_alive(sock: socket.socket, interval_s: int) -> None:
    """Probe a silent peer after `interval_s` seconds, and drop it after three failed probes in the same time.

    Redis does the same in anet.c.
    """
    if sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, min(interval_s, 32_767))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, min(max(interval_s // 3, 1), 32_767))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
