"""The proxy's listening sockets, which can be passed from one process to the next.

If a restart closed a port and opened it again, connections would be refused in between. SO_REUSEPORT does not
help, because each socket has its own accept queue, and closing a socket resets the connections that wait in
its queue. So the next process must inherit the very same sockets, either from systemd or from the running
proxy (`proxy.program.socket_handover`).
"""

import asyncio
import errno
import os
import socket
from collections.abc import Iterable
from typing import Final

from ironkv.system import systemd, tls
from ironkv.system.listening import listen_unix, open_port, remove_unix

OVERLAPS: Final = "the previous proxy has this port with another --bind, so restart instead of replacing it"
WILDCARDS: Final = ("0.0.0.0", "::")


def _port_of(sock: socket.socket) -> int:
    return 0 if sock.family == socket.AF_UNIX else int(sock.getsockname()[1])


class ListeningSockets:
    """Sockets on which the proxy listens. Each is inherited if possible, and otherwise new."""

    def __init__(self, inherited: Iterable[socket.socket]) -> None:
        self._unclaimed = [*inherited]
        """Inherited sockets that no option has asked for yet."""
        self.in_use: list[socket.socket] = []
        self._new: list[socket.socket] = []
        """Those of `in_use` that this process has opened."""
        self._is_lent = False
        """Whether a new proxy has got the sockets, and may be about to use them."""
        self._narrowed = ""
        """Path of the inherited Unix socket if it has lost permissions."""

    def claim(self, address: object) -> socket.socket | None:
        """Return the inherited socket whose `getsockname` is `address`, or None."""
        for sock in self._unclaimed:
            if sock.getsockname() == address:
                self._unclaimed.remove(sock)
                self.in_use.append(sock)
                return sock
        return None

    def add(self, sock: socket.socket) -> socket.socket:
        """Take a socket that this process has opened, and return it."""
        self.in_use.append(sock)
        self._new.append(sock)
        return sock

    async def tcp(self, option: str, bind: str, port: int) -> tuple[list[socket.socket], list[str]]:
        """Return the sockets of a port on all hosts of `bind`, and their addresses. Raises OSError."""
        sockets = []

        async def listen(host: str) -> None:
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            for each in dict.fromkeys(found):
                try:
                    sockets.append(self.claim(each[4]) or self.add(tls.listen_tcp(each)))
                except OSError as error:
                    if error.errno == errno.EADDRINUSE and port in map(_port_of, self._unclaimed):
                        raise OSError(OVERLAPS) from error
                    raise

        return sockets, await open_port(option, bind, port, listen)

    def unix(self, path: str, mode: int) -> socket.socket:
        """Return the Unix socket at `path`. Raises OSError."""
        sock = self.claim(path) if os.path.exists(path) else None  # without its file, nobody reaches it
        if sock is None:
            return self.add(listen_unix(path, mode, "--unixsocket"))
        if mode:
            if os.stat(path).st_mode & 0o777 & ~mode:
                self._narrowed = path
            os.chmod(path, mode)
        return sock

    def would_accept(self, listeners: Iterable[socket.socket], client: socket.socket) -> bool:
        """Return whether a client of the previous proxy could also have connected to one of `listeners`."""
        local = client.getsockname()
        addresses = [each.getsockname() for each in listeners if each.family == client.family]
        if client.family == socket.AF_UNIX:
            return local in addresses and local != self._narrowed
        return any(port == local[1] and host in (local[0], *WILDCARDS) for host, port, *_ in addresses)

    def drop_unclaimed(self) -> None:
        """Close the inherited sockets that the options no longer name. Their clients would wait for ever."""
        for sock in self._unclaimed:
            systemd.remove_stored(sock)
            sock.close()
        self._unclaimed.clear()

    def store_in_systemd(self) -> None:
        """Let systemd keep the new sockets open while it restarts the proxy."""
        for sock in self._new:
            if not isinstance(sock.getsockname(), bytes):  # each start has its own handover socket
                systemd.store(sock)

    def lend(self) -> list[int]:
        """Return the descriptors for a new proxy. Until `end_loan`, `close` removes no file."""
        self._is_lent = True
        return [sock.fileno() for sock in self.in_use]

    def end_loan(self) -> None:
        """Note that the new proxy has exited without taking over."""
        self._is_lent = False

    def close(self, *, remove_files: bool) -> None:
        """Close this process's descriptors. A socket stays open while another process has one for it."""
        for sock in self.in_use:
            if remove_files and not self._is_lent and isinstance(path := sock.getsockname(), str):
                remove_unix(path)
            sock.close()
        self.in_use.clear()
        for sock in self._unclaimed:
            sock.close()
        self._unclaimed.clear()
