"""Follower's side of forwarding: sends requests that only the leader can serve to the leader.

The setting on_follower_write = "forward" turns this on.

Each client has at most one run of requests in progress. A run is a pipeline's writes with the reads between
them, a single command that may block, or a transaction. Later requests wait in the client's backlog and join
the next run.

    not sent, or refused     The next leader is asked, until `timeout_ms` is over.
    answered                 The client gets the reply once this node has applied the writes behind it. So
                             everything that the node answers itself agrees with it (`server.barriers`).
    sent and not answered    When the connection or the leader is lost, the client gets the error that the
                             outcome is unknown. Only reads are sent again. Scripts are not, because the
                             script may have ended that leader.

A watch belongs to the session on the leader. If the session is lost, EXEC answers that a watched key has
changed. Commands of a transaction that concern this node (CLIENT, CONFIG, INFO …) run here, after the leader
has done the rest.
"""

from __future__ import annotations

import contextlib
import random
from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.acl.acl import check_setuser
from ironkv.commands.admin.config import password_and_rule, sets_shared
from ironkv.commands.admin.follow import seal_password
from ironkv.commands.arguments import database_index
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.table import LOCAL, TABLE, WRITE, Args, Command, find
from ironkv.errors import UNKNOWN, CommandError, NotAvailable, OutcomeUnknown
from ironkv.resp.parser import Request
from ironkv.resp.replies import NULL_ARRAY, Reply, encode
from ironkv.resp.spans import items_of
from ironkv.server.forwarding import messages
from ironkv.server.forwarding.messages import SendMessage
from ironkv.server.tracking import keys_read
from ironkv.server.transactions import UnloggedCommand, unlogged_command

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch
    from ironkv.server.transactions import TransactionQueue

CONFIG_SET: Final = "CONFIG|SET"
SETUSER: Final = "ACL|SETUSER"
FOLLOW: Final = "IRONKV|FOLLOW"
NUMBERS: Final = 1 << 62
ASK_AGAIN_S: Final = 0.02


class ForwardedClient:
    """Forwarded requests of one client, and its session on the leader."""

    def __init__(self, forwarding: Forwarding, connection: ClientState) -> None:
        self.forwarding = forwarding
        self.connection = connection
        self.peer = ""
        """Node that has the session."""
        self.number = 0
        """Number of the session; 0 for none."""
        self.user = b""
        """User of the session on the leader."""
        self.run = 0
        self.requests: list[Request] = []
        """Requests of the current run that are not answered."""
        self.queue: TransactionQueue | None = None
        """Transaction that the current run consists of, or None."""
        self.blocks = False
        """True if the run may block."""
        self.streamed = False
        """True if the client has received a part of the replies."""
        self.deadline = 0.0
        """End of the search for a leader, in steady-clock milliseconds."""
        self.reads_until: float | None = None
        """End of the retries for a local read, in steady-clock milliseconds; None without a retry."""
        self.moved_at: float | None = None
        """Time at which another node was first seen to lead, in steady-clock milliseconds."""
        self.watches = False
        """True if the run is a WATCH."""
        self.cached_keys: list[bytes] = []
        """Keys that the client may cache from the replies of the run."""
        self.watching = False
        self.watch_lost = False
        self.unacknowledged = 0
        self.done = False
        """True if all replies of the run have arrived. They may still wait in `held`."""
        self.held: deque[Callable[[], None]] = deque()
        """Handlers for received replies, in order.

        Each runs once this node has applied the writes behind them.
        """
        self.own: dict[int, UnloggedCommand] = {}
        """Commands of the current transaction that this node answers, by place."""
        self.parts: list[bytes] = []
        """Replies of that transaction so far."""

    @property
    def count(self) -> int:
        """Return the number of owed replies; 0 without a run. A transaction owes one, even if it is empty."""
        return 1 if self.queue is not None else len(self.requests)

    def unwatch(self) -> None:
        if self.watching and self.number:
            self.forwarding.send(self.peer, [messages.UNWATCH, self.number])
        self.watching = self.watch_lost = False

    def client_ends(self) -> None:
        if self.blocks and self.number:
            self.forwarding.send(self.peer, [messages.EOF, self.number])

    def interrupt(self, reply: Reply) -> None:
        error = isinstance(reply, CommandError)
        self.forwarding.send(self.peer, [messages.UNBLOCK, self.number, self.run, error])

    def client_took(self) -> None:
        """Acknowledge replies to the leader once the client's socket has taken them."""
        if self.unacknowledged and self.number and not self.connection.is_slow:
            self.forwarding.send(self.peer, [messages.ACK, self.number, self.unacknowledged])
            self.unacknowledged = 0

    def drop_session(self) -> None:
        self.number = 0
        if self.watching:
            self.watching, self.watch_lost = False, True


