"""Lets `ironkv proxy --replace` take over the listening sockets and the clients of a running proxy.

Each proxy listens on a Unix socket, the *handover socket*, whose name is derived from the proxy's address.
The name is in Linux's abstract namespace, so it needs no file, and vanishes with its last descriptor. A
handover has four steps:

- The new proxy connects. The old proxy sends it all listening sockets, and continues to serve.
- The new proxy finds the leader, begins to accept clients, and sends READY.
- The old proxy stops accepting. Whenever the new proxy is ready for more clients, it sends one byte, which is
  the newest `passed_client.FORMAT` that it reads. The old proxy sends each client as one byte, the format,
  with two descriptors: the client's socket, and an anonymous file in memory with the client's state.
- The old proxy closes the clients that it could not pass, and exits.

The kernel takes a client's message whole or not at all, and the old proxy forgets the client in the same turn
of its event loop. So no client is ever served by both. If the new proxy dies, the kernel closes the sockets
in the unread messages.

If the new proxy exits before READY, the old one is not affected. Anybody can connect to an abstract socket,
or take its name first, so each side checks that the other runs as the same user.
"""

import asyncio
import contextlib
import hashlib
import logging
import os
import socket
import struct
import sys
from collections.abc import Callable
from typing import Final

from ironkv.message_pack import Mismatch
from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.client.passed_client import FORMAT, PassedClient, decode_client
from ironkv.proxy.core import TICK_S, ProxyCore
from ironkv.proxy.handover import Handover, may_continue
from ironkv.proxy.program.sockets import ListeningSockets
from ironkv.system.memory_file import memory_file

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
        with contextlib.suppress(OSError):  # it may have been stopped meanwhile
            self._connection.send(READY)

    async def take_clients(
        self, proxy: ProxyCore, adopt: Callable[[socket.socket, PassedClient], None]
    ) -> None:
        """Call `adopt` for each client that the old proxy passes, until it has finished or has died."""
        loop = asyncio.get_running_loop()
        has_ended = asyncio.Event()

        def receive() -> None:
            try:
                while self._receive_client(adopt):
                    pass
            except BlockingIOError:
                return
            except OSError:  # a proxy that closes with unread bytes resets the connection
                pass
            has_ended.set()

        asked_at = proxy.now
        self._connection.setblocking(False)
        loop.add_reader(self._connection.fileno(), receive)
        try:
            while not has_ended.is_set():
                if may_continue(proxy, asked_at):
                    asked_at = proxy.now
                    with contextlib.suppress(OSError):  # only `receive` knows that no client is left
                        self._connection.send(bytes([FORMAT]))
                await asyncio.sleep(TICK_S)
        finally:
            loop.remove_reader(self._connection.fileno())

    def _receive_client(self, adopt: Callable[[socket.socket, PassedClient], None]) -> bool:
        """Take one client. Return False after the last one. Raises OSError."""
        written_in, descriptors, _, _ = socket.recv_fds(self._connection, 1, 2)
        try:
            if written_in:
                _, state = descriptors  # fewer arrive if this process has too many open files
                with open(state, "rb", closefd=False) as file:
                    passed = decode_client(file.read())
                adopt(socket.socket(fileno=descriptors.pop(0)), passed)
        except (ValueError, Mismatch) as error:
            log.warning("closing a client of the old proxy, because its state cannot be read: %s", error)
        finally:
            for each in descriptors:
                os.close(each)
        return bool(written_in)

    def close(self) -> None:
        self._connection.close()


async def pass_clients(
    connection: socket.socket, proxy: ProxyCore, let_go: Callable[[ClientSocket], None]
) -> None:
    """Pass as many clients as possible to the new proxy. `let_go` must close this process's descriptor."""

    def send(client: ClientSocket, passed: bytes) -> bool:
        try:
            with memory_file() as file:
                file.write(passed)
                file.seek(0)
                descriptors = [client.transport.get_extra_info("socket").fileno(), file.fileno()]
                socket.send_fds(connection, [bytes([FORMAT])], descriptors)
        except OSError:  # the new proxy is behind or gone, or the client has just left
            return False
        let_go(client)
        return True

    handover = Handover(proxy, send)
    refusal = "the new proxy does not take clients: it is a relay, or has exited"
    while not handover.is_over:
        try:
            asked = connection.recv(4096)
        except BlockingIOError:
            await asyncio.sleep(TICK_S)
            continue
        except OSError:
            asked = b""
        if not asked or asked[-1] < FORMAT:
            handover.end("the new proxy does not know the format" if asked else refusal)
            return
        refusal = "the new proxy has exited"
        handover.call_next()
    handover.end()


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


async def wait_for_successor(listener: socket.socket, sockets: ListeningSockets) -> socket.socket:
    """Give the sockets to one new proxy after the other. Return the connection to the first that is ready."""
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
                    return connection.dup()
                sockets.end_loan()
                log.warning("the new proxy exited before it was ready, so this proxy keeps running")
        except OSError as error:
            sockets.end_loan()
            log.warning("the handover to a new proxy failed, so this proxy keeps running: %s", error)
            await asyncio.sleep(RETRY_S)
