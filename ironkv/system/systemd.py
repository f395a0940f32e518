"""systemd support: reports that the process is ready or stopping, and keeps sockets open across a restart.

As in sd_notify(3), each notification is a datagram to the socket in the environment variable NOTIFY_SOCKET.
Sockets are kept in systemd's file descriptor store.
"""

import array
import contextlib
import os
import socket
from collections.abc import Callable
from typing import Final

FIRST_PASSED: Final = 3
"""Number of the first file descriptor that systemd passes to a service (sd_listen_fds(3))."""


def is_supervised() -> bool:
    """Return whether systemd has started this process, and listens to its notifications."""
    return os.environ.get("NOTIFY_SOCKET", "").startswith(("/", "@"))


def is_reload() -> bool:
    """Return whether `systemctl reload` has started this process, beside the service's main process."""
    return is_supervised() and "MAINPID" in os.environ


def invocation() -> str:
    """Return the id that all processes of a service share, from its start until it stops or restarts."""
    return os.environ.get("INVOCATION_ID", "")


def fork_main_process() -> Callable[[], None]:
    """Continue in a new process. Return the function by which it becomes the service's main process.

    `systemctl reload` waits for the original process. That exits with status 0 once the function is called,
    and with status 1 if the new process exits earlier. Call this before any thread or event loop exists.

    The new process is an orphan, which systemd adopts. If a main process has another parent when it is
    announced, systemd never waits for it after SIGTERM, and sends SIGKILL immediately.
    """
    reader, writer = os.pipe()
    if os.fork():
        os.close(writer)
        os.wait()
        os._exit(0 if os.read(reader, 1) else 1)
    os.close(reader)
    parent = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == parent:
        os.sched_yield()

    def become_main() -> None:
        sd_notify(f"MAINPID={os.getpid()}")
        with contextlib.suppress(OSError), open(writer, "wb") as pipe:  # the parent may have been killed
            pipe.write(b"R")

    return become_main


def sd_notify(state: str, passed: socket.socket | None = None) -> None:
    """Send a state such as `READY=1`, with the socket `passed`. Without NOTIFY_SOCKET, do nothing."""
    if not is_supervised():
        return
    address = os.environ["NOTIFY_SOCKET"]
    rights = []
    if passed is not None:
        rights.append((socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [passed.fileno()])))
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
        notify_socket.connect("\0" + address[1:] if address.startswith("@") else address)
        notify_socket.sendmsg([state.encode()], rights)


def store(sock: socket.socket) -> None:
    """Put a socket into the service's file descriptor store, which the unit must allow."""
    sd_notify(f"FDSTORE=1\nFDNAME={_stored_name(sock)}", sock)


def remove_stored(sock: socket.socket) -> None:
    """Remove a socket from the file descriptor store, if it is there."""
    sd_notify(f"FDSTOREREMOVE=1\nFDNAME={_stored_name(sock)}")


def _stored_name(sock: socket.socket) -> str:
    return f"socket-{os.fstat(sock.fileno()).st_ino}"  # the same in every process


def passed_sockets() -> list[socket.socket]:
    """Return the sockets that systemd has passed to this process. Call this once. Raises OSError."""
    if os.environ.get("LISTEN_PID") != str(os.getpid()):
        return []
    count = int(os.environ.get("LISTEN_FDS", "0"))
    return [socket.socket(fileno=each) for each in range(FIRST_PASSED, FIRST_PASSED + count)]
