"""Pop delivery: an element that provably has not reached its client goes back to where it was.

A pop takes a commit, so a worker that is stopped or killed often leaves between its BRPOP and the reply. The
process that has the worker's connection, which is a proxy, a follower or the leader, then asks the cluster to
put the element back (`features.returns`).

An element must never return if the client may have read it. Its job would run twice, or a semaphore would get
a further token. TCP says little about that. A client that has sent EOF may have left, or may be `nc`, which
still reads. A reset may mean that the client has closed its socket with the reply unread, but Jedis and load
balancers close every connection with a reset. So only these cases count as proof:

    what happens                                       why the client cannot have the element
    -----------------------------------------------    -----------------------------------------------------
    The connection ends, or the client gets an         The end of the reply was never sent.
    error, before the whole reply has left.

    The client has sent EOF. It gets only the first    The same. A closed socket answers with a reset. If
    byte, as a *probe*, and a reset follows.           the byte is acknowledged, the client gets the rest.

    A Unix socket is reset, and the reply was the      Only unread bytes cause that reset.
    last thing sent.

In every other case, the element stays taken, as in Redis.

A Celery worker leaves its next job unread while it waits for a commit on another connection. So redis-py
on this machine gets a probe even without EOF, and the rest only directly after it has read one. If it dies
before that, the first case applies.

The rule covers a blocking pop that is its connection's last request (`may_return`). A pop that does not block
may be meant to discard, and the later requests of a pipeline may rely on the pop.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from ironkv.state.commands.blocking import MAY_RETURN
from ironkv.state.commands.table import Command

RELAY_S: Final = 0.05
"""Minimum seconds between a probe and the rest. A relay acknowledges the probe before it tries its client."""
LOOK_FIRST_S: Final = 0.005
LOOK_MAX_S: Final = 0.5
"""Seconds between two looks at a probe after EOF. The time doubles from the first value to the second."""
QUICK_LOOKS: Final = 6
"""Looks at a probe that the client has to read, one in each turn of the event loop, before timers follow."""
PROBES_MAX: Final = 4
"""Number of such probes in front of one reply."""
READER_LOOK_MIN_S: Final = 0.001
READER_LOOK_MAX_S: Final = 0.01
"""Seconds between two looks at a probe that the client has to read. The client waits up to that long."""
READER_MAX_S: Final = 1.0
"""Seconds after which a client gets the rest although it has not read its probe. A failover takes less."""
LONG_REPLY_BYTES: Final = 16 << 10
"""Size from which a reply may wait in the buffers of this machine until its client reads."""
LATE_READER: Final = b"redis-py"
"""CLIENT SETINFO name of the library whose workers leave replies unread. Others would only lose time."""


def may_return(command: Command | None, *, is_last_request: bool, wants_reply: bool) -> bool:
    """Return whether the rule covers a request outside of a transaction.

    `wants_reply` is False if CLIENT REPLY drops the reply.
    """
    return command is not None and MAY_RETURN in command.own_traits and is_last_request and wants_reply


def has_elements(wire: bytes) -> bool:
    """Return whether this beginning of a blocking pop's reply is neither null nor an error."""
    return wire.startswith((b"*2", b"*3"))


class TakenPop(Protocol):
    """A pop that may have taken elements. Exactly one of its two methods is called, once."""

    @property
    def has_large_reply(self) -> bool:
        """Whether the reply may have been passed on in parts, and takes memory until the pop is settled."""

    def put_back(self) -> None:
        """Have the elements returned to their key."""

    def leave_taken(self) -> None:
        """Free what `put_back` would have needed."""


class PopReceiver(Protocol):
    """What a delivery needs of the client's connection."""

    def has_input_ended(self) -> bool:
        """Return whether the client's EOF or reset has arrived, even if it is not read yet."""

    def has_accepted_output(self) -> bool | None:
        """Return True if all output is acknowledged, False if the connection is broken, and else None.

        In a Unix socket, only output that the client has read counts as acknowledged.
        """

    def has_unsent_output(self) -> bool:
        """Return whether the end of the output has certainly not left this machine."""

    def unread_by_peer(self) -> int | None:
        """Return the bytes that wait in the client's socket; None unless that is a local TCP socket."""

    def end_probe(self, rest: bytes) -> None:
        """Pass the output that was held back through `PopDelivery.outgoing` again, and send the result.

        Unless that begins another probe, the connection may be closed now.
        """


