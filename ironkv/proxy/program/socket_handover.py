"""Lets `ironkv proxy --replace` take over the listening sockets of a running proxy, without downtime.

Each proxy listens on a Unix socket, the *handover socket*, whose name is derived from the proxy's address.
The name is in Linux's abstract namespace, so it needs no file, and vanishes with its last descriptor. A
handover has three steps:

- The new proxy connects. The old proxy sends it all listening sockets, and continues to serve.
- The new proxy finds the leader, begins to accept clients, and sends READY.
- The old proxy stops accepting, answers the requests that it has received, and exits.

If the new proxy exits before READY, the old one is not affected. Anybody can connect to an abstract socket,
or take its name first, so each side checks that the other runs as the same user.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
import socket
import struct
import sys
from typing import Final

from ironkv.proxy.program.sockets import ListeningSockets

log = logging.getLogger(__name__)

IS_SUPPORTED: Final = sys.platform == "linux"
READY: Final = b"R"
ANSWER_S: Final = 10.0
"""Seconds for which a new proxy waits for the sockets."""
SOCKETS_MAX: Final = 200
RETRY_S: Final = 1.0
"""Pause after a failed handover, which may have failed for lack of file descriptors."""


def handover_name(address: str) -> bytes:
    """Return the name of the handover socket of the proxy with this address for clients."""
    return b"\0ironkv-proxy-" + hashlib.sha256(os.fsencode(address)).hexdigest()[:32].encode()


def _is_same_user(connection: socket.socket) -> bool:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("iII"))
    _, user, _ = struct.unpack("iII", credentials)
    return bool(user == os.geteuid())


class Predecessor:
    """Running proxy that this process replaces."""

    def __init__(self, connection: socket.socket, sockets: list[socket.socket]) -> None:
        self._connection = connection
        self.sockets = sockets
        """Its listening sockets, on which it still accepts clients."""

    @classmethod
    def find(cls, name: bytes) -> Predecessor | None:
        """Get the sockets of the proxy with this handover socket; None if none runs. Raises OSError."""
        with contextlib.ExitStack() as on_failure:
            connection = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            connection.settimeout(ANSWER_S)
            try:
                connection.connect(name)
                if not _is_same_user(connection):
                    raise OSError("it runs as another user")
                _, descriptors, _, _ = socket.recv_fds(connection, 1, SOCKETS_MAX)
                if not descriptors:
                    raise OSError("it is already shutting down")
            except ConnectionRefusedError:
                return None
            except OSError as error:
                raise OSError(f"cannot replace the running proxy: {error}") from error
            on_failure.pop_all()
        return cls(connection, [socket.socket(fileno=each) for each in descriptors])

    def dismiss(self) -> None:
        """Tell the old proxy that this one accepts clients now."""
        with self._connection, contextlib.suppress(OSError):  # it may have been stopped meanwhile
            self._connection.send(READY)


def open_handover_socket(name: bytes, sockets: ListeningSockets) -> socket.socket | None:
    """Return this proxy's handover socket; None if another process has taken its name."""
    if (inherited := sockets.claim(name)) is not None:
        return inherited
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.bind(name)
        sock.listen()
    except OSError as error:
        sock.close()
        log.warning(
            "cannot open the handover socket, so --replace will not find this proxy: %s", error.strerror
        )
        return None
    return sockets.add(sock)


async def wait_for_successor(listener: socket.socket, sockets: ListeningSockets) -> None:
    """Give the sockets to one new proxy after the other, and return once one of them accepts clients."""
    loop = asyncio.get_running_loop()
    listener.setblocking(False)
    while True:
        try:
            connection, _ = await loop.sock_accept(listener)
            with connection:
                if not _is_same_user(connection):
                    continue
                socket.send_fds(connection, [b"S"], sockets.lend())
                if await loop.sock_recv(connection, 1) == READY:
                    return
                sockets.end_loan()
                log.warning("the new proxy exited before it was ready, so this proxy keeps running")
        except OSError as error:
            sockets.end_loan()
            log.warning("the handover to a new proxy failed, so this proxy keeps running: %s", error)
            await asyncio.sleep(RETRY_S)
