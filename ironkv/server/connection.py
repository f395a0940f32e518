"""Connection: parses a client's requests and returns the replies in request order.

Three things can stand between a request and its reply:
    pending   Replies owed by batches that are not applied yet. Later requests continue; those that do not
              write become deferred replies (`replication.proposals`).
    backlog   Requests that wait for a ReadIndex round, a `ReplyFuture` or earlier replies. Requests that
              arrive meanwhile are appended.
    pauses    Reasons to parse no more requests: back-pressure limits memory. The socket is not read either,
              unless the client would then wait for ever (`server.read_ahead`).
"""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Final, cast

from ironkv.errors import ReplyError
from ironkv.resp.parser import GETS, SINGLE
from ironkv.server.backpressure import CHUNK_MAX
from ironkv.server.client_state import OUT_SLICE, PENDING_MAX, ClientState
from ironkv.server.hot_path import run_common
from ironkv.server.read_ahead import ReadAhead

if TYPE_CHECKING:
    from ironkv.server.dispatch import Dispatch

FULL: Final = 250_000
"""Minimum bytes of a chunk that filled the read buffer, so that more data waits in the socket.

libuv would continue with this client, for up to 8 MB of requests, before it serves other clients or nodes.
"""
LINGER_S: Final = 1.0
"""Seconds for a rejected client to confirm the end of TLS. `maxclients` does not limit such connections."""
READ_AHEAD: Final = "read ahead"
"""Reason of a pause while bytes that were read ahead wait, because new ones must not overtake them."""


