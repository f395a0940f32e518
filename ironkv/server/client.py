"""Client: its session, its states, its queue of requests, and its replies until they are sent.

Three things can stand between a request and its reply:
    queue       Requests that have not run yet. Only the first one can be the reason.
    waits_for   What the client is suspended for: a gate, a ReadIndex round, a future reply.
    pending     Replies that batches owe. Later requests run meanwhile, and their replies follow these.
"""

from __future__ import annotations

import logging
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol, TypeVar, cast

from ironkv.errors import UNKNOWN, CommandError, OutcomeUnknown, ReplyError, reply_for
from ironkv.replication.batch import Batch
from ironkv.resp import replies
from ironkv.resp.parser import Parser
from ironkv.resp.replies import Reply
from ironkv.server.clients import Clients
from ironkv.server.command_stats import RequestSender
from ironkv.server.states import Gate, State
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command, RejectedName
from ironkv.state.commands.transactions import EXEC, aborted
from ironkv.state.machine.items import KnownReply
from ironkv.state.machine.receipts import Recorder
from ironkv.state.tables.users import DEFAULT_NAME

log = logging.getLogger(__name__)
S = TypeVar("S", bound=State)

PENDING_MAX: Final = 20_000
"""Number of owed replies, or of queued requests, at which the server stops reading the socket."""
QUEUE_BYTES: Final = 1 << 20
"""Bytes of queued requests at which the server stops reading the socket."""
REQUEST_BYTES: Final = 150
"""Approximate memory of a short parsed request beside its contents, in bytes."""
OUT_SLICE: Final = 1 << 20
"""Maximum bytes per write of large output, and in the socket's write buffer."""
NAMES_FREE: Final = 1 << 20
"""Bytes that the names of one request may always add to the states of a client (`Client.reserve`)."""
HELD: Final = "held"
"""Reason for `pause_reading` that also keeps all output from being sent."""


class Encoded(NamedTuple):
    """Replies that arrive in the protocol's form, or their first part."""

    wire: bytes


class _StateLookup(Protocol):
    def __call__(self, kind: type[S], /) -> S | None: ...


