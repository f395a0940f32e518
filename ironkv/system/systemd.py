"""systemd: notifies the service manager that the process is ready or stops.

As in sd_notify(3), each notification is a datagram to the socket in the environment variable NOTIFY_SOCKET.
"""

from __future__ import annotations

import contextlib
import os
import socket


def sd_notify(state: str) -> None:
    """Send `READY=1`, `STOPPING=1` or `STATUS=…`. Without NOTIFY_SOCKET, do nothing."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
        notify_socket.connect("\0" + address[1:] if address.startswith("@") else address)
        notify_socket.send(state.encode())