class Forwarding:
    """Forwarding of this node's client requests while another node leads."""

    def __init__(self, dispatch: Dispatch, send: SendMessage) -> None:
        self._dispatch = dispatch
        self.send = send
        self._sessions: dict[int, ForwardedClient] = {}
        """Sessions by number, with or without a current run."""
        self._waiting: dict[ForwardedClient, None] = {}
        """Clients with a run that is not sent yet, or was refused."""
        self._leaving: set[str] = set()
        """Nodes that have announced their stop."""
        self._asked_of: str | None = None
        """The leader, once no other node has a run."""
        self.requests = self.unknown = 0
        """Number of requests sent to leaders, and of writes with an unknown outcome."""
        self._last_number = random.SystemRandom().randrange(NUMBERS)

    def __len__(self) -> int:
        return len(self._sessions)

    @property
    def waiting(self) -> int:
        """Return the number of clients with requests that wait for a leader."""
        return len(self._waiting)

    # -- requests from clients

    def forward(self, connection: ClientState, row: Command, args: Args, rest: Iterator[Request]) -> None:
        """Forward a request to the leader, together with the following ones that may join its run.

        The connection is suspended, and the rest joins its backlog.
        """
        backlog = connection.backlog
        if connection.pending:  # replies are owed from the time when this node led
            backlog.extendleft(reversed([args, *rest]))
            return
        try:
            row, args = self._without_password(connection, row, args)
        except CommandError as error:
            backlog.extendleft(reversed([*rest]))
            connection.answer(error)
            self._dispatch.schedule_flush(connection)
            self._dispatch.server.wake()
            return
        run = [args]
        alone = row.blocks or row.route is LOCAL or connection.replies != "on"
        seen = set() if "|" in row.name else {args[0]}
        for following in () if alone else rest:
            name = following[0]
            if name not in seen:
                if not _goes_along(following):
                    backlog.extendleft(reversed([following, *rest]))
                    break
                if name in TABLE and not TABLE[name].subcommands:
                    seen.add(name)
            run.append(following)
        if alone:
            backlog.extendleft(reversed([*rest]))
        forwarded = self._of(connection)
        forwarded.queue, forwarded.blocks, forwarded.watches = None, row.blocks, row.name == "WATCH"
        self._begin(forwarded, run)

    def transaction(self, connection: ClientState, queue: TransactionQueue) -> bool:
        """Handle EXEC. Return False if this node can run the transaction itself."""
        forwarded, leading = connection.forwarded, self._dispatch.server.leading
        watching = forwarded is not None and forwarded.watching
        lost = forwarded is not None and forwarded.watch_lost
        if lost or (watching if leading else connection.watching is not None):
            self._dispatch.transactions.discard(connection)
            self._dispatch.reply_in_order(connection, NULL_ARRAY)
            return True
        needs_leader = WRITE in queue.routes or any(row.needs_leader for row, _ in queue.commands)
        if leading or not (watching or needs_leader):
            return False
        connection.transaction = None
        forwarded = self._of(connection)
        forwarded.queue, forwarded.blocks, forwarded.watches = queue, False, False
        forwarded.own = self._own(connection, queue)
        requests = [[b"PING"] if n in forwarded.own else args for n, (_, args) in enumerate(queue.commands)]
        self._begin(forwarded, requests)
        return True

    def _own(self, connection: ClientState, queue: TransactionQueue) -> dict[int, UnloggedCommand]:
        """Return the commands of a transaction that this node answers, by place.

        The leader gets PING instead.
        """
        own: dict[int, UnloggedCommand] = {}
        for place, (row, args) in enumerate(queue.commands):
            refusal = self._dispatch.authorizer.refusal_at_exec(connection, row, args)
            if refusal is None and row.name == SETUSER:
                refusal = _complaint(args)
            if refusal is not None:
                own[place] = UnloggedCommand(connection, None, refusal)
            elif row.route is LOCAL and not (row.any_node or row.needs_leader):
                own[place] = unlogged_command(connection, row, args)
        return own

    def _without_password(self, connection: ClientState, row: Command, args: Args) -> tuple[Command, Args]:
        """Return the request without plain passwords, because links between nodes may be unencrypted.

        Raises CommandError if the request is invalid.
        """
        if row.name == SETUSER:
            check_setuser(args)
        elif row.name == CONFIG_SET and (found := password_and_rule(args)):
            password, args = found
            connection.node.accounts.remember_password(password)
            row = find(args)
        elif row.name == FOLLOW:
            seal_password(args, self._dispatch.node.secret)
        return row, args

    def asks_again(self, connection: ClientState) -> bool:
        """Repeat a read that no leader has confirmed. Return False once `timeout_ms` is over."""
        server, forwarded = self._dispatch.server, self._of(connection)
        now = server.steady_ms()
        if forwarded.reads_until is None:
            forwarded.reads_until = now + server.timeout_ms
        elif now >= forwarded.reads_until:
            forwarded.reads_until = None
            return False

        def again() -> None:
            if not connection.lost:
                self._dispatch.suspensions.for_read(connection)

        server.call_later(ASK_AGAIN_S, again)
        return True

    def _of(self, connection: ClientState) -> ForwardedClient:
        if connection.forwarded is None:
            connection.forwarded = ForwardedClient(self, connection)
        return connection.forwarded

    def _begin(self, forwarded: ForwardedClient, requests: list[Request]) -> None:
        server, connection = self._dispatch.server, forwarded.connection
        forwarded.requests, forwarded.streamed, forwarded.parts = requests, False, []
        if connection.tracking is not None:
            queue = forwarded.queue
            forwarded.cached_keys = (
                connection.tracking.keys_of(requests) if queue is None else keys_read(queue.commands)
            )
        forwarded.deadline = server.steady_ms() + server.timeout_ms
        connection.suspended = True
        connection.future = future = ReplyFuture()
        future.waits = forwarded.blocks
        if forwarded.blocks:
            future.interrupt = forwarded.interrupt
        self._ask(forwarded)

    # -- sending to the leader

    def _ask(self, forwarded: ForwardedClient) -> None:
        """Send the run to the leader. Without a connected leader, the run waits."""
        server, connection = self._dispatch.server, forwarded.connection
        leader = server.leader_to_ask()
        self._waiting.pop(forwarded, None)
        if server.leading:
            self._take_back(forwarded)
            return
        if leader is None or leader in self._leaving or not server.is_connected(leader):
            self._waiting[forwarded] = None
            return
        flags: int = 0
        client_info: list[bytes | str] = []
        if not forwarded.number or forwarded.peer != leader:
            self._end_session(forwarded)
            if forwarded.watch_lost and forwarded.queue is not None:
                self._answer(forwarded, NULL_ARRAY)
                return
            self._last_number = forwarded.number = (self._last_number + 1) % NUMBERS
            self._sessions[forwarded.number] = forwarded
            forwarded.peer = leader
            flags = messages.NEW
        if flags or forwarded.user != connection.user:
            forwarded.user = connection.user
            client_info = [connection.user, connection.name, connection.address]
        if forwarded.queue is not None:
            flags |= messages.TRANSACTION
        forwarded.run += 1
        forwarded.moved_at, forwarded.done = None, False
        self.requests += len(forwarded.requests)
        what = [
            messages.RUN,
            forwarded.number,
            forwarded.run,
            flags,
            connection.db_index,
            connection.proto,
            client_info,
        ]
        self.send(leader, [*what, forwarded.requests])

    def _take_back(self, forwarded: ForwardedClient) -> None:
        """Put the run back into the backlog, because this node leads now."""
        connection, requests = forwarded.connection, forwarded.requests
        if forwarded.queue is not None:
            connection.transaction = forwarded.queue
            requests = [[b"EXEC"]]
        forwarded.cached_keys = []
        connection.backlog.extendleft(reversed(requests))
        self._over(forwarded)

    def _over(self, forwarded: ForwardedClient) -> None:
        """End the run and resume the connection."""
        connection = forwarded.connection
        forwarded.requests, forwarded.queue, forwarded.blocks, forwarded.own = [], None, False, {}
        forwarded.streamed = connection.suspended = False
        connection.future = None
        if forwarded.cached_keys and connection.tracking is not None:
            connection.tracking.distrust(forwarded.cached_keys)
        forwarded.cached_keys = []
        self._dispatch.schedule_flush(connection)
        self._dispatch.server.wake()

    def _answer(self, forwarded: ForwardedClient, *replies: Reply) -> None:
        for reply in replies:
            forwarded.connection.answer(reply)
        if forwarded.queue is not None:
            forwarded.watching = forwarded.watch_lost = False
        self._over(forwarded)

    def _end_session(self, forwarded: ForwardedClient) -> None:
        if forwarded.number:
            self._sessions.pop(forwarded.number, None)
            self.send(forwarded.peer, [messages.CLOSE, forwarded.number])
            forwarded.drop_session()

    # -- replies from the leader

    def arrived(self, peer: str, message: list[Any]) -> None:
        """Handle a message from a leader. Raises ValueError or TypeError if it is malformed."""
        kind, number, *rest = message
        if kind == messages.LEAVING:
            self._leaving.add(peer)
            self.send(peer, [messages.LEFT, 0])
            return
        forwarded = self._sessions.get(number)
        if forwarded is None or forwarded.peer != peer:
            return
        if kind == messages.CLOSED:
            self._closed(forwarded)
        elif not forwarded.count or rest[0] != forwarded.run:
            return
        elif kind == messages.PART:
            forwarded.streamed = not forwarded.own
            self._once_applied(forwarded, lambda: self._part(forwarded, *rest[1:]))
        elif kind == messages.DONE:
            forwarded.done = True
            self._once_applied(forwarded, lambda: self._done(forwarded, *rest[1:]))
        elif kind == messages.REFUSED:
            self._end_session(forwarded)
            self._waiting[forwarded] = None

    def _once_applied(self, forwarded: ForwardedClient, work: Callable[[], None]) -> None:
        """Handle replies in order, once this node has applied the writes that they answer."""
        if not forwarded.held and not any(map(_writes, forwarded.requests)):
            work()
            return
        forwarded.held.append(work)
        if len(forwarded.held) == 1:
            self._dispatch.barriers.here(lambda: self._applied(forwarded))

    def _applied(self, forwarded: ForwardedClient) -> None:
        if forwarded.connection.lost:
            forwarded.held.clear()
            return
        forwarded.held.popleft()()
        if forwarded.held:
            self._dispatch.barriers.here(lambda: self._applied(forwarded))

    def _part(self, forwarded: ForwardedClient, data: bytes) -> None:
        forwarded.unacknowledged += len(data)
        if forwarded.own:
            forwarded.parts.append(data)
        else:
            forwarded.connection.write_raw(data)
            forwarded.connection.flush()
        forwarded.client_took()

    def _done(self, forwarded: ForwardedClient, refused: int, data: bytes) -> None:
        connection, server = forwarded.connection, self._dispatch.server
        if forwarded.blocks:  # the command may have blocked for a long time
            forwarded.deadline = server.steady_ms() + server.timeout_ms
        if refused and server.steady_ms() < forwarded.deadline:
            head = _without_refusals(data, refused)
            if head is not None:
                if head:
                    connection.write_raw(head)
                    self._dispatch.schedule_flush(connection)
                if forwarded.queue is None:
                    del forwarded.requests[:-refused]
                elif forwarded.watching:
                    self._answer(forwarded, NULL_ARRAY)
                    return
                self._waiting[forwarded] = None
                server.wake()
                return
        connection.write_raw(_completed(forwarded, data))
        forwarded.watching |= forwarded.watches
        if forwarded.queue is not None:
            forwarded.watching = False
            if data[:1] == b"*" and data[1:2] != b"-":
                _select(connection, forwarded.queue)
        self._over(forwarded)

    def _closed(self, forwarded: ForwardedClient) -> None:
        self._sessions.pop(forwarded.number, None)
        forwarded.drop_session()
        if forwarded.count and not forwarded.done:
            forwarded.connection.kill()

    # -- changes of the leader

    def poll(self) -> None:
        """Send waiting runs if there is a leader. The node calls this often."""
        server = self._dispatch.server
        if not (self._sessions or self._waiting):
            return
        now = server.steady_ms()
        for forwarded in [*self._waiting]:
            if now >= forwarded.deadline:
                del self._waiting[forwarded]
                self._answer(forwarded, *[server.no_quorum()] * forwarded.count)
            else:
                self._ask(forwarded)
        if server.leader_to_ask() != self._asked_of:
            self._end_lost_requests(server.leader_to_ask(), now)

    def _end_lost_requests(self, leader: str | None, now: float) -> None:
        """Give up runs that a former leader has not answered within `timeout_ms`."""
        timeout_ms = self._dispatch.server.timeout_ms
        strays = [
            forwarded
            for forwarded in self._sessions.values()
            if forwarded.peer != leader
            and forwarded.count
            and not forwarded.done
            and forwarded not in self._waiting
        ]
        self._asked_of = None if strays else leader
        for forwarded in strays:
            if forwarded.moved_at is None:
                forwarded.moved_at = now
            elif now > forwarded.moved_at + timeout_ms:
                self._give_up(forwarded)

    def lost(self, peer: str) -> None:
        """End the sessions on a node after its connection broke.

        Their runs may or may not have been executed.
        """
        self._leaving.discard(peer)
        for forwarded in [forwarded for forwarded in self._sessions.values() if forwarded.peer == peer]:
            if forwarded.count and not forwarded.done and forwarded not in self._waiting:
                self._give_up(forwarded)
            else:
                self._end_session(forwarded)

    def leave(self) -> None:
        """Stop reading requests of this node's clients, because the node is about to stop."""
        for connection in self._dispatch.connections.values():
            connection.pause("stopping")

    @property
    def idle(self) -> bool:
        """Return whether all requests are answered after `leave`, except for blocked ones."""
        clients = self._dispatch.connections.values()
        return not any(each.busy and not each.blocked for each in clients)

    def left(self, forwarded: ForwardedClient) -> None:
        """Drop the run and the session of a client that has disconnected."""
        self._waiting.pop(forwarded, None)
        self._end_session(forwarded)

    def _give_up(self, forwarded: ForwardedClient) -> None:
        """End a run with an unknown outcome. Repeat it if it only reads."""
        self._end_session(forwarded)
        if forwarded.streamed:
            forwarded.connection.kill()
            return
        writes = [_writes(args) for args in forwarded.requests]
        if not any(writes) and not any(map(_runs_lua, forwarded.requests)):
            server = self._dispatch.server
            forwarded.deadline = server.steady_ms() + server.timeout_ms
            self._waiting[forwarded] = None
            return
        unknown = OutcomeUnknown(UNKNOWN)
        self.unknown += sum(writes)
        if forwarded.queue is not None:
            self._answer(forwarded, unknown)
        else:
            nothing = NotAvailable("CLUSTERDOWN the leader was lost before this was read")
            self._answer(forwarded, *(unknown if wrote else nothing for wrote in writes))


