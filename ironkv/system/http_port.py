"""HTTP port of a node or a proxy: serves an aiohttp application, and limits what a stranger can cost.

Anybody who reaches the port can send requests, because the probes need no token. By itself, aiohttp accepts
any number of connections, buffers megabytes of pipelined requests for each, and copies a malformed request
into the log, even if the malformed line is the header with the token. So this port has four rules:

- It keeps at most `CONNECTIONS_MAX` connections, and closes an old one to accept another.
- It takes at most `INPUT_MAX` bytes from a connection. Long before that, it tells the client to reconnect.
  Only a request that has passed the access control may send more (`allow_body`).
- The log shows only the type and the place of an error, at a limited rate.
- Nothing outlives its connection. aiohttp leaves a failed or unanswered request in a reference cycle, for
  example through the traceback of its error. A node never frees an old cycle, so the port breaks these.
"""

import asyncio
import logging
import socket
import ssl
import traceback
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast

from aiohttp import StreamReader, web
from aiohttp.http import HttpProcessingError
from aiohttp.typedefs import Handler

from ironkv.system.failures import FailureLog
from ironkv.system.open_files import HTTP_PORT_LEAVES, strangers_allowed
from ironkv.system.tls import Port, PortLimits

FIRST_S: Final = 10.0
"""Time limit for the first complete request of a connection, in seconds."""
CONNECTIONS_MAX: Final = 100
INPUT_MAX: Final = 256 << 10
"""Bytes of one connection after which its input is discarded. One request may always use half of them."""


class _Arrival(asyncio.Protocol):
    """Placeholder asyncio protocol that hands a connection to the HTTP server after its TLS handshake.

    asyncio never tells a protocol about a failed handshake. If the HTTP server counted a connection or
    allocated anything for it before the handshake, that would never be released. `Port` limits the number of
    unfinished handshakes.
    """

    def __init__(self, admit: Callable[[asyncio.BaseTransport], None]) -> None:
        self._admit = admit

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._admit(transport)


class _HttpConnection(web.RequestHandler):
    """Connection of aiohttp, with a limit on its input and without aiohttp's own log lines."""

    def __init__(self, server: web.Server, failures: FailureLog) -> None:
        silent = logging.Logger(__name__, logging.CRITICAL)
        loop = asyncio.get_running_loop()
        super().__init__(server, loop=loop, logger=silent, access_log=None, auto_decompress=False)  # type: ignore[arg-type]
        self._failures = failures
        self.received = 0
        """Bytes that were passed to aiohttp since the connection was made."""
        self._input_max = INPUT_MAX
        self._excess = b""
        """The first bytes beyond the limit. Reading pauses after them, until the handler calls `allow_body`
        or ends."""
        self.first_request_timer = loop.call_later(FIRST_S, self._abort)
        """Closes a connection that sends no request: it would count against the limit forever."""
        self.is_asking = False
        """Whether a request is in progress."""
        self._body: StreamReader | None = None
        """Body of the request that was last answered. aiohttp reads the body to its end."""
        self.timeouts: set[asyncio.Timeout] = set()
        """Timeouts of the work that ends with this connection (`wait_while_connected`)."""

    def data_received(self, data: bytes) -> None:
        room = self._input_max - self.received
        self.received += min(len(data), room)
        super().data_received(data[:room])
        self._drop_tracebacks()
        if len(data) > room and not self._excess and self.transport is not None:
            self._excess = data[room:]
            self.transport.pause_reading()

    def allow(self, size: int) -> None:
        """Take `size` more bytes than from a stranger."""
        self._input_max = INPUT_MAX + size
        self.read_on()
        excess, self._excess = self._excess, b""
        self.data_received(excess)

    def read_on(self) -> None:
        """End the pause at the limit. Closing a socket with unread input would destroy the response."""
        if self._excess and self.transport is not None:
            self.transport.resume_reading()

    async def start(self) -> None:
        try:
            await super().start()
        finally:
            self._messages.clear()  # the body of an unanswered request refers to this connection

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        if self.transport is not None:
            self._body = request.content
        if isinstance(resp, web.HTTPException):
            resp.__traceback__ = None
        try:
            return await super().finish_response(request, resp, start_time)
        finally:
            self._drop_tracebacks()  # the requests behind an `Upgrade` header are only parsed now
            match = cast(web.Request, request)._match_info
            if match is not None and match.http_exception is not None:
                # The route of a 404 or 405 refers to itself, and an unsent response to the request.
                vars(match.route).clear()
                resp._req = None

    def handle_error(self, *args: Any, **options: Any) -> web.StreamResponse:
        try:
            return super().handle_error(*args, **options)
        except ConnectionError:  # a part of the response is already sent
            self._abort()
            return web.Response(status=500)

    def _drop_tracebacks(self) -> None:
        """Drop the tracebacks of the parser's errors, which wait among the requests."""
        for message, _ in self._messages:
            if error := getattr(message, "exc", None):
                error.__traceback__ = None

    def log_exception(self, *args: Any, **options: Any) -> None:
        """Log an error without its text, which may quote the request."""
        error = options.get("exc_info")
        if isinstance(error, HttpProcessingError):
            text = "the HTTP port has received a malformed request"
        elif isinstance(error, BaseException) and (frames := traceback.extract_tb(error.__traceback__)):
            place = f"{frames[-1].filename}, line {frames[-1].lineno}"
            text = f"an HTTP request has failed with {type(error).__name__} in {place}"
        else:
            text = "an HTTP request has failed"
        self._failures.add("HTTP requests", text)
        if isinstance(error, BaseException):
            error.__traceback__ = None

    def connection_lost(self, exc: BaseException | None) -> None:
        self.first_request_timer.cancel()
        super().connection_lost(exc)
        for timeout in self.timeouts:
            if not timeout.expired():
                timeout.reschedule(0)
        if self._body is not None:
            self._body.feed_eof()  # aiohttp would wait 10 s for the rest, and keep the request that long
            self._body = None

    def _abort(self) -> None:
        if self.transport is not None:
            self.transport.abort()


