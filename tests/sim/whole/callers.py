"""Connections from clients, operators and joining nodes to a node: one at a time for each caller."""

from collections import deque
from typing import TYPE_CHECKING, Any

import hiredis

from ironkv.server.connection import Connection
from ironkv.system.hangup import has_accepted_output
from tests.serial.operations import shown
from tests.sim.checks import must
from tests.sim.whole.history import Op
from tests.sim.whole.refusals import check_refusal_of_node, is_refusal
from tests.support.virtual_cluster import Error, Transport

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

FIRST_PORT = 7000
"""Client port of the first node. The others have the next ones."""


class Wire(Transport):
    """Connection between a caller and a node. Data arrives at once, unless one side does not read."""

    def __init__(self, caller: Caller, computer: Computer) -> None:
        super().__init__()
        self._caller = caller
        self._computer = computer
        self._requests: deque[bytes] = deque()
        """Chunks that the node has not read yet. An empty one is the end of the stream."""
        self._is_accepted = self._is_lost = False
        self.may_be_unblocked = False
        """Whether a bystander has picked this connection's id, as it does for CLIENT UNBLOCK."""

    def accept(self) -> None:
        """Tell the node of the connection. It reads nothing from it before."""
        self._is_accepted = True
        self.protocol.connection_made(self)

    def send(self, data: bytes) -> None:
        self._requests.append(data)
        self.is_hung_up |= not data
        process = self._computer.process
        if self._is_accepted and process is not None and process.late_reads is not None:
            process.late_reads.append(self._read)
        else:
            self._computer.do(self._read)

    def _read(self) -> None:
        while self._requests and not (self.reading_paused or self.closed or self._is_lost):
            if data := self._requests.popleft():
                self.protocol.data_received(data)
            elif not self.protocol.eof_received():
                self.close()

    def resume_reading(self) -> None:
        super().resume_reading()
        if self._requests:
            self._computer.later(0, self._read)

    def write(self, data: bytes) -> None:
        assert not self.closed
        if self._caller.is_repeatable:
            self._caller.cluster.note(data)
        if self.stuck:
            super().write(data)
        else:
            self._caller.told(self, data)

    def take_replies(self) -> None:
        """Let the caller read again."""
        self.stuck = False
        data = bytes(self.sent)
        self.sent = bytearray()
        self._caller.told(self, data)
        if not self._is_lost:
            self.drain()

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self._computer.later(0, self._end)

    abort = close

    def _end(self) -> None:
        self.lose()
        self.take_replies()
        self._caller.closed(self)

    def lose(self) -> None:
        """Tell the node that the connection has ended."""
        if not self._is_lost:
            self._is_lost = True
            self.protocol.connection_lost(None)


has_accepted_output.register(Wire, lambda wire: not (wire.closed or wire._is_lost))


class Request:
    """Commands that are one operation of the history together, or not recorded."""

    def __init__(self, commands: list[list[bytes]], op: Op | None) -> None:
        self.commands = commands
        self.op = op
        self.replies: list[Any] = []
        self.term = 0
        """Term of its node when it was sent."""
        self.cached: list[Any] | None = None
        """Entry of the client's cache for the key when the request was sent (`caches`)."""

    @property
    def whole(self) -> bool:
        return len(self.replies) == len(self.commands)


class Caller:
    timeout_ms = 1500.0
    host = "127.0.0.1"
    is_repeatable = True
    """Whether a seed determines its replies. Those to INFO tell of the real process, too."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.computer: Computer | None = None
        self._life = 0
        self._transport: Wire | None = None
        self._reader: Any = None
        self.waiting: deque[Request] = deque()
        self._timeout = 0
        self.stopped = False
        cluster.callers.append(self)

    def stop(self) -> None:
        self.stopped = True

    def connect(self, computer: Computer) -> None:
        if computer.process is None:
            return
        self.computer = computer
        self._life = computer.life
        self._transport = Wire(self, computer)
        self._reader = hiredis.Reader(replyError=Error, notEnoughData=...)  # RESP3 has the reply False
        connection = Connection(computer.process.server)
        transport = self._transport
        transport.protocol = connection
        transport.peer = (self.host, 5555)
        computer.do(transport.accept)

    def send(self, requests: list[Request]) -> None:
        computer = self.computer
        transport = self._transport
        assert computer is not None
        assert transport is not None
        self.waiting.extend(requests)
        for request in requests:
            request.term = computer.core.term if computer.core is not None else 0
        data = b"".join(map(encode, (command for request in requests for command in request.commands)))
        if self.cluster.trace:
            asked = "; ".join(shown(args)[:400] for each in requests for args in each.commands)
            self.cluster.tell(f"{self.name} → {computer.name} {asked}")
        chance = self.cluster.chance
        cut = chance.randrange(len(data)) if chance.random() < 0.1 else len(data)
        for part in (data[:cut], data[cut:]):
            if part:
                transport.send(part)
        self.start_timeout(computer)

    def start_timeout(self, computer: Computer) -> None:
        """Give up on the open requests after `timeout_ms` from now, instead of at an earlier deadline."""
        world = self.cluster.world
        self._timeout += 1
        timeout = self._timeout
        asked_at = world.now

        def give_up() -> None:
            if timeout == self._timeout and self.waiting:
                self.gave_up(computer, asked_at)
                self.hang_up()

        world.after(self.timeout_ms, give_up)

    def told(self, transport: Wire, data: bytes) -> None:
        if transport is not self._transport:
            return
        self._reader.feed(data)
        while transport is self._transport and (reply := self._reader.gets()) is not ...:
            if isinstance(reply, hiredis.PushNotification):
                self.pushed(reply)
                continue
            must(bool(self.waiting), f"{self.name} gets a reply to nothing: {reply!r}")
            request = self.waiting[0]
            request.replies.append(reply)
            if is_refusal(reply) and self.computer is not None:
                check_refusal_of_node(self.name, self.computer, request.term)
            if request.whole:
                self.waiting.popleft()
                self.take(request)

    def stop_reading(self, ms: float) -> None:
        """Leave the replies in the node's buffer for a time."""
        if self.computer is not None and self._transport is not None and not self._transport.stuck:
            self._transport.stuck = True
            self.computer.later(ms, self._transport.take_replies)

    def half_close(self) -> None:
        """End the requests. The node still owes the replies, and then closes the connection."""
        if self._transport is not None:
            self._transport.send(b"")

    def closed(self, transport: Wire) -> None:
        """Note that the node has closed a connection."""
        if transport is self._transport:
            self.forget()

    def take(self, request: Request) -> None:
        """Process a request that has all its replies."""

    def pushed(self, message: list[Any]) -> None:
        """Process a message that is not a reply."""

    def gave_up(self, computer: Computer, asked_at: float) -> None:
        """Handle a request without a reply within `timeout_ms`."""

    def lose(self, computer: Computer) -> None:
        """Drop the connection if it leads to this computer, whose process has ended."""
        if self.computer is computer:
            self.forget()

    def hang_up(self) -> None:
        computer = self.computer
        transport = self._transport
        if computer is not None and transport is not None and computer.life == self._life:
            computer.do(transport.lose)
        self.forget()

    def forget(self) -> None:
        self.computer = self._transport = None
        self.waiting.clear()  # their commands may have been applied


def encode(words: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
