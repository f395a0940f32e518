"""Runs a command that was typed into the web console, through a connection without a socket."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from ironkv.errors import NotAvailable
from ironkv.replication.leadership.redirects import is_redirect
from ironkv.server.connection import Connection
from ironkv.state.commands.table import TABLE, Route
from ironkv.system.hangup import ClosedTransport

if TYPE_CHECKING:
    import asyncio

    from ironkv.resp.replies import Reply
    from ironkv.server.server import Server
    from ironkv.state.commands.table import Args

REPLY_MAX: Final = 1 << 20
"""Bytes of a reply after which the rest is dropped."""


class ConsoleClient(Connection):
    """Connection that closes after the reply to its only command. Its user is not restricted."""

    def __init__(
        self, server: Server, address: str, database: int, done: Callable[[bytes, int], None]
    ) -> None:
        """Create the client. `done` is called with the encoded reply and the database selected afterwards."""
        super().__init__(server)
        self.address = address
        self.db_index = database
        self.attach(cast("asyncio.Transport", _NoSocket(self, done)))
        server.clients.by_id[self.id] = self

    def run(self, args: Args) -> None:
        """Run the command. A follower rejects writes, because forwarding would run them as another user."""
        group = self.server.group
        command = TABLE.get(args[0].upper())
        if command is not None and command.route is Route.WRITE and not group.leading:
            self.answer(group.redirects.not_leader())
        else:
            self.server.loop.receive(self, [args], sum(map(len, args)))
        self.schedule_flush()
        group.wake()

    def answer(self, reply: Reply) -> int:
        """Append a reply. A redirect is not counted as an error, because the console follows it."""
        if type(reply) is NotAvailable and is_redirect(reply):
            redirect = self.server.group.redirects.for_client(reply, self.is_tls)
            self.answer_encoded(b"-%b\r\n" % str(redirect).encode())
            return 0
        return super().answer(reply)

    def flush(self) -> None:
        super().flush()
        if self.is_finished and not (self.lost or self.is_running):
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.transport = ClosedTransport()


class _NoSocket:
    """The part of `asyncio.Transport` that a connection uses. It keeps the reply."""

    def __init__(self, client: ConsoleClient, done: Callable[[bytes, int], None]) -> None:
        self._client = client
        self._done: Callable[[bytes, int], None] | None = done
        self._reply = bytearray()

    def write(self, data: bytes) -> None:
        self._reply += data[: REPLY_MAX - len(self._reply)]

    def close(self) -> None:
        done = self._done
        self._done = None
        if done is not None:
            database = self._client.db_index
            self._client.connection_lost(None)
            done(bytes(self._reply), database)

    abort = close

    def get_extra_info(self, name: str) -> None:
        return None

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        """Do nothing: no more requests follow."""

    resume_reading = pause_reading
