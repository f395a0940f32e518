"""Connection: a client with a socket. It parses requests, and writes replies as fast as the client reads.

Back-pressure limits its memory: while there is a reason to pause, no more requests are parsed. The socket is
not read either, unless the client would then wait for ever (`server.read_ahead`).
"""

from __future__ import annotations

import asyncio
import socket
from typing import Final, cast

from ironkv import planned_close
from ironkv.errors import ReplyError
from ironkv.resp.parser import GETS, SINGLE
from ironkv.resp.replies import NULL_ARRAY
from ironkv.server.backpressure import CHUNK_MAX
from ironkv.server.client import HELD, OUT_SLICE, PENDING_MAX, Client
from ironkv.server.read_ahead import ReadAhead
from ironkv.server.server import Server
from ironkv.system.hangup import (
    ClosedTransport,
    end_output,
    has_hung_up,
    has_peer_left,
    is_delivering,
    read_end_last,
)
from ironkv.system.keepalive import keep_alive

TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"
FULL: Final = 250_000
"""Minimum bytes of a chunk that filled the read buffer, so that more data waits in the socket.

libuv would continue with this client, for up to 8 MB of requests, before it serves other clients or nodes.
That takes seconds if they are many, or have many arguments.
"""
LINGER_S: Final = 1.0
"""Seconds for a rejected client to confirm the end of TLS. `maxclients` does not limit such connections."""
GATHERED_PIECES: Final = 512
"""Maximum pieces of output that wait for the replies behind them. A short reply has up to three."""
GATHERED_BYTES: Final = 64 << 10
"""Maximum bytes of large replies that wait in this way. Beyond either limit, one write more costs little."""
READ_AHEAD: Final = "read ahead"
"""Reason of a pause while bytes that were read ahead wait, because new ones must not overtake them."""
WINDING_DOWN: Final = "winding down"
"""Reason of a pause while the last pipeline before a planned close arrives."""
_NO_ADDRESS: Final = "?:0"
"""Address of a client that has reset its connection before the node accepted it."""


