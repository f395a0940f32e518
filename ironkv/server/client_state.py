"""State of a client: its session, the requests in progress, and the replies that are not sent yet."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

from ironkv.commands.admin.sync import SyncOptions
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.subscriptions import Subscriptions
from ironkv.errors import OutcomeUnknown, ReplyError
from ironkv.keyspace.users import DEFAULT_NAME
from ironkv.resp import replies
from ironkv.resp.parser import Parser, Request
from ironkv.resp.replies import Reply
from ironkv.server.deferred_replies import FutureReceiver
from ironkv.server.transactions import TransactionQueue

if TYPE_CHECKING:
    from ironkv.commands.client.tracking import TrackingMode
    from ironkv.commands.table import Args, Command
    from ironkv.replication.batch import Batch
    from ironkv.server.authorization import AccessPolicy
    from ironkv.server.dispatch import Dispatch
    from ironkv.server.forwarding.follower import ForwardedClient
    from ironkv.server.tracking import TrackedClient
    from ironkv.server.watched_keys import Watch

PENDING_MAX: Final = 20_000
"""Number of owed replies, or of waiting requests, at which the server stops reading the socket."""
BACKLOG_BYTES: Final = 1 << 20
"""Bytes of waiting requests at which the server stops reading the socket."""
REQUEST_BYTES: Final = 150
"""Approximate memory of a short parsed request beside its contents, in bytes."""
OUT_SLICE: Final = 1 << 20
"""Maximum bytes per write of large output, and in the socket's write buffer."""


