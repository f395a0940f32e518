"""Listening: opens TCP ports and Unix sockets, with errors that name the setting to change."""

import contextlib
import errno
import logging
import os
import socket
import stat
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from ironkv.system import tls
from ironkv.system.process_info import port_owner

log = logging.getLogger(__name__)

NO_SUCH_ADDRESS: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT)
"""Errors for which an optional address of server.bind is skipped."""


@contextlib.contextmanager
def naming_port(setting: str, host: str, port: int) -> Iterator[None]:
    """Rewrite an OSError in the block to name the address, the setting, and any process that has the port."""
    try:
        yield
    except OSError as error:
        reason = (error.strerror or str(error)).partition(" (")[0].lower()
        if error.errno == errno.EADDRINUSE:
            reason += f" by {port_owner(port)}. Stop it, or change the setting"
        raise OSError(f"cannot listen on {_address(host, port)} ({setting}): {reason}") from error


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def listen_unix(path: str, mode: int, setting: str = "server.unixsocket") -> socket.socket:
    """Return a socket that listens on the Unix socket `path`. Raises OSError, which names `setting`.

    A stale socket file that a crashed process has left behind is replaced. `mode` sets the file's
    permissions. If it is 0, the umask decides.
    """
    sock = socket.socket(socket.AF_UNIX)
    try:
        with contextlib.suppress(FileNotFoundError), socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            if stat.S_ISSOCK(os.stat(path).st_mode) and probe.connect_ex(path) == errno.ECONNREFUSED:
                os.unlink(path)
        sock.bind(path)
        if mode:
            os.chmod(path, mode)
        sock.listen(tls.BACKLOG)
    except OSError as error:
        sock.close()
        raise OSError(f"cannot listen on {path} ({setting}): {error.strerror or error}") from error
    return sock


async def open_port(
    setting: str, bind: str, port: int, listen: Callable[[str], Awaitable[None]]
) -> list[str]:
    """Call `listen` for each host of `bind`, and return the open addresses. Raises OSError."""
    opened = []
    for host, optional in tls.bind_addresses(bind):
        with naming_port(setting, host, port):
            try:
                await listen(host)
                opened.append(_address(host, port))
            except OSError as error:
                if not optional or error.errno not in NO_SUCH_ADDRESS:
                    raise
                log.info("skipping the optional address %s: %s", _address(host, port), error.strerror)
    if not opened:
        raise OSError(
            f"cannot listen on port {port} ({setting}): this machine has none of the addresses {bind}"
        )
    return opened


def remove_unix(path: str) -> None:
    """Remove the file of a Unix socket. A failure is only logged, so that an orderly stop continues."""
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        log.warning("cannot remove the Unix socket %s: %s", path, error.strerror)