class _BrokenTransport(ClosedTransport):
    """Stand-in for the socket of a client that has left before its requests have run."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self._connection: Connection | None = connection

    def close(self) -> None:
        if (connection := self._connection) is not None:
            self._connection = None
            connection.server.group.scheduler.call_later(0, lambda: connection.connection_lost(None))

    abort = close


class Connection(Client, asyncio.Protocol):
    """Client connection."""

    __slots__ = (
        "_counted_output", "_has_closed", "_is_finishing", "_loop", "_protocol_error", "_unfinished",
        "_unsent", "read_ahead", "server", "transport",
    )  # fmt: skip

    transport: asyncio.Transport

    def __init__(self, server: Server) -> None:
        super().__init__(server.clients)
        self.server = server
        self._loop = server.loop
        self._protocol_error: ReplyError | None = None
        """Error to send before closing, if the client did not send valid RESP."""
        self._has_closed = False
        """Whether `close` has run. The event loop reports the end of the connection only in a later turn."""
        self._is_finishing = False
        """Whether the last pipeline before a planned close has arrived. The client still reads."""
        self._unfinished = 0
        """Bytes received since the last chunk that completed a request."""
        self._unsent = 0
        """Bytes in the socket's write buffer at the last call of `takes_replies`."""
        self._counted_output = 0
        """Bytes of unsent replies that `Clients.charge_buffer` knows of."""
        self.read_ahead: ReadAhead | None = None
        """Bytes that were received during a pause; None until the first pause."""

    def attach(self, transport: asyncio.Transport) -> None:
        """Join `Clients.all`. Until now nothing may refer to it: a TLS handshake can fail without notice."""
        self.transport = transport
        self.clients.all[self] = None
        self.refresh_gates()

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.attach(cast(asyncio.Transport, transport))
        sock = transport.get_extra_info("socket")
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.fd = sock.fileno()
        self.is_tls = transport.get_extra_info("sslcontext") is not None
        self.local_address = _host_port(transport.get_extra_info("sockname"))
        is_tcp = sock.family != socket.AF_UNIX
        self.address = _host_port(transport.get_extra_info("peername")) if is_tcp else self.local_address
        self.transport.set_write_buffer_limits(high=OUT_SLICE)
        read_end_last(transport)
        clients = self.clients
        settings = self.server.settings
        clients.statistics.connections_received += 1
        if len(clients.by_id) >= settings.limits.maxclients:
            self.close(TOO_MANY_CLIENTS)
        else:
            clients.connected(self)
        if self.closing:
            if self.address != _NO_ADDRESS:  # a client that has already left was not turned away
                clients.statistics.connections_rejected += 1
            if self.is_tls:
                self.server.group.scheduler.call_later(LINGER_S, self.transport.abort)
            return
        clients.by_id[self.id] = self
        if settings.server.tcp_keepalive:
            keep_alive(sock, settings.server.tcp_keepalive)

    def data_received(self, data: bytes) -> None:
        if self.closing or self.ending or self._is_finishing:
            return
        if self._pauses:
            self._keep(data)
            return
        parser = self.parser
        size = len(data)
        name = data[8:11]
        request = parser.single(data) if size < SINGLE else None
        if name in GETS and size <= CHUNK_MAX:
            keys = (
                parser.keys_of_gets(data)
                if request is None
                else request[1:]
                if len(request) == 2 and request[0] == name
                else None
            )
            if keys and (wire := self._loop.shortcut.run_gets(self, name, keys, size)) is not None:
                self.clients.statistics.bytes_out += len(wire)
                if len(wire) > self.largest_write:
                    self.largest_write = len(wire)
                self.transport.write(wire)
                return
        if request is None:
            self._parse(data)
            return
        self._loop.receive(self, [request], size)
        if self.out and not self.dirty:
            self.flush()

    def _parse(self, data: bytes) -> None:
        """Run the requests that a chunk completes."""
        parser = self.parser
        one_by_one = not parser.trusted
        requests = parser.feed(data)
        if requests:
            size = len(data) + self._unfinished
            self._unfinished = 0
            self._loop.receive(self, requests, size)
            if one_by_one:
                self._run_pipelined()
        else:
            self._unfinished += len(data)
        if parser.error is not None:
            self._protocol_error = parser.error
            self.ending = True
            self._drop_read_ahead()
            self.flush()
        elif self.out and not self.dirty:
            self.flush()
        if len(data) >= FULL and (len(requests) > 1 or parser.overhead >= FULL) and not self.closing:
            self.pause_reading("turn")
            self.schedule_flush()
            self.server.group.wake()
        self.clients.charge_buffer(len(data) + parser.overhead)

    def _run_pipelined(self) -> None:
        """Run what an unauthenticated client sent behind its first request, which may have been AUTH."""
        while not self.closing and (requests := self.parser.more()):
            self._loop.receive(self, requests, 0)

    def eof_received(self) -> bool:
        # A client may half-close the connection after its last request. It still gets the replies that it is
        # owed.
        self.ending = True
        for state in self.states:
            state.on_end_of_input(self)
        if self.future is not None and self.future.on_end_of_input is not None:
            self.future.on_end_of_input()
        if self.transport.get_extra_info("sslcontext") is not None:
            return False  # a TLS connection cannot be half-closed
        return self._has_work_left

    @property
    def _has_work_left(self) -> bool:
        return not self.is_finished or READ_AHEAD in self._pauses

    def has_input_ended(self) -> bool:
        has_socket = self.fd >= 0
        return self.ending or (has_socket and has_hung_up(self.transport))

    def connection_lost(self, exc: Exception | None) -> None:
        # A proxy decides itself what becomes of the requests on a lost link.
        may_go_on = self._has_work_left and self.fd >= 0 and not (self.closing or self.is_proxied)
        if may_go_on and has_peer_left(exc):
            self._finish_without_socket()
            return
        self.lost = self.closing = True
        self._drop_output()
        self._drop_read_ahead()
        self.parser.clear()
        self.server.backpressure.leave(self)
        self.forget()

    def _finish_without_socket(self) -> None:
        """Run the requests that have arrived, as after the end of the input, and discard their replies."""
        self.transport = _BrokenTransport(self)
        if not self.ending:
            self.eof_received()
        self.resume_writing()

    def pause_writing(self) -> None:
        self.pause_reading("slow reader")

    def resume_writing(self) -> None:
        self.last_active = self.server.group.cron.now_s
        self._counted_output = self.output_bytes
        if self.read_ahead is not None:
            self.read_ahead.has_read = True
        self.resume_reading("slow reader")
        self.flush()
        for state in self.states:
            state.on_drain(self)

    def takes_replies(self) -> bool:
        unsent = self.transport.get_write_buffer_size()
        before = self._unsent
        self._unsent = unsent
        return unsent not in (0, before)

    # -- back-pressure

    def pause_reading(self, reason: str) -> None:
        if not self._pauses and not self.lost:
            self._ahead().stop_reading()
        self._pauses.add(reason)

    def resume_reading(self, reason: str) -> None:
        if reason in self._pauses:
            self._pauses.remove(reason)
            if not self._pauses and not self.lost:
                self.transport.resume_reading()
            elif self._pauses == {READ_AHEAD}:
                self.server.group.scheduler.call_later(0, self._catch_up)

    @property
    def is_paused(self) -> bool:
        return bool(self._pauses)

    def _ahead(self) -> ReadAhead:
        if self.read_ahead is None:
            self.read_ahead = ReadAhead(self)
        return self.read_ahead

    def _keep(self, data: bytes) -> None:
        """Keep bytes that arrive during a pause."""
        self.last_active = self.server.group.cron.now_s
        self._pauses.add(READ_AHEAD)
        self._ahead().add(data)
        self.clients.charge_buffer(len(data))

    def _catch_up(self) -> None:
        """Run one chunk that was read ahead. The next one follows after the requests of other clients."""
        if self._pauses != {READ_AHEAD} or self.closing:
            return
        ahead = self._ahead()
        self._pauses.add("turn")  # its end in `flush` leads to the next call
        self.schedule_flush()
        self.server.group.wake()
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
            self.resume_reading(READ_AHEAD)
            if self._pauses and not self.lost:
                self._ahead().stop_reading()

    # -- a planned close

    def wind_down(self) -> None:
        """Close the connection after the pipeline that the client may be sending (`ironkv.planned_close`)."""
        if self.closing or self.ending or self.fd < 0:  # it closes after its last reply anyway
            return
        self.pause_reading(WINDING_DOWN)
        ahead = self._ahead()
        ahead.read_on(planned_close.GATHERED_BYTES)
        planned_close.PipelineEnd(self.server.group.scheduler.call_later, lambda: ahead.size, self._finish)

    def _finish(self) -> None:
        """Run the gathered requests, and drop later ones."""
        group = self.server.group
        group.wake()
        if self.closing:
            return
        if not (self._has_work_left or is_delivering(self.transport)):
            self.close()  # the stop must not wait for an idle client to notice
            return
        self._is_finishing = True
        self.resume_reading(WINDING_DOWN)
        self._limit_blocking(group.scheduler.monotonic_ms() + 1000 * planned_close.BLOCKED_MAX_S)
        self.schedule_flush()

    def _limit_blocking(self, until_ms: float) -> None:
        """Keep blocking commands and CLIENT PAUSE from holding up the close. This repeats itself."""
        if self.closing or self.ending:
            return
        scheduler = self.server.group.scheduler
        scheduler.call_later(planned_close.LOOK_EVERY_S, lambda: self._limit_blocking(until_ms))
        if not self.blocked:
            return
        begun = self.pipelined - self.queued
        is_overdue = scheduler.monotonic_ms() >= until_ms
        if self.future is None:  # the first queued request waits at a gate
            if is_overdue and not begun:
                self.close_while_blocked()
        elif begun == 1 and self.future.interrupt is not None:
            self.eof_received()
        elif is_overdue:
            self.unblock(NULL_ARRAY)

    @property
    def has_sent_all(self) -> bool:
        """Whether the connection is closed, and its replies have been delivered."""
        return not self.is_listed or (self._has_closed and not is_delivering(self.transport))

    # -- output

    def flush(self) -> None:
        self.dirty = False
        if self._own_pushes:
            self.push_own()
        if self.out:
            if self.lost:
                self._drop_output()
            elif HELD in self._pauses or (self.gathers_replies and self._awaits_further_replies()):
                pass
            elif self.output_bytes > OUT_SLICE:
                self._send_slices()
            else:
                data = b"".join(self.out)
                size = len(data)
                self.clients.statistics.bytes_out += size
                if size > self.largest_write:
                    self.largest_write = size
                self.transport.write(data)
                self.out.clear()
                self.output_bytes = 0
                self.gathers_replies = False
            if self.listens:
                self.enforce_output_limit()
        if self._pauses:
            self.resume_reading("turn")
            if self.pending < PENDING_MAX and not self._queue:
                self.resume_reading("pending")
            if self.server.backpressure.may_resume(self):
                self.resume_reading("weight")
            if self.is_slow:
                self._count_output()
        if self.pending or self.waits_for is not None or self.lost or self.out or self.is_running:
            return
        is_input_over = self.ending or self._is_finishing
        if self.closing or (is_input_over and not self._queue and READ_AHEAD not in self._pauses):
            self._close()
        elif self._queue:
            self._loop.run(self)
            self.schedule_flush()
            self.server.group.wake()

    def _awaits_further_replies(self) -> bool:
        """Return whether the output so far should wait, because another flush is certain to follow.

        A batch answers within one commit. A suspended client may wait for any time, for example in BLPOP or
        during a pause, so only the reply that began the gathering waits with it. Output that suspends the
        client's requests (`Client.turn`) never waits.
        """
        if not self.pending:
            return self.waits_for is not None and len(self.out) == 1
        return len(self.out) <= GATHERED_PIECES and self.output_bytes <= min(GATHERED_BYTES, OUT_SLICE)

    @property
    def is_finished(self) -> bool:
        """Whether all requests so far have their replies, and the socket has taken these."""
        return not (self.pending or self._queue or self.out) and self.waits_for is None

    def run_confirmed(self, count: int) -> None:
        self._loop.run(self, count)

    def _count_output(self) -> None:
        unsent = self.output_bytes + self.transport.get_write_buffer_size()
        before = self._counted_output
        self._counted_output = unsent
        self.clients.charge_buffer(max(0, unsent - before))

    def _send_slices(self) -> None:
        """Write large output in slices, until the client is slow.

        The rest follows once the client has read these.
        """
        self.gathers_replies = False
        out = self.out
        at = 0
        while at < len(out) and "slow reader" not in self._pauses:
            if len(out[at]) > OUT_SLICE:  # slices are views, so that a long string is never copied as a whole
                view = memoryview(out[at])
                pieces = [view[low : low + OUT_SLICE] for low in range(0, len(view), OUT_SLICE)]
                out[at : at + 1] = cast("list[bytes]", pieces)
            begin = at
            size = 0
            while at < len(out) and size < OUT_SLICE and len(out[at]) <= OUT_SLICE:
                size += len(out[at])
                at += 1
            self.clients.statistics.bytes_out += size
            self.largest_write = max(self.largest_write, size)
            self.transport.write(b"".join(out[begin:at]))
        if at < len(out):
            del out[:at]
        else:
            self._drop_output()

    def _drop_output(self) -> None:
        self.out.clear()
        self.output_bytes = self._counted_output = 0

    def _close(self) -> None:
        """Close the connection after the last reply."""
        if self._protocol_error is not None and not self.closing:
            self.answer(self._protocol_error)
            self.transport.write(b"".join(self.out))
            self.out.clear()
        if self._is_finishing and not (self.ending or self._has_closed) and end_output(self.transport):
            self.lost = self.closing = self._has_closed = True
        else:
            self.close()

    def close(self, last: bytes = b"") -> None:
        if last and not self._has_closed:
            self.transport.write(last)
        self.closing = self._has_closed = True
        self.transport.close()

    def kill(self) -> None:
        self.lost = self.closing = True  # later replies are discarded
        self._drop_output()
        self.server.backpressure.leave(self)
        self.forget()
        self.transport.abort()

    def buffer_sizes(self) -> tuple[int, int]:
        waiting = 0 if self.lost else self.transport.get_write_buffer_size()
        ahead = 0 if self.read_ahead is None else self.read_ahead.size
        return self.parser.held + ahead, waiting + sum(map(len, self.out))


def _host_port(name: object) -> str:
    if isinstance(name, tuple):
        host, port = name[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"{name}:0" if isinstance(name, str) else _NO_ADDRESS