class ClientState(ABC):
    """State of one client. `server.connection.Connection` adds the socket.

    Implements `replication.deferred_reply.ReplyReceiver`, `replication.read_index.Reader` and, with the
    connection, `commands.session.Session`.
    """

    # Without slots, Python looks up each method of an object with more than 30 attributes anew at every call.
    __slots__ = (
        "_own_pushes",
        "_pauses",
        "address",
        "advanced_bytes",
        "advanced_commands",
        "authenticated",
        "backlog",
        "backlog_bytes",
        "batch",
        "closing",
        "created",
        "db_index",
        "dirty",
        "dispatch",
        "ending",
        "fd",
        "follows_redirects",
        "forwarded",
        "future",
        "guard",
        "heavy",
        "id",
        "in_exec",
        "is_plain",
        "lags_since_s",
        "largest_write",
        "last_active",
        "last_row",
        "lib_name",
        "lib_version",
        "local_address",
        "lost",
        "maintenance",
        "name",
        "no_evict",
        "no_touch",
        "node",
        "out",
        "parser",
        "password_given",
        "pending",
        "pending_bytes",
        "proto",
        "readonly",
        "replies",
        "subscriptions",
        "suspended",
        "sync_options",
        "tracking",
        "transaction",
        "user",
        "wants_debugger",
        "watching",
        "written_name",
    )

    def __init__(self, dispatch: Dispatch) -> None:
        self.dispatch = dispatch
        self.node = dispatch.node
        self.parser = Parser(dispatch.bulk_max, dispatch.request_max)
        self.out: list[bytes] = []
        self.heavy = 0
        """Bytes of large replies in `out`. Above `OUT_SLICE`, `flush` writes only what the client reads."""
        self.largest_write = 0
        self.pending = self.pending_bytes = 0
        """Number of owed replies; approximate wire size of the writes among them, in bytes."""
        self.advanced_commands = self.advanced_bytes = 0
        """Commands and bytes that the client may still send before the next rate limit check."""
        self.batch: Batch | None = None
        self.backlog: deque[Request] = deque()
        self.backlog_bytes = 0
        """Approximate wire size of the requests in the backlog, in bytes."""
        self.suspended = False
        """True while it waits, for example for a ReadIndex round or a `ReplyFuture`.

        New requests join the backlog.
        """
        self.future: ReplyFuture | None = None
        self._pauses: set[str] = set()
        """Reasons why the socket is not read."""
        self.dirty = False
        """True while it has output and is in `Dispatch.dirty`, the list of connections to flush."""
        self.lost = False
        self.closing = False
        self.ending = False
        """True if no more requests will arrive. The connection closes after the last reply."""
        self.is_plain = False
        """True if no state of the client needs the general path; False if that is unknown (`hot_path`)."""
        self.id = dispatch.next_id()
        self.user = DEFAULT_NAME
        self.authenticated = True
        self.password_given = False
        self.wants_debugger = False
        """True after SCRIPT DEBUG YES or SYNC. Its `guard` refuses scripts then."""
        self.guard: AccessPolicy | None = None
        """Permissions of the client's user; None if it may do everything (`server.authorization`)."""
        self.name = b""
        self.lib_name = b""
        self.lib_version = b""
        self.proto = 2
        self.db_index = 0
        self.address = self.local_address = ""
        self.fd = -1
        self.created = self.last_active = self.node.now_s
        self.last_row: Command | None = None
        self.written_name = b""
        """Name of the last write as the client spelled it. Batches have only the canonical name."""
        self.replies = "on"
        self.no_evict = self.no_touch = self.readonly = False
        self.follows_redirects, self.maintenance = False, ""
        self.transaction: TransactionQueue | None = None
        """Queue of commands between MULTI and EXEC."""
        self.watching: Watch | None = None
        self.in_exec = False
        self.forwarded: ForwardedClient | None = None
        """Session on the leader; None until the first request is forwarded."""
        self.sync_options = SyncOptions()
        self.subscriptions: Subscriptions | None = None
        self.tracking: TrackedClient | None = None
        self.lags_since_s: float | None = None
        """Time since which the unsent bytes of this subscriber exceed `OutputLimit.soft`."""
        self._own_pushes: list[bytes] = []
        """Messages that it has published to itself. They follow the reply."""

    # -- the connection

    @abstractmethod
    def pause(self, reason: str) -> None:
        """Stop reading the socket until all reasons are removed."""

    @abstractmethod
    def resume(self, reason: str) -> None:
        """Remove one reason to pause. Without any reason left, read the socket again."""

    @abstractmethod
    def flush(self) -> None:
        """Write all replies so far at once. Then close the connection, or continue with its backlog."""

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

    @property
    def memory(self) -> int:
        """Return the approximate bytes of all its requests and replies that wait on this node."""
        waiting = self.backlog_bytes + REQUEST_BYTES * len(self.backlog) if self.backlog else 0
        return sum(self.buffer_sizes()) + waiting + self.queued_bytes + self.parser.overhead

    @property
    def is_slow(self) -> bool:
        """Return whether the client reads more slowly than the server writes."""
        return "slow reader" in self._pauses

    @property
    def busy(self) -> bool:
        """Return whether it has requests in progress or replies that are not flushed yet."""
        return bool(self.pending or self.backlog or self.suspended or self.dirty)

    def postpone_if_waiting(self, rest: Sequence[Request], later: int) -> bool:
        """Return whether the client must wait. If so, put `rest` into the backlog.

        The last `later` requests of the backlog have arrived after `rest`, so they stay behind it.
        """
        backlog = self.backlog
        waits = len(backlog) > later or self.suspended or self.heavy > OUT_SLICE or self.closing
        if waits:
            backlog.rotate(later)
            backlog.extend(rest)
            backlog.rotate(-later)
        return waits

    @property
    def listens(self) -> bool:
        """Return whether the client is a subscriber or runs MONITOR, so that it may be idle."""
        return self.subscriptions is not None or self.id in self.dispatch.monitors.clients

    # -- replies

    def answer(self, reply: Reply) -> None:
        """Add a reply to the output, as CLIENT REPLY allows."""
        if self.replies != "on":
            for each in reply if type(reply) is list else (reply,):
                if type(each) is replies.Pushes:
                    replies.append(self.out, each, self.proto)
            self._count_silenced()
            return
        kind = type(reply)
        if kind is bytes:
            size = len(reply)
            if size < replies.SHORT:
                head = replies.BULK_HEADS[size]
            else:
                head = b"$%d\r\n" % size
                self.heavy += size
            self.out += head, reply, b"\r\n"
        elif kind is int:
            self.out.append(b":%d\r\n" % reply)
        elif kind in replies.COLLECTIONS:
            before = len(self.out)
            replies.append(self.out, reply, self.proto)
            self.heavy += sum(map(len, islice(self.out, before, None)))
        else:
            if isinstance(reply, ReplyError):
                self.dispatch.count_error(reply)
                if type(reply) is OutcomeUnknown and self.dispatch.closes_if_unknown:
                    self._close_instead()
                    return
            replies.append(self.out, reply, self.proto)

    def _close_instead(self) -> None:
        """Send the replies so far, and close the connection in place of the next one."""
        if not self.lost:
            self.lost = True  # later replies are discarded
            self.close(b"".join(self.out))
        self.out.clear()

    def write_raw(self, wire: bytes) -> None:
        """Add encoded replies of another node.

        While CLIENT REPLY drops replies, `wire` answers one request.
        """
        if self.replies == "on":
            self.out.append(wire)
        else:
            self._count_silenced()

    def _count_silenced(self) -> None:
        """Count a dropped reply (CLIENT REPLY OFF, SKIP). SKIP drops its own reply and the next one."""
        if self.replies == "skip-next":
            self.replies = "skip"
        elif self.replies == "skip":
            self.replies = "on"

    @property
    def connection(self) -> ClientState:
        """Return itself, as the client that the replies are for."""
        return self

    def deliver(self, settled: list[Reply]) -> None:
        """Add replies from a batch to the output (`replication.deferred_reply.ReplyReceiver`)."""
        count = len(settled)
        self.pending_bytes -= self.pending_bytes * count // self.pending
        self.pending -= count
        if settled[0] is replies.OK and settled.count(replies.OK) == count and self.replies == "on":
            self.out.append(replies.OK.wire * count)
        elif count < replies.MANY or self.replies != "on" or not replies.append_repeated(self.out, settled):
            stats = self.dispatch.command_stats
            for place, reply in enumerate(settled):
                before = self.heavy
                self.answer(reply)
                if self.heavy - before >= stats.large_reply:
                    args = self.dispatch.proposals.delivered_request(place)
                    stats.note_large_reply(self, args, self.heavy - before)
        if self._own_pushes:
            self.push_own()
        if not self.dirty:
            self.dirty = True
            self.dispatch.dirty.append(self)

    def replies_delivered(self, count: int) -> None:
        """Subtract `count` replies from those that the connection is owed."""
        self.pending_bytes -= self.pending_bytes * count // self.pending
        self.pending -= count

    def push(self, wire: bytes, *, after_reply: bool = False) -> None:
        """Send a message that is not a reply, at the end of this loop turn.

        With `after_reply`, the message follows the reply to the command that caused it.
        """
        if self.closing:
            return
        # A command of this client may publish while it is applied (a script's messages, keyspace events).
        # These messages follow the command's reply, and later messages must not overtake them.
        owed = self.pending or self.future is not None
        waits = after_reply or self._own_pushes or (owed and self.node.keyspace.applying)
        waits = waits or self._is_amid_reply
        (self._own_pushes if waits else self.out).append(wire)
        if not self.dirty:
            self.dirty = True
            self.dispatch.dirty.append(self)

    @property
    def _is_amid_reply(self) -> bool:
        """Return whether the client has received only a part of a reply from the leader."""
        return self.forwarded is not None and self.forwarded.streamed

    def push_own(self) -> None:
        """Add the messages to itself that have waited for a reply."""
        if self._own_pushes and not self._is_amid_reply:
            self.out += self._own_pushes
            self._own_pushes.clear()

    # -- replication.read_index.Reader

    def backlog_size(self) -> int:
        return len(self.backlog)

    def may_read(self, requests: int) -> None:
        if not self.lost:
            self.dispatch.suspensions.granted(self, requests, self.dispatch.server.leader_time_ms())

    def may_not_read(self, requests: int) -> None:
        if not self.lost:
            self.dispatch.suspensions.denied(self, requests)

    # -- commands.session.Session

    @property
    def blocked(self) -> bool:
        """Return whether it waits for a `ReplyFuture` or for the end of a pause."""
        if self.future is not None:
            return self.future.waits
        return self.dispatch.client_pause.holds(self)

    @property
    def last_command(self) -> str:
        return self.last_row.lower_name if self.last_row is not None else "NULL"

    @property
    def last_write_index(self) -> int:
        """Return the index of the newest entry with a write of this connection; 0 before the first."""
        return self.batch.index if self.batch is not None else 0

    def select(self, index: int) -> None:
        self.db_index = index

    def authenticate(self, user: bytes, password: bytes) -> bool:
        return self.dispatch.authorizer.authenticate(self, user, password)

    def reset(self) -> None:
        self.dispatch.monitors.leave(self)
        self.name = b""
        self.proto = 2
        self.replies = "on"
        self.no_evict = self.no_touch = self.readonly = False
        self.follows_redirects, self.maintenance = False, ""
        self.discard()
        self.dispatch.pubsub.leave(self)
        self.track(None)
        self.select(0)
        self.wants_debugger = False
        self.dispatch.authorizer.reset_user(self)

    def unblock(self, reply: Reply) -> bool:
        if self.future is None or self.future.interrupt is None:
            return False
        self.future.interrupt(reply)
        return True

    def propose(self, item: Args) -> ReplyFuture:
        dispatch = self.dispatch
        if not dispatch.server.leading:
            raise dispatch.server.not_leader()
        owner = FutureReceiver(self)
        if not dispatch.proposals.waiting:
            dispatch.server.wake()
        dispatch.proposals.write(owner, [item], self.db_index)
        return dispatch.barriers.everywhere(owner.future)

    def refuse_scripts(self, refused: bool) -> None:
        if refused != self.wants_debugger:
            self.wants_debugger = refused
            self.dispatch.authorizer.renew_guard(self)

    def track(self, mode: TrackingMode | None) -> None:
        if mode is None:
            self.dispatch.tracking.end(self)
        else:
            self.dispatch.tracking.begin(self, mode)

    def begin(self) -> None:
        self.transaction = TransactionQueue()
        self.transaction.is_chosen = self.tracking is not None and self.tracking.is_chosen

    def discard(self) -> None:
        self.dispatch.transactions.discard(self)

    @property
    def queued(self) -> int:
        return -1 if self.transaction is None else len(self.transaction.commands)

    @property
    def queued_bytes(self) -> int:
        return 0 if self.transaction is None else self.transaction.bytes

    def watch(self, keys: list[bytes]) -> None:
        self.dispatch.transactions.watch(self, keys)

    def unwatch(self) -> None:
        self.dispatch.transactions.unwatch(self)

    @property
    def touched(self) -> bool:
        return self.watching is not None and self.watching.dirty