def is_for_leader(row: Command, args: Args) -> bool:
    """Return whether a local command is for the leader."""
    return row.needs_leader or (row.name == CONFIG_SET and sets_shared(args))


def _goes_along(args: Args) -> bool:
    """Return whether a request may share a run with others."""
    try:
        row = find(args)
    except CommandError:
        # The leader reports the error, unless the client may not send the request.
        return type(args[0]) is bytes
    return row.route is not LOCAL and not row.blocks and not row.has_password and row.name != "EXEC"


def _complaint(args: Args) -> CommandError | None:
    """Return the error in an ACL SETUSER, or None.

    A valid request has hashes instead of passwords afterwards.
    """
    try:
        check_setuser(args)
    except CommandError as error:
        return error.with_traceback(None)
    return None


def _writes(args: Args) -> bool:
    try:
        row = find(args)
        return row.route is WRITE or row.name == CONFIG_SET
    except CommandError:
        return False


def _runs_lua(args: Args) -> bool:
    try:
        return find(args).runs_lua
    except CommandError:
        return False


def _without_refusals(data: bytes, refused: int) -> bytes | None:
    """Return the replies without the refusals at the end, or None if these are not there."""
    lines = data.rsplit(b"\r\n", refused + 1)
    refusals = lines[-1 - refused : -1]
    if len(refusals) != refused or not all(line.startswith(b"-") for line in refusals):
        return None
    head = lines[: -1 - refused]
    return head[0] + b"\r\n" if head else b""


def _completed(forwarded: ForwardedClient, data: bytes) -> bytes:
    """Return all replies of the run. In a transaction, this node's own commands run now."""
    data = b"".join([*forwarded.parts, data])
    if not forwarded.own or data[:1] != b"*" or data[1:2] == b"-":
        return data
    items, proto = items_of(data), forwarded.connection.proto
    for place, own in forwarded.own.items():
        items[place] = encode(own.answer_here(), proto)
    return b"*%d\r\n%b" % (len(items), b"".join(items))


def _select(connection: ClientState, queue: TransactionQueue) -> None:
    """Select the database that a successful transaction has selected."""
    for row, args in queue.commands:
        if row.name == "SELECT":
            with contextlib.suppress(CommandError):
                connection.select(database_index(args[1]))