class Connection(ClientState, asyncio.Protocol):
    """Client connection: reads requests from the socket, and writes replies when the client reads them.

    Implements `commands.session.Session`.
    """

    __slots__ = ("_counted_output", "_protocol_error", "_unfinished", "_unsent", "read_ahead", "transport")

    transport: asyncio.Transport

    def __init__(self, dispatch: Dispatch) -> None:
        super().__init__(dispatch)
        self._protocol_error: ReplyError | None = None
        """Error to send before closing, if the client did not send valid RESP."""
        self._unfinished = 0
        """Bytes received since the last chunk that completed a request."""
        self._unsent = 0
        """Bytes in the socket's write buffer at the last call of `takes_replies`."""
        self._counted_output = 0
        """Bytes of unsent replies that `ClientMemory` knows of."""
        self.read_ahead: ReadAhead | None = None
        """Bytes that were received during a pause; None until the first pause."""

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        sock = transport.get_extra_info("socket")
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.fd = sock.fileno()
        self.local_address = _host_port(transport.get_extra_info("sockname"))
        is_tcp = sock.family != socket.AF_UNIX
        self.address = _host_port(transport.get_extra_info("peername")) if is_tcp else self.local_address
        self.transport.set_write_buffer_limits(high=OUT_SLICE)
        self.dispatch.on_connect(self, sock)

    def data_received(self, data: bytes) -> None:
        if self.closing or self.ending:
            return
        if self._pauses:
            self._keep(data)
            return
        parser = self.parser
        if len(data) < SINGLE and (request := parser.single(data)) is not None:
            if not run_common(self.dispatch, self, [request], len(data)):
                self.dispatch.on_requests(self, [request], len(data))
            if self.out and not self.dirty:
                self.flush()
            return
        if (
            data[8:11] in GETS
            and len(data) <= CHUNK_MAX
            and (keys := parser.keys_of_gets(data)) is not None
            and run_common(self.dispatch, self, [[data[8:11], keys[0]]], len(data), keys)
        ):
            if self.out and not self.dirty:
                self.flush()
            return
        self._parse(data)

    def _parse(self, data: bytes) -> None:
        """Run the requests that a chunk completes."""
        parser = self.parser
        one_by_one = not parser.trusted
        requests = parser.feed(data)
        if requests:
            size, self._unfinished = len(data) + self._unfinished, 0
            if not run_common(self.dispatch, self, requests, size):
                self.dispatch.on_requests(self, requests, size)
            if one_by_one:
                self._take_further()
        else:
            self._unfinished += len(data)
        if parser.error is not None:
            self._protocol_error = parser.error
            self.ending = True
            self._drop_read_ahead()
            self.flush()
        elif self.out and not self.dirty:
            self.flush()
        if len(data) >= FULL and len(requests) > 1 and not self.closing:
            self.pause("turn")
            self.dispatch.schedule_flush(self)
            self.dispatch.server.wake()
        self.dispatch.client_memory.grew(len(data) + parser.overhead)

    def _take_further(self) -> None:
        """Run what an unauthenticated client sent behind its first request, which may have been AUTH."""
        while not self.closing and (requests := self.parser.more()):
            self.dispatch.on_requests(self, requests, 0)

    def eof_received(self) -> bool:
        # A client may half-close the connection after its last request. It still gets the replies that it is
        # owed.
        self.ending = True
        if self.forwarded is not None:
            self.forwarded.client_ends()
        if self.future is not None and self.future.idle:
            return False  # a blocking command must not take an element for a client that has left
        if self.transport.get_extra_info("sslcontext") is not None:
            return False  # a TLS connection cannot be half-closed
        return bool(self.pending or self.suspended or self.backlog or self.out or READ_AHEAD in self._pauses)

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = self.closing = True
        self._drop_output()
        self._drop_read_ahead()
        self.parser.clear()
        self.backlog.clear()
        if self.future is not None:
            self.future.cancel()
        self.dispatch.on_disconnect(self)

    def pause_writing(self) -> None:
        self.pause("slow reader")

    def resume_writing(self) -> None:
        self.last_active = self.node.now_s
        self._counted_output = self.heavy
        if self.read_ahead is not None:
            self.read_ahead.has_read = True
        self.resume("slow reader")
        self.flush()
        if self.forwarded is not None:
            self.forwarded.client_took()

    def takes_replies(self) -> bool:
        unsent = self.transport.get_write_buffer_size()
        before, self._unsent = self._unsent, unsent
        return unsent not in (0, before)

    # -- back-pressure

    def pause(self, reason: str) -> None:
        if not self._pauses and not self.lost:
            self._ahead().stop_reading()
        self._pauses.add(reason)

    def resume(self, reason: str) -> None:
        if reason in self._pauses:
            self._pauses.remove(reason)
            if not self._pauses and not self.lost:
                self.transport.resume_reading()
            elif self._pauses == {READ_AHEAD}:
                self.dispatch.server.call_later(0, self._catch_up)

    @property
    def is_paused(self) -> bool:
        return bool(self._pauses)

    def _ahead(self) -> ReadAhead:
        if self.read_ahead is None:
            self.read_ahead = ReadAhead(self)
        return self.read_ahead

    def _keep(self, data: bytes) -> None:
        """Keep bytes that arrive during a pause."""
        self.last_active = self.node.now_s
        self._pauses.add(READ_AHEAD)
        self._ahead().add(data)
        self.dispatch.client_memory.grew(len(data))

    def _catch_up(self) -> None:
        """Run one chunk that was read ahead. The next one follows after the requests of other clients."""
        if self._pauses != {READ_AHEAD} or self.closing:
            return
        ahead = self._ahead()
        self._pauses.add("turn")  # its end in `flush` leads to the next call
        self.dispatch.schedule_flush(self)
        self.dispatch.server.wake()
        try:
            self._parse(ahead.take())
        except Exception:  # the event loop does the same after an exception in `data_received`
            self.kill()
            raise
        if not ahead.size:
            self._drop_read_ahead()

    def _drop_read_ahead(self) -> None:
        """Forget the bytes that were read ahead, and what is known of how the client reads."""
        if self.read_ahead is not None:
            self.read_ahead.clear()
            self.read_ahead = None
            self.resume(READ_AHEAD)
            if self._pauses and not self.lost:
                self._ahead().stop_reading()

    # -- output

    def flush(self) -> None:
        self.dirty = False
        if self._own_pushes:
            self.push_own()
        if self.out:
            if self.lost:
                self._drop_output()
            elif self.heavy > OUT_SLICE:
                self._send_slices()
            else:
                data = b"".join(self.out)
                size = len(data)
                self.node.bytes_out += size
                if size > self.largest_write:
                    self.largest_write = size
                self.transport.write(data)
                self.out.clear()
                self.heavy = 0
            if self.subscriptions is not None:
                self.dispatch.output_limit.enforce(self, self.node.now_s)
        if self._pauses:
            self.resume("turn")
            if self.pending < PENDING_MAX and not self.backlog:
                self.resume("pending")
            if self.dispatch.backpressure.may_resume(self, self.node.now_s):
                self.resume("weight")
            if self.is_slow:
                self._count_output()
        if self.pending or self.suspended or self.lost or self.out:
            return
        if self.closing or (self.ending and not self.backlog and READ_AHEAD not in self._pauses):
            self._close()
        elif self.backlog:
            self.dispatch.suspensions.resume(self)

    def _count_output(self) -> None:
        unsent = self.heavy + self.transport.get_write_buffer_size()
        before, self._counted_output = self._counted_output, unsent
        self.dispatch.client_memory.grew(max(0, unsent - before))

    def _send_slices(self) -> None:
        """Write large output in slices, until the client is slow.

        The rest follows once the client has read these.
        """
        out, at = self.out, 0
        while at < len(out) and "slow reader" not in self._pauses:
            if len(out[at]) > OUT_SLICE:  # slices are views, so that a long string is never copied as a whole
                view = memoryview(out[at])
                pieces = [view[low : low + OUT_SLICE] for low in range(0, len(view), OUT_SLICE)]
                out[at : at + 1] = cast("list[bytes]", pieces)
            begin, size = at, 0
            while at < len(out) and size < OUT_SLICE and len(out[at]) <= OUT_SLICE:
                size += len(out[at])
                at += 1
            self.node.bytes_out += size
            self.largest_write = max(self.largest_write, size)
            self.transport.write(b"".join(out[begin:at]))
        if at < len(out):
            del out[:at]
        else:
            self._drop_output()

    def _drop_output(self) -> None:
        self.out.clear()
        self.heavy = self._counted_output = 0

    def _close(self) -> None:
        """Close the connection after the last reply."""
        if self._protocol_error is not None and not self.closing:
            self.answer(self._protocol_error)
            self.transport.write(b"".join(self.out))
            self.out.clear()
        self.closing = True
        self.transport.close()

    def close(self, last: bytes = b"") -> None:
        self.closing = True
        if last:
            self.transport.write(last)
        self.transport.close()

    def reject(self, error: bytes) -> None:
        """Send an error to a new client, and close its connection."""
        self.close(error)
        if self.transport.get_extra_info("sslcontext") is not None:
            self.dispatch.server.call_later(LINGER_S, self.transport.abort)

    def kill(self) -> None:
        self.lost = self.closing = True  # later replies are discarded
        self._drop_output()
        self.dispatch.on_disconnect(self)
        self.transport.abort()

    def buffer_sizes(self) -> tuple[int, int]:
        waiting = 0 if self.lost else self.transport.get_write_buffer_size()
        ahead = 0 if self.read_ahead is None else self.read_ahead.size
        return self.parser.held + ahead, waiting + sum(map(len, self.out))


def _host_port(name: object) -> str:
    if isinstance(name, tuple):
        host, port = name[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"{name}:0" if isinstance(name, str) else "?:0"