def allow_body(request: web.Request, size: int) -> None:
    """Let a request have a body of `size` bytes. Call this only if its sender is no stranger."""
    cast(_HttpConnection, request.protocol).allow(size)


async def wait_while_connected[T](request: web.Request, work: Awaitable[T], timeout_s: float) -> T:
    """Like `asyncio.wait_for`, but also cancel `work` and raise TimeoutError when the client disconnects.

    aiohttp's `handler_cancellation` would cancel every handler. Then nobody would receive the exception of a
    task that several requests share, and a stranger could cause an internal error by disconnecting.
    """
    connection = cast(_HttpConnection, request.protocol)
    async with asyncio.timeout(0 if connection.transport is None else timeout_s) as timeout:
        connection.timeouts.add(timeout)
        try:
            return await work
        finally:
            connection.timeouts.remove(timeout)


@web.middleware
async def _track_request(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Mark the connection as busy, and close it after the response if half of `INPUT_MAX` is used up.

    It is also closed if the request's body is still arriving, because the rest may use up the limit.
    """
    connection = cast(_HttpConnection, request.protocol)
    connection.first_request_timer.cancel()
    connection.is_asking = True
    response: web.StreamResponse | None = None
    try:
        response = await handler(request)
    except web.HTTPException as error:
        response = error
        raise
    else:
        return response
    finally:
        connection.is_asking = False
        connection.read_on()
        if response is not None and (connection.received > INPUT_MAX // 2 or not request.content.is_eof()):
            response.force_close()
        del response  # an exception refers to this frame, and a node never frees an old cycle


class GuardedHttpPort:
    """Serves an application on listening sockets. All methods must run on the same event loop."""

    def __init__(self, application: web.Application) -> None:
        application.middlewares.insert(0, _track_request)
        self._runner = web.AppRunner(application, handle_signals=False, shutdown_timeout=1)
        self._failures = FailureLog()
        limits = PortLimits(HTTP_PORT_LEAVES, lambda: strangers_allowed(CONNECTIONS_MAX))
        self._port = Port(lambda: _Arrival(self._admit), limits)

    async def adopt(self, sock: socket.socket, context: ssl.SSLContext | None) -> None:
        """Serve on a socket that is already listening, and close it at the end. `context` enables TLS."""
        if self._runner.server is None:
            await self._runner.setup()
        await self._port.adopt(sock, context)

    async def renew(self, context: ssl.SSLContext) -> None:
        """Use another TLS context for new connections."""
        await self._port.renew(context)

    def stop_accepting(self) -> None:
        self._port.close()

    async def close(self) -> None:
        """Stop accepting, and close the connections after their current requests."""
        self.stop_accepting()
        await self._runner.cleanup()

    def _admit(self, transport: asyncio.BaseTransport) -> None:
        """Hand an established connection to aiohttp, or close the connection if there are too many."""
        server = self._runner.server
        if server is None or not _make_room(cast("list[_HttpConnection]", server.connections)):
            transport.close()
            return
        connection = _HttpConnection(server, self._failures)
        transport.set_protocol(connection)
        connection.connection_made(transport)


def _make_room(connections: list[_HttpConnection]) -> bool:
    """Return whether one more connection fits, after closing old ones if necessary.

    Without that, strangers could use up the limit on connections. The liveness probe would then fail, and a
    supervisor would restart a healthy process. The oldest idle connection is closed first, unless most
    connections have a request in progress. So idle connections cannot push out a slow scrape of the metrics,
    and busy ones cannot push out a probe whose request has not arrived yet.
    """
    idle: list[asyncio.Transport] = []
    busy: list[asyncio.Transport] = []
    for connection in connections:
        if connection.transport is not None and not connection.transport.is_closing():
            (busy if connection.is_asking else idle).append(connection.transport)
    allowed = strangers_allowed(CONNECTIONS_MAX)
    while (idle or busy) and len(idle) + len(busy) >= allowed:
        max(idle, busy, key=len).pop(0).abort()
    return allowed >= 1