class Client(RequestSender):
    """One client. `server.connection.Connection` adds the socket."""

    # Without slots, Python looks up each method of an object with more than 30 attributes anew at every call.
    __slots__ = (
        "_lags_since_s", "_own_pushes", "_pauses", "_queue", "_states", "answered", "authenticated",
        "clients", "closing", "created", "db_index", "dirty", "ending", "fd", "follows_redirects", "gates",
        "id", "in_exec", "is_amid_reply", "is_confirmed", "is_current", "is_running", "largest_write",
        "last_active", "last_command", "later", "lib_name", "lib_version", "listens", "local_address", "lost",
        "no_evict", "on_reply", "out", "output_bytes", "parser", "proto", "queue_bytes", "readonly",
        "replies", "state", "user", "waits_for",
    )  # fmt: skip

    counts_bytes = True  # `Backpressure.add`

    def __init__(self, clients: Clients) -> None:
        super().__init__()
        self.clients = clients
        limits = clients.group.settings.limits
        self.parser = Parser(limits.proto_max_bulk_len, limits.client_query_buffer_limit)
        # The session, as CLIENT LIST shows it.
        self.id = clients.next_id()
        self.user = DEFAULT_NAME
        self.authenticated = True
        self.lib_name = self.lib_version = b""
        self.local_address = ""
        self.fd = -1
        self.created = self.last_active = clients.group.cron.now_s
        self.last_command: Command | None = None
        self.proto = 2
        self.db_index = 0
        self.replies = "on"
        """Mode of CLIENT REPLY: `on`, `off`, `skip` (omit this reply) or `skip-next`. See also `record`."""
        self.readonly = self.no_evict = self.follows_redirects = False
        """Set by READONLY, CLIENT NO-EVICT and CLIENT CAPA."""
        self.in_exec = False
        """Whether a LOCAL command of its transaction is running. Such a command must not wait."""
        # Its states.
        self._states: dict[type[State], State] = {}
        self.state = cast(_StateLookup, self._states.get)
        """Returns its state of exactly this class, or None. A transaction asks a dozen times."""
        self.gates = clients.gates
        """The gates among its states, and those of all clients, in order."""
        self.listens = False
        # Its requests.
        self._queue: deque[Args] = deque()
        self.queue_bytes = 0
        """Approximate wire size of the queued requests."""
        self.waits_for: object = None
        self.is_running = False
        """Whether the request loop is taking requests from the queue."""
        self.later = 0
        """Number of requests at the end of the queue that are not part of this turn."""
        self.is_confirmed = self.is_current = False
        """Whether a round has confirmed the state for this turn; whether they may read it for any reason."""
        # Its replies.
        self.out: list[bytes] = []
        self.answered = 0
        """Number of calls of `answer` and `answer_encoded`. It tells whether a failed step has replied."""
        self.on_reply: Callable[[object], None] | None = None
        """Called once with the next reply, even if it is not sent. It gets OutcomeUnknown if none comes."""
        self.output_bytes = 0
        """Bytes of large replies in `out`. Above `OUT_SLICE`, no request runs until the client has read."""
        self.largest_write = 0
        self._own_pushes: list[bytes] = []
        """Messages that must follow the reply that it is waiting for."""
        self.is_amid_reply = False
        """Whether it has received only a part of a reply."""
        self.dirty = False
        """Whether it is in `Clients.dirty`."""
        self._lags_since_s: float | None = None
        """Time since which its unsent bytes exceed `ListenerLimit.soft`."""
        # Its connection.
        self._pauses: set[str] = set()
        """Reasons why the socket is not read."""
        self.ending = False
        """Whether no more requests will arrive. The connection closes after the last reply."""
        self.closing = False
        """Whether no more requests run. The connection closes after the replies so far."""
        self.lost = False
        """Whether further replies are discarded."""

    @property
    def origin_node(self) -> str:
        """Node that forwards the requests of this client; empty if the client is connected here."""
        return ""

    # -- states

    @property
    def states(self) -> list[State]:
        return [*self._states.values()]

    def enter(self, state: S) -> S:
        """Put the client into a state. It replaces one of the same class without `State.on_leave`."""
        self._states[type(state)] = state
        self.renew_gates()
        return state

    def leave(self, kind: type[S]) -> S | None:
        """End the client's state of this class, and return it; None if there is none."""
        state = self._states.pop(kind, None)
        if state is not None:
            self.renew_gates()
            state.on_leave(self)
        return state  # type: ignore[return-value]

    def renew_gates(self) -> None:
        gates = self.clients.gates
        self.listens = False
        for state in self._states.values():
            self.listens |= state.listens
            if isinstance(state, Gate):
                gates += (state,)
        self.gates = self.clients.in_order(gates) if len(gates) > 1 else gates

    def reset(self) -> None:
        """Restore the session of a new client, for RESET."""
        self.name = b""
        self.proto = 2
        self.db_index = 0
        self.set_replies("on")
        self.readonly = self.no_evict = self.follows_redirects = False
        for state in self.states:
            if not state.survives_reset:
                self.leave(type(state))
        self.clients.was_reset(self)

    def forget(self) -> None:
        """End all states and drop all requests, because the client is gone."""
        self._queue.clear()
        if (future := self.future) is not None:
            future.cancel()
        if self.on_reply is not None and not (self.pending and self.clients.group.leading):
            self._show(OutcomeUnknown(UNKNOWN))
        for kind in [*self._states]:
            self.leave(kind)
        self.clients.by_id.pop(self.id, None)
        self.clients.held.pop(self, None)
        self.clients.all.pop(self, None)

    # -- the queue of requests

    @property
    def queued(self) -> int:
        """Number of requests that have not run yet."""
        return len(self._queue)

    @property
    def is_idle(self) -> bool:
        """Whether a new request could run at once."""
        return not (self._queue or self.closing) and self.waits_for is None and self.output_bytes <= OUT_SLICE

    def enqueue(self, requests: Sequence[Args], size: int) -> bool:
        """Add requests of `size` bytes at the end of the queue. Return whether no earlier one waits."""
        queue = self._queue
        is_first = not queue and self.waits_for is None
        queue += requests
        self.queue_bytes += size
        if not is_first and (len(queue) > PENDING_MAX or self.queue_bytes > QUEUE_BYTES):
            self.pause_reading("pending")
        return is_first

    def turn(self, count: int = 0) -> Iterator[Args]:
        """Remove and yield the first `count` requests, or all, as long as the client may continue."""
        queue = self._queue
        later = self.later = max(len(queue) - count, 0) if count else 0
        size = self.bytes_of(count) if later else self.queue_bytes
        while (
            len(queue) > later
            and self.waits_for is None
            and self.output_bytes <= OUT_SLICE
            and not self.closing
        ):
            yield queue.popleft()
        if len(queue) <= later:
            self.queue_bytes = max(self.queue_bytes - size, 0) if queue else 0

    def bytes_of(self, count: int) -> int:
        """Return the approximate wire size of the first `count` queued requests."""
        return self.queue_bytes * count // max(len(self._queue), count)

    def put_back(self, *requests: Args) -> None:
        """Return requests to the front of the queue."""
        self._queue.extendleft(reversed(requests))

    def suspend(self, reason: object) -> None:
        """Run no request until `resume`."""
        self.waits_for = reason
        if isinstance(reason, Gate):
            self.clients.held[self] = None

    def resume(self) -> None:
        """Continue with the queue at the end of this loop turn."""
        self.waits_for = None
        self.schedule_flush()
        self.clients.group.wake()

    def wait_for(self, future: ReplyFuture) -> None:
        """Suspend the client until it has the future reply to its current request."""

        def arrived(reply: Reply) -> None:
            if not self.lost:
                self.reply(reply)
            self.resume()

        self.waits_for = future
        future.then(arrived)

    @property
    def future(self) -> ReplyFuture | None:
        return self.waits_for if isinstance(self.waits_for, ReplyFuture) else None

    @property
    def blocked(self) -> bool:
        """Whether it waits in a blocking command, or for the end of a pause."""
        reason = self.waits_for
        return reason.waits if isinstance(reason, ReplyFuture) else isinstance(reason, Gate) and reason.blocks

    def unblock(self, reply: Reply) -> bool:
        """End a blocking command with this reply. Return False if there is none that can be interrupted."""
        future = self.future
        if future is None or future.interrupt is None:
            return False
        future.interrupt(reply)
        return True

    @property
    def busy(self) -> bool:
        """Whether it has requests in progress, or replies that are not flushed yet."""
        return bool(self.pending or self._queue or self.dirty) or self.waits_for is not None

    # -- replies

    def reply(self, reply: Reply) -> None:
        """Send a reply that is already known, after all replies that the client is still owed."""
        if self.pending:
            self.clients.group.defer(self, KnownReply(reply))
        else:
            self.answer(reply)

    def note_write(self, batch: Batch | None) -> None:
        """Record the batch of a write that another receiver has answered. WAIT needs its index."""
        if not self.pending:  # else its next reply must join the batch of the owed ones
            self.batch = batch

    def refuse(self, command: Command | None, args: Args, error: ReplyError) -> None:
        """Reply with an error to a request that does not run. It also fails the client's transaction."""
        if type(args[0]) is RejectedName:
            args = args[0].request
        self.clients.refused(self, command, args, error)
        self.reply(aborted(error) if args[0].upper() == EXEC else error)

    def answer(self, reply: Reply) -> int:
        """Add the next reply to the output, as CLIENT REPLY allows. Return its bytes, or 0 if it is short."""
        self.answered += 1
        if self.on_reply is not None:
            self._show(reply)
        if self.replies != "on" and not self._sends(reply):
            return 0
        kind = type(reply)
        if kind is bytes:
            size = len(reply)
            if size < replies.SHORT:
                self.out += replies.BULK_HEADS[size], reply, b"\r\n"
                return 0
            self.out += b"$%d\r\n" % size, reply, b"\r\n"
        elif kind is int:
            self.out.append(b":%d\r\n" % reply)
            return 0
        elif kind is replies.Status:
            self.out.append(reply.wire)
            return 0
        elif kind in replies.COLLECTIONS:
            pieces: list[bytes] = []
            try:
                replies.ENCODERS[kind](pieces, reply, self.proto)
                self.out += pieces
            except Exception as error:
                pieces.clear()
                return self._cannot_encode(error)
            size = sum(map(len, pieces))
        else:
            if isinstance(reply, ReplyError):
                self.clients.statistics.count_error(reply)
                if type(reply) is OutcomeUnknown and self.clients.closes_if_unknown:
                    self._close_instead()
                    return 0
            pieces = []
            try:
                replies.append(pieces, reply, self.proto)
                self.out += pieces
            except Exception as error:
                return self._cannot_encode(error)
            return 0
        self.output_bytes += size
        return size

    def _cannot_encode(self, error: Exception) -> int:
        """Send an error in place of a reply that cannot be encoded, usually for lack of memory."""
        self.clients.group.scheduler.report(self.answer, error)
        if self.is_running and not self.pending:  # the request loop has just computed it, without an entry
            self.out.append(reply_for(error).wire)
        else:  # an error would deny a write that has happened
            self._close_instead()
        return 0

    def abandon(self) -> None:
        """Close the connection, because a failure has left it unclear which replies the client is owed."""
        if not self.lost:
            self.kill()

    def set_replies(self, mode: str) -> None:
        """Set the mode of CLIENT REPLY. This ends a recording, which would miss the further replies."""
        self.replies = mode
        self.recorder = None

    def record(self, recorder: Recorder) -> None:
        """Show the next replies to a recorder. As a mode of `replies`, this costs other clients no check."""
        self.recorder = recorder
        self.replies = "recorded"

    def _sends(self, reply: Reply) -> bool:
        """Record or drop a reply, as the mode of `replies` says. Return whether it is sent."""
        if self.replies == "recorded":
            if self.recorder is None or self.recorder.note(reply, self.user):
                self.recorder = None
                self.replies = "on"
            return True
        for each in reply if type(reply) is list else (reply,):
            if type(each) is replies.Pushes:
                replies.append(self.out, each, self.proto)
        self._count_silenced()
        return False

    def _show(self, reply: object) -> None:
        on_reply = self.on_reply
        self.on_reply = None
        if on_reply is not None:
            on_reply(reply)

    def close_after_replies(self) -> None:
        """Run no further request, and close the connection once it is owed nothing."""
        self.closing = True
        self.schedule_flush()
        self.clients.group.wake()

    def _close_instead(self) -> None:
        """Send the replies so far, and close the connection in place of the next one."""
        if not self.lost:
            self.lost = True
            self.close(b"".join(self.out))
        self.out.clear()

    def answer_encoded(self, wire: bytes) -> None:
        """Add encoded replies. While CLIENT REPLY drops replies, `wire` must answer one request.

        It is only a part of that answer while `is_amid_reply` is set.
        """
        self.answered += 1
        if self.on_reply is not None and wire:
            self._show(Encoded(wire))
        if self.replies in ("on", "recorded"):
            self.out.append(wire)
        elif not self.is_amid_reply:
            self._count_silenced()

    def _count_silenced(self) -> None:
        """Count a dropped reply (CLIENT REPLY OFF, SKIP). SKIP drops its own reply and the next one."""
        if self.replies == "skip-next":
            self.replies = "skip"
        elif self.replies == "skip":
            self.replies = "on"

    def deliver(self, settled: list[Reply], skipped: int = 0) -> None:
        """Take the replies of a batch, or those that follow the first `skipped` of them."""
        count = len(settled)
        clients = self.clients
        self.pending_bytes -= self.pending_bytes * count // self.pending
        self.pending -= count
        if self.on_reply is not None:
            self._show(settled[0])
        if settled[0] is replies.OK and settled.count(replies.OK) == count and self.replies == "on":
            self.out.append(replies.OK.wire * count)
        elif count < replies.MANY or self.replies != "on" or not replies.append_repeated(self.out, settled):
            for position, reply in enumerate(settled, skipped):
                if size := self.answer(reply):
                    if size >= clients.command_stats.large_reply and (
                        args := clients.group.proposals.in_flight.delivered_request(position)
                    ):
                        clients.command_stats.note_large_reply(self, args, size)
                    clients.grew(size)  # these requests have already run, so only this limits their replies
        if self._own_pushes:
            self.push_own()
        if not self.dirty:
            self.dirty = True
            clients.dirty.append(self)

    def push(self, wire: bytes, *, after_reply: bool = False) -> None:
        """Send a message that is not a reply, at the end of this loop turn.

        With `after_reply`, the message follows the reply to the command that caused it.
        """
        if self.closing:
            return
        # A command of this client may publish while it is applied (a script's messages, keyspace events).
        # These messages follow the command's reply, and later messages must not overtake them.
        owed = self.pending or isinstance(self.waits_for, ReplyFuture)
        waits = after_reply or self._own_pushes or (owed and self.clients.group.keyspace.applying)
        (self._own_pushes if waits or self.is_amid_reply else self.out).append(wire)
        if not self.dirty:
            self.dirty = True
            self.clients.dirty.append(self)

    def push_own(self) -> None:
        """Add the messages that have waited for a reply."""
        if self._own_pushes and not self.is_amid_reply:
            self.out += self._own_pushes
            self._own_pushes.clear()

    def schedule_flush(self) -> None:
        if not self.dirty:
            self.dirty = True
            self.clients.dirty.append(self)

    def enforce_output_limit(self) -> None:
        """Close a client that does not keep up with its messages."""
        unsent = self.buffer_sizes()[1]
        limit = self.clients.output_limit
        now_s = self.clients.group.cron.now_s
        if not limit.soft or unsent < limit.soft:
            self._lags_since_s = None
        elif self._lags_since_s is None:
            self._lags_since_s = now_s
        lags = self._lags_since_s is not None and now_s - self._lags_since_s > limit.soft_s
        if lags or 0 < limit.hard <= unsent:
            log.warning("%s does not read its messages: closed with %d bytes unsent", self.address, unsent)
            self.kill()

    @property
    def memory(self) -> int:
        """Approximate bytes of all its requests and replies that wait on this node, and of its states."""
        queued = self.queue_bytes + REQUEST_BYTES * len(self._queue) if self._queue else 0
        held = sum(state.memory for state in self._states.values())
        if isinstance(self.waits_for, ReplyFuture):
            held += self.waits_for.memory
        recorded = 0 if self.recorder is None else self.recorder.memory
        return sum(self.buffer_sizes()) + queued + held + recorded + self.parser.overhead

    def reserve(self, size: int) -> None:
        """Count `size` bytes that `memory` is about to gain. Raises CommandError if no client may have them.

        A watched key or a subscription takes many times the bytes of its name. So one request could exhaust
        the memory of the node before the next check of `maxmemory-clients` closes its client.
        """
        clients = self.clients
        if size > NAMES_FREE and self.memory + size > clients.bytes_max and not self.no_evict:
            raise CommandError("OOM this client would exceed maxmemory-clients: name fewer keys or channels")
        clients.free_bytes -= size

    @property
    def is_slow(self) -> bool:
        """Whether the client reads more slowly than the server writes."""
        return "slow reader" in self._pauses

    # -- the connection

    @abstractmethod
    def run_confirmed(self, count: int) -> None:
        """Run the first `count` requests of the queue now. The state is current for them."""

    @abstractmethod
    def pause_reading(self, reason: str) -> None:
        """Stop reading the socket until all reasons are removed."""

    @abstractmethod
    def resume_reading(self, reason: str) -> None:
        """Remove one reason to pause. Without any reason left, read the socket again."""

    @abstractmethod
    def flush(self) -> None:
        """Write all replies so far at once. Then close the connection, or continue with the queue."""

    @abstractmethod
    def takes_replies(self) -> bool:
        """Return whether the socket has unsent bytes, but not as many as at the last call."""

    @abstractmethod
    def buffer_sizes(self) -> tuple[int, int]:
        """Return the bytes of requests that are not parsed yet, and of unsent replies."""

    @abstractmethod
    def close(self, last: bytes = b"") -> None:
        """Send `last`, then close the connection. No further requests are read."""

    @abstractmethod
    def kill(self) -> None:
        """Close the connection at once and discard its replies."""