class PopDelivery:
    """Follows the reply to one connection's latest pop, until the element is delivered or put back."""

    __slots__ = (
        "_call_later",
        "_held",
        "_is_long",
        "_is_unix_socket",
        "_pop",
        "_probes_left",
        "_reads_late",
        "_receiver",
        "_unsent",
    )

    def __init__(
        self,
        receiver: PopReceiver,
        call_later: Callable[[float, Callable[[], None]], object],
        *,
        library: bytes,
        is_unix_socket: bool,
    ) -> None:
        """Prepare for the pops of one connection. `library` is the client's CLIENT SETINFO name."""
        self._receiver: PopReceiver | None = receiver
        self._call_later = call_later
        self._is_unix_socket = is_unix_socket
        self._reads_late = library.partition(b"(")[0] == LATE_READER and receiver.unread_by_peer() is not None
        """Whether the client has to read a probe before it gets the rest of each reply."""
        self._probes_left = 0
        """Probes that the client may yet have to read for the present pop, including one that is out."""
        self._pop: TakenPop | None = None
        self._unsent = 0
        """Bytes of output up to the end of the pop's reply that have not passed `outgoing`."""
        self._is_long = False
        self._held: list[bytes] | None = None
        """Output behind a probe; None if no probe is out."""

    @property
    def is_probing(self) -> bool:
        """Whether output is held back. The connection must stay open until `PopReceiver.end_probe`."""
        return self._held is not None

    def begin(self, pop: TakenPop, unsent: int) -> None:
        """Follow a pop whose reply ends with the last of the next `unsent` bytes of output."""
        if self._pop is not None:
            self.leave_taken()
        self._pop = pop
        self._unsent = unsent
        self._probes_left = PROBES_MAX if self._reads_late else 0
        self._is_long = unsent >= LONG_REPLY_BYTES or pop.has_large_reply
        if not unsent:
            self.leave_taken()
        elif self._receiver is None:
            self._put_back()

    def outgoing(self, data: bytes) -> bytes:
        """Return what to write of the next output. Call this directly before each write to the socket."""
        if self._pop is None:
            return data
        if self._held is not None:
            self._held.append(data)
            return b""
        if len(data) < self._unsent:
            self._unsent -= len(data)
            return data
        assert self._receiver is not None
        if self._unsent > 1 and self._receiver.has_input_ended():
            self._probes_left = 0
            return self._probe(data, self._look_for_reset)
        if self._unsent > 1 and self._probes_left:
            return self._probe(data, partial(self._look_quickly, QUICK_LOOKS))
        if len(data) == self._unsent:
            self._unsent = 0
            if self._is_long:
                self._call_later(LOOK_FIRST_S, partial(self._look_at_long_reply, self._pop))
        else:
            self.leave_taken()
        return data

    def leave_taken(self) -> None:
        """End the delivery without a return, for example because the client has sent another request."""
        pop = self._pop
        if pop is not None:
            self._pop = None
            pop.leave_taken()
            if self._held is not None:
                self._end_probe(b"".join(self._held))

    def stop_awaiting_reader(self) -> None:
        """Send the rest without waiting for the client to read, for example before a planned close."""
        if self._probes_left:
            self._probes_left = 0
            if self._held is not None:
                self._end_probe(b"".join(self._held))

    def on_closing(self) -> None:
        """Note that either side has begun to close. If the reply was sent, a later reset proves nothing."""
        if not self._unsent:
            self.leave_taken()

    def on_close(self, error: Exception | None) -> None:
        """Note that nothing more can be sent. `error` is what has ended the connection, if anything."""
        if self._pop is not None and (self._unsent or self._is_unread_after(error)):
            self._put_back()
        self.leave_taken()
        self._receiver = None

    def _is_unread_after(self, error: Exception | None) -> bool:
        """Return whether the end of the connection proves that the reply, which was written, is not read."""
        if self._is_unix_socket and isinstance(error, ConnectionResetError):
            return True
        # After an orderly close, the kernel would still send the rest.
        return error is not None and self._receiver is not None and self._receiver.has_unsent_output()

    def _put_back(self) -> None:
        pop = self._pop
        assert pop is not None
        self._pop = None
        pop.put_back()
        if self._held is not None:
            self._end_probe(b"")

    def _probe(self, data: bytes, look: Callable[[list[bytes], float], None]) -> bytes:
        """Hold back all but the first byte of `data`, and return that byte."""
        self._held = [data[1:]]
        self._unsent -= 1
        self._call_later(0.0, partial(look, self._held, 0.0))
        return data[:1]

    def _look_quickly(self, looks: int, held: list[bytes], waited_s: float) -> None:
        """Send the rest if the client has only just read the probe in front of `held`, and so is alive."""
        if held is not self._held or self._receiver is None:
            return
        if not self._receiver.unread_by_peer():
            self.stop_awaiting_reader()
        elif looks > 1:
            self._call_later(0.0, partial(self._look_quickly, looks - 1, held, waited_s))
        else:
            self._call_later(READER_LOOK_MIN_S, partial(self._look_for_reader, held, waited_s))

    def _look_for_reader(self, held: list[bytes], waited_s: float) -> None:
        """Send another probe once the client has read the one in front of `held`.

        The client may have been killed since, and its socket stays open while the kernel frees its memory.
        """
        if held is not self._held or self._receiver is None:
            return
        if waited_s >= READER_MAX_S:
            self.stop_awaiting_reader()
        elif self._receiver.unread_by_peer():
            delay_s = min(max(waited_s / 8, READER_LOOK_MIN_S), READER_LOOK_MAX_S)
            self._call_later(delay_s, partial(self._look_for_reader, held, waited_s + delay_s))
        else:
            self._probes_left -= 1
            self._end_probe(b"".join(held))

    def _look_for_reset(self, held: list[bytes], waited_s: float) -> None:
        """See whether a client that has sent EOF has accepted the probe in front of `held`."""
        if held is not self._held or self._receiver is None:
            return
        has_accepted = self._receiver.has_accepted_output()
        if has_accepted is False:
            self._put_back()
        elif (has_accepted or self._is_unix_socket) and waited_s >= RELAY_S:
            # A closed Unix socket refuses the probe at once, so a busy client need not read it first.
            self.leave_taken()
        else:
            delay_s = min(max(waited_s / 2, LOOK_FIRST_S), LOOK_MAX_S)
            self._call_later(delay_s, partial(self._look_for_reset, held, waited_s + delay_s))

    def _look_at_long_reply(self, pop: TakenPop) -> None:
        """Leave a long reply taken once it has left, so that no node holds it during the whole job."""
        if pop is not self._pop or self._receiver is None:
            return
        if self._receiver.has_accepted_output() and not self._receiver.has_unsent_output():
            self.leave_taken()
        else:
            self._call_later(LOOK_MAX_S, partial(self._look_at_long_reply, pop))

    def _end_probe(self, rest: bytes) -> None:
        self._held = None
        assert self._receiver is not None
        self._receiver.end_probe(rest)
