"""Dispatch: decides whether this node, its state or the log answers a request.

It works per chunk of requests, not per request: one lease check, one clock read and one write for all
replies. Nothing here awaits.
"""

from __future__ import annotations

import logging
import socket
from collections import Counter, deque
from collections.abc import Iterator
from time import perf_counter_ns
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands import registry  # noqa: F401  (fills the table)
from ironkv.commands.admin.follow import seal_password
from ironkv.commands.cluster.cluster_view import slot_of_request
from ironkv.commands.costs.meter import check_read
from ironkv.commands.costs.model import FREE, Cost
from ironkv.commands.reply_future import ReplyFuture, WouldBlock
from ironkv.commands.scripting.eval import asks_to_debug
from ironkv.commands.scripting.fcall import needs_no_log
from ironkv.commands.scripting.redis_call import NoContext, PassedOn
from ironkv.commands.table import READ, WRITE, Args, Command, WrongArity, command_named, find
from ironkv.errors import OUT_OF_MEMORY, CommandError, NotAvailable, ReplyError
from ironkv.keyspace.keyspace import Database, ExpiryNotLogged
from ironkv.keyspace.listeners import Listeners
from ironkv.replication.deferred_reply import DeferredReply, ScriptRequest
from ironkv.resp.parser import Request
from ironkv.resp.replies import Reply
from ironkv.server import restricted_modes
from ironkv.server.admission import Admission
from ironkv.server.authorization import Authorizer
from ironkv.server.backpressure import CHUNK_MAX, SHARED_WRITER_BYTES, WriteBackpressure
from ironkv.server.barriers import Barriers
from ironkv.server.blocking import Blocking
from ironkv.server.busy_script import BusyScript
from ironkv.server.client_memory import ClientMemory
from ironkv.server.client_pause import ClientPause
from ironkv.server.client_state import BACKLOG_BYTES, OUT_SLICE, PENDING_MAX, ClientState
from ironkv.server.command_stats import CommandStats
from ironkv.server.deferred_replies import DeferredReplies, internal_error
from ironkv.server.forwarding.follower import Forwarding, is_for_leader
from ironkv.server.forwarding.leader import ForwardedSessions
from ironkv.server.hot_keys import HotKeys
from ironkv.server.keepalive import keep_alive
from ironkv.server.monitor import Monitors
from ironkv.server.noop_writes import answer_noop_writes
from ironkv.server.notifications import Notifications
from ironkv.server.output_limit import OutputLimit
from ironkv.server.pipeline import run_pipeline
from ironkv.server.protected_mode import reject_if_unprotected
from ironkv.server.pubsub import PubSub
from ironkv.server.rate_limits import RateLimits, Rates
from ironkv.server.replica import Replica
from ironkv.server.script_runner import ScriptRunner
from ironkv.server.suspension import Suspensions
from ironkv.server.ticks import Ticks
from ironkv.server.tracking import Tracking
from ironkv.server.transactions import DEFER_BEHIND_MAX, Transactions, up_to_multi
from ironkv.server.watched_keys import WatchedKeys

if TYPE_CHECKING:
    from ironkv.commands.session import NodeView
    from ironkv.replication.proposals import Proposals
    from ironkv.replication.read_index import ReadIndexQueue
    from ironkv.server.connection import Connection

log = logging.getLogger(__name__)

TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"


class Dispatch:
    """Dispatcher: routes the requests of all connections."""

    # Without slots, Python looks up each method of an object with more than 30 attributes anew at every call.
    __slots__ = (
        "_last_id",
        "_term",
        "_watches",
        "admission",
        "authorizer",
        "backpressure",
        "barriers",
        "blocking",
        "bulk_max",
        "busy",
        "client_memory",
        "client_pause",
        "clients_max",
        "closes_if_unknown",
        "command_stats",
        "common",
        "connections",
        "deferred_replies",
        "dirty",
        "errors",
        "forwarded",
        "forwarding",
        "hot_keys",
        "is_plain",
        "keepalive_s",
        "listeners",
        "monitors",
        "node",
        "notifications",
        "output_limit",
        "pipeline",
        "proposals",
        "protected",
        "pubsub",
        "rate_limits",
        "rates",
        "reads",
        "request_max",
        "scripts",
        "server",
        "suspensions",
        "ticks",
        "tracking",
        "transactions",
    )  # fmt: skip

    def __init__(
        self,
        node: NodeView,
        server: Replica,
        proposals: Proposals,
        reads: ReadIndexQueue,
        *,
        bulk_max: int,
        request_max: int,
        clients_max: int,
        proposals_max: int,
        keepalive_s: int,
    ) -> None:
        self.node: Any = node
        self.server = server
        self.proposals = proposals
        self.reads = reads
        self.bulk_max = bulk_max
        self.request_max = request_max
        self.clients_max = clients_max
        self.keepalive_s = keepalive_s
        self.backpressure = WriteBackpressure(proposals, proposals_max)
        self.client_memory = ClientMemory(self)
        self.suspensions = Suspensions(self)
        self.ticks = Ticks(self, node.keyspace)
        self.admission = Admission(server, proposals, node.keyspace)
        self.deferred_replies = DeferredReplies(server, proposals, node.keyspace, self.admission.limits)
        self.dirty: list[ClientState] = []
        self.connections: dict[int, ClientState] = {}
        self.errors: Counter[str] = Counter()
        self.listeners = Listeners(self.node.keyspace)
        watches = self._watches = WatchedKeys(self.node.keyspace, self.listeners)
        self.tracking = Tracking(self)
        self.blocking = Blocking(self)
        self.node.keyspace.before_replace = self._replacing
        self.authorizer = Authorizer(self, self.node.accounts)
        self.node.keyspace.on_users = self.authorizer.users_changed
        self.rates = RateLimits(Rates())
        self.rate_limits: RateLimits | None = None
        """The same object as `rates` while any limit is set, otherwise None."""
        self.protected = False
        """True if remote clients are rejected while the default user has no password."""
        self.transactions = Transactions(self, watches)
        self.forwarding = Forwarding(self, server.forward) if self.node.settings.forwards else None
        """Forwards to the leader what only the leader can do. None if writes are not forwarded."""
        self.forwarded = ForwardedSessions(self, server.forward)
        self.barriers = Barriers(self, server.forward)
        self.pubsub = PubSub(server.wake, has_peers=self.node.settings.cluster.enabled)
        self.notifications = Notifications(server, self.listeners, self.pubsub)
        self.output_limit = OutputLimit(0, 0, 0)
        """Output buffer limits for subscribers."""
        self.monitors = Monitors(
            server.wake, lambda listener: self.output_limit.enforce(listener, self.node.now_s)
        )
        self.hot_keys = HotKeys()
        self.command_stats = CommandStats()
        self.closes_if_unknown = False
        """Whether a connection is closed in place of the reply UNKNOWN."""
        self.common: dict[bytes, Command] = {}
        """Commands that the hot path runs (`server.hot_path`)."""
        self.is_plain = False
        """True if no state of the node needs the general path; False if that is unknown (`hot_path`)."""
        self.pipeline: Command | None = None
        """Command of the current chunk, if the chunk was run in bulk as a pipeline of one command."""
        self.client_pause = ClientPause(self)
        self.scripts = ScriptRunner(self, node.keyspace)
        self.busy = BusyScript(self)
        self._last_id = self._term = 0

    def monitor(self, connection: ClientState) -> None:
        """Show the connection all later requests of this node's clients."""
        self.monitors.join(connection)
        self.is_plain = False

    # -- connections

    def next_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def on_connect(self, connection: Connection, sock: socket.socket) -> None:
        """Register a new connection. Reject it if there are too many, or if protected mode forbids it."""
        self.node.connections_received += 1
        if len(self.connections) >= self.clients_max:
            self.node.connections_rejected += 1
            connection.reject(TOO_MANY_CLIENTS)
            return
        if self.protected and reject_if_unprotected(self, connection):
            return
        self.connections[connection.id] = connection
        self.authorizer.reset_user(connection)
        if self.keepalive_s:
            keep_alive(sock, self.keepalive_s)

    def set_limits(
        self, *, bulk_max: int, request_max: int, clients_max: int, proposals_max: int, keepalive_s: int
    ) -> None:
        """Set new limits. `keepalive_s` applies to new connections only, the others to all."""
        self.bulk_max = bulk_max
        self.request_max = request_max
        self.clients_max = clients_max
        self.backpressure.maximum = proposals_max
        self.keepalive_s = keepalive_s
        for connection in self.connections.values():
            connection.parser.set_limits(bulk_max, request_max)

    def on_disconnect(self, connection: ClientState) -> None:
        self.connections.pop(connection.id, None)
        self.backpressure.leave(connection)
        self.transactions.discard(connection)
        self.client_pause.leave(connection)
        self.busy.leave(connection)
        self.ticks.waiting.pop(connection, None)
        self.pubsub.leave(connection)
        self.monitors.leave(connection)
        self.tracking.end(connection)
        if self.forwarding is not None and connection.forwarded is not None:
            self.forwarding.left(connection.forwarded)

    def _replacing(self, database: Database, other: Database | None) -> None:
        self._watches.replacing(database, other)
        self.blocking.replacing(database, other)
        self.tracking.replacing()

    def leads_in(self, term: int) -> None:
        """Set the term in which this node leads; 0 if it does not lead."""
        if term != self._term:
            # Also when the old term is 0: a new leader cannot apply anything until a script ends that it
            # began as a follower.
            self.scripts.cancel(self.server.not_leader())
        if self._term and term != self._term:
            self._watches.invalidate_all()
            self.blocking.give_up()
        self._term = term

    def count_error(self, error: ReplyError) -> None:
        if type(error) is PassedOn:
            return
        if type(error) is WrongArity:
            error.usage.rejected += 1
        self.errors[str(error).partition(" ")[0]] += 1

    # -- requests

    def on_requests(self, connection: ClientState, requests: list[Request], size: int) -> None:
        """Handle a chunk of requests of `size` bytes."""
        connection.is_plain = False  # they may change its state
        node = self.node
        node.commands_processed += len(requests)
        node.bytes_in += size
        connection.last_active = node.now_s
        if size >= self.command_stats.large_request:
            self.command_stats.note_large_requests(connection, requests)
        if len(requests) == 1 and asks_to_debug(requests[0]):  # also if it gets NOPERM, BUSY or LOADING
            connection.refuse_scripts(True)
        if self.hot_keys.due:
            self.hot_keys.sample(connection.db_index, requests)
        if self.monitors.clients:
            self.monitors.send(connection, requests)
        if self.rate_limits is not None:
            requests = self.rate_limits.admit(connection, requests, size)
        if self.client_pause.all and not connection.suspended:
            self.client_pause.wait(connection)
        if connection.backlog or connection.suspended:
            connection.backlog += requests
            connection.backlog_bytes += size
            if len(connection.backlog) > PENDING_MAX or connection.backlog_bytes > BACKLOG_BYTES:
                connection.pause("pending")
            return
        self.run_weighed(connection, requests, size)

    def sample(self) -> None:
        """Sample the next chunk for hot keys."""
        self.hot_keys.due = True
        self.is_plain = False

    def run_weighed(
        self, connection: ClientState, requests: list[Request], size: int, readable: bool = False
    ) -> None:
        """Run requests as `run` does, and apply write back-pressure and statistics."""
        # All requests pass here, also those from a backlog and from other nodes.
        if self.busy.is_on:
            requests = self.busy.admit(connection, requests)
            if connection.suspended:
                _put_back(connection, *requests)
                connection.backlog_bytes += size
                return
        if size > CHUNK_MAX and not readable and self.backpressure.has_other_writers(self.node.now_s):
            requests, size = self._first_of(connection, requests, size)
        pending, waiting = connection.pending, len(connection.backlog)
        began = perf_counter_ns()
        if connection.no_touch:
            self._run_unrecorded(connection, requests, readable)
        else:
            self.run(connection, requests, readable)
        took_ns = perf_counter_ns() - began
        if len(connection.backlog) > waiting:
            connection.backlog_bytes += size
            requests = requests[: len(requests) + waiting - len(connection.backlog)]
        single, self.pipeline = self.pipeline, None
        self.command_stats.chunk(connection, requests, took_ns, single)
        if connection.pending > pending:
            self.backpressure.add(connection, size, self.node.now_s)

    def _run_unrecorded(self, connection: ClientState, requests: list[Request], readable: bool) -> None:
        """Run requests of a client with CLIENT NO-TOUCH. Eviction ignores that it has used the keys."""
        databases = self.node.keyspace.used()
        records = [database.accesses for database in databases if database.accesses is not None]
        for accesses in records:
            accesses.paused = True
        try:
            self.run(connection, requests, readable)
        finally:
            for accesses in records:
                accesses.paused = False

    def _first_of(
        self, connection: ClientState, requests: list[Request], size: int
    ) -> tuple[list[Request], int]:
        """Return the first requests of a large chunk and their size in bytes; the rest joins the backlog.

        While several clients write, this limits how long one client's batch delays the others.
        """
        count = max(1, len(requests) * SHARED_WRITER_BYTES // size)
        taken = size * count // len(requests)
        if count < len(requests):
            _put_back(connection, *requests[count:])
            connection.backlog_bytes += size - taken
            connection.pause("pending")
            self.schedule_flush(connection)
            self.server.wake()
        return requests[:count], taken

    def run(self, connection: ClientState, requests: list[Request], readable: bool = False) -> None:
        """Run requests in order, or reject those that the client's user may not send.

        `readable` means that the state is known to be current for these requests.
        """
        guard = connection.guard
        if guard is None or guard.allows_all(requests):
            self.run_allowed(connection, requests, readable)
        else:
            self.authorizer.run(connection, requests, readable)

    def run_allowed(self, connection: ClientState, requests: list[Request], readable: bool) -> None:
        """Run requests that the client's user may send."""
        server = self.server
        if connection.subscriptions is not None and connection.proto == 2:
            restricted_modes.run_subscriber(self, connection, requests)
            return
        if server.loading or server.is_suspect:
            restricted_modes.run_loading(self, connection, requests)
            return
        if connection.transaction is not None:
            self._run_transactions(connection, requests, readable)
            return
        if self.client_pause.writes:
            requests = self.client_pause.up_to_held(connection, requests)
            if not requests:
                return
        database = self.node.keyspace.database(connection.db_index)
        if len(requests) > 1 and run_pipeline(self, connection, database, requests):
            return
        granted = readable
        rest = iter(requests)
        row: Command | None = None
        for args in rest:
            row = command_named(args[0])
            if row is None or row.subcommands or not row.minimum <= len(args) <= row.maximum:
                try:
                    row = find(args)
                except CommandError as error:
                    self.reply_in_order(connection, error)
                    row = None
                    continue
            if connection.tracking is not None:
                row = connection.tracking.row_of(row, args)
            if row.route is READ:
                readable, goes_on = self._read(connection, row, args, rest, readable)
            elif row.route is WRITE:
                goes_on = not self.write(connection, row, args, rest)
            else:
                connection.last_row = row  # the commands after it may change it
                if not self._run_local(connection, row, args, rest, readable, granted):
                    return
                continue
            if not goes_on:
                break
        connection.last_row = row

    def _read(
        self, connection: ClientState, row: Command, args: Args, rest: Iterator[Request], readable: bool
    ) -> tuple[bool, bool]:
        """Answer a read, or suspend the connection; `rest` is in the backlog then.

        Return whether the state is known to be current now, and whether to continue with `rest`.
        """
        if connection.pending:
            return self._read_behind_writes(connection, row, args, rest, readable)
        server, keyspace = self.server, self.node.keyspace
        if not (readable or server.may_read(connection)):
            _put_back(connection, args, *rest)
            self.suspensions.for_read(connection)
            return False, False
        if row.cost is not None and self.scripts.postpones_read(connection):
            _put_back(connection, args, *rest)
            return True, False
        try:
            if row.cost is not None:
                work = check_read(self.admission.limits, row, keyspace.database(connection.db_index), args)
                self.scripts.read_budget.spend(work)
            before = connection.heavy
            connection.answer(row.timed(keyspace.database(connection.db_index), args, keyspace.now_ms))
            if connection.heavy - before >= self.command_stats.large_reply:
                self.command_stats.note_large_reply(connection, args, connection.heavy - before)
            if connection.heavy > OUT_SLICE:
                _put_back(connection, *rest)
                return True, False
        except CommandError as error:
            row.usage.failed += 1
            connection.answer(error)
        except ExpiryNotLogged:
            if not server.leading:
                _put_back(connection, args, *rest)
                self.ticks.wait(connection)
                return False, False
            self.deferred_replies.read_after_expiry(connection, row, args)
        except NoContext:
            return True, self._read_by_script(connection, row, args, rest)
        except WouldBlock as nothing:
            if server.leading:
                self.blocking.begin_reading(connection, row, args, nothing.reading)
                _put_back(connection, *rest)
                return True, False
            if self.forwarding is not None:
                self.forwarding.forward(connection, row, args, rest)
                return True, False
            connection.answer(self._not_leader(connection, row, args))
        except Exception as error:
            connection.answer(internal_error(row, error))
        return True, True

    def _read_by_script(
        self, connection: ClientState, row: Command, args: Args, rest: Iterator[Request]
    ) -> bool:
        """Answer a read-only script. Return False if the client must wait; `rest` is in the backlog then."""
        if self.ticks.postpones(connection) or self.scripts.postpones_read(connection):
            _put_back(connection, args, *rest)
        elif self.scripts.read(connection, row, args):
            return True
        else:
            _put_back(connection, *rest)
        return False

    def _read_behind_writes(
        self, connection: ClientState, row: Command, args: Args, rest: Iterator[Request], readable: bool
    ) -> tuple[bool, bool]:
        """Defer a read until the client's earlier writes are applied. The result is that of `_read`."""
        waits = connection.pending >= DEFER_BEHIND_MAX or row.blocks or row.runs_lua
        work = (
            0
            if waits or row.cost is None
            else self.admission.work_of_deferred(row, args, connection.db_index)
        )
        if (
            waits
            or self.proposals.is_late(connection)
            or (work and self.admission.must_wait(connection, work))
        ):
            _put_back(connection, args, *rest)
            return readable, False
        if not (readable or self.proposals.still_gathers(connection)):
            readable = self.server.may_read(connection)
            if not readable:
                _put_back(connection, args, *rest)
                return False, False
        self.proposals.defer_reply(DeferredReply(connection, row, args, connection.db_index))
        if work:
            self.admission.charge(connection, Cost(work))
        return readable, True

    def _run_local(
        self,
        connection: ClientState,
        row: Command,
        args: Args,
        rest: Iterator[Request],
        readable: bool,
        granted: bool,
    ) -> bool:
        """Run a command of this node. Return False if `rest` was run or suspended.

        `granted`: the state was known to be current for the whole chunk.
        """
        server, guard = self.server, connection.guard
        if self.forwarding is not None and not server.leading and is_for_leader(row, args):
            self.forwarding.forward(connection, row, args, rest)
            return False
        if connection.pending and row.after_pending:
            _put_back(connection, args, *rest)
            return False
        if connection.pending and row.publishes:
            self.proposals.defer_reply(DeferredReply(connection, row, args))
            return True
        if row.name == "WATCH" and not (granted or not server.leading or server.is_current()):
            _put_back(connection, args, *rest)
            self.suspensions.for_read(connection)
            return False
        self.answer_local(connection, row, args)
        if connection.guard is not guard:
            if following := list(rest):
                self.run(connection, following, readable)
        elif connection.queued >= 0:
            self._run_transactions(connection, list(rest), readable)
        elif connection.subscriptions is not None and connection.proto == 2:
            restricted_modes.run_subscriber(self, connection, list(rest))
        elif connection.suspended or connection.closing:
            _put_back(connection, *rest)
        else:
            return True
        return False

    def _run_transactions(self, connection: ClientState, requests: list[Request], readable: bool) -> None:
        """Run requests with at least one transaction among them."""
        later = len(connection.backlog)
        rest = deque(requests)
        while rest:
            if connection.transaction is None:
                self.run(connection, up_to_multi(rest), readable)
            elif self.transactions.take(connection, rest[0], readable):
                rest.popleft()
            else:
                _put_back(connection, *rest)
                return
            if connection.postpone_if_waiting(rest, later):
                return

    def write(self, connection: ClientState, row: Command, args: Args, rest: Iterator[Request]) -> bool:
        """Add a write to the open batch.

        Return True if the connection must wait; `rest` is in the backlog then.
        """
        if not self.server.leading and row.name != "EXEC":
            if self.forwarding is not None:
                self.forwarding.forward(connection, row, args, rest)
                return True
            row.usage.rejected += 1
            self.reply_in_order(connection, self._not_leader(connection, row, args))
            return False
        if row.runs_lua and self._may_read_by_script(connection, row, args):
            return not self._read_by_script(connection, row, args, rest)
        no_room = self.server.no_room if row.adds_data else None
        if no_room is not None:
            if connection.pending:  # earlier writes of the client may free memory
                _put_back(connection, args, *rest)
                return True
            no_room = self.server.recheck_room()
        if no_room is not None and not (no_room is OUT_OF_MEMORY and row.runs_lua):
            row.usage.rejected += 1
            self.reply_in_order(connection, no_room)
            return False
        if row.is_checked and len(args) != row.unchecked_size:
            try:
                row.verify(args, self.node.keyspace)
                if row.name == "IRONKV|FOLLOW":
                    seal_password(args, self.node.secret)
            except CommandError as error:
                self.command_stats.invalid_write(connection, row, args)
                self.reply_in_order(connection, error)
                return False
            except Exception as error:
                self.reply_in_order(connection, internal_error(row, error))
                return False
        if self.client_pause.writes and self.client_pause.delays(row, args):
            self.client_pause.wait(connection)
            _put_back(connection, args, *rest)
            return True
        if row.runs_on_leader:
            self.propose_script(connection, ScriptRequest(connection, row, args))
            return False
        if row.cost is not None and self.admission.must_wait(connection):
            _put_back(connection, args, *rest)
            return True
        cost = (
            self.admission.estimate([(row, args, connection.db_index)]) if row.adds_data or row.cost else FREE
        )
        if isinstance(cost, CommandError):
            row.usage.rejected += 1
            self.reply_in_order(connection, cost)
            return False
        connection.written_name = args[0]
        args[0] = row.wire_name
        if row.changes_users:
            if connection.pending:
                _put_back(connection, args, *rest)
            else:
                self.suspensions.until_resolved(connection, connection.propose(args))
                _put_back(connection, *rest)
            return True
        may_wait = row.blocks and self.node.keyspace.migration is None
        if may_wait and self.blocking.begin(connection, row, args):
            _put_back(connection, *rest)
            return True
        if len(args) >= row.noop_args_min and answer_noop_writes(self, connection, row, [args]):
            return False
        if cost is None:
            self.propose_script(connection, ScriptRequest(connection, row, args))
            self.admission.charge_trial(connection)
        else:
            self.propose(connection, [args], cost.memory)
            if cost.work:
                self.admission.charge(connection, Cost(cost.work))
        if row.ends_entry:
            self.proposals.close_batch()
        return False

    def _not_leader(self, connection: ClientState, row: Command, args: Args) -> NotAvailable:
        slot = slot_of_request(row, args)
        return self.server.not_leader(slot, redirect=connection.follows_redirects)

    def _may_read_by_script(self, connection: ClientState, row: Command, args: Args) -> bool:
        """Return whether a script is declared read-only and can run now, without the log."""
        return (
            not connection.pending
            and needs_no_log(self.node.keyspace, row, args)
            and self.server.is_current()
        )

    def propose(self, connection: ClientState, requests: list[Request], memory: int = 0) -> None:
        """Add writes of a client to the open batch. Each request must begin with its `wire_name`.

        `memory` is what they take of `Admission.credit`, in bytes.
        """
        proposals = self.proposals
        if not proposals.open_batch.items:
            self.server.wake()
        proposals.write(connection, requests, connection.db_index)
        proposals.open_batch.memory += memory
        self.admission.credit -= memory
        if self.blocking.queues:
            self.blocking.follow(requests, connection.db_index)

    def propose_script(self, connection: ClientState, request: ScriptRequest) -> None:
        """Add a script to the open batch. The leader runs it before it proposes the entry."""
        if not self.proposals.open_batch.items:
            self.server.wake()
        self.proposals.run(connection, request, connection.db_index)

    def reply_in_order(self, connection: ClientState, reply: Reply) -> None:
        """Send a reply that is already known, after all replies that the client is still owed."""
        if connection.pending:
            self.proposals.defer_reply(DeferredReply(connection, None, reply))
        else:
            connection.answer(reply)

    def answer_local(self, connection: ClientState, row: Command, args: Args) -> None:
        connection.last_row = row  # CLIENT LIST shows itself as the last command
        try:
            reply = row.handler(connection, args)
        except ReplyError as error:
            row.usage.failed += 1
            reply = error
        except Exception as error:
            reply = internal_error(row, error)
        if isinstance(reply, ReplyFuture):
            self.suspensions.until_resolved(connection, reply)
        else:
            self.reply_in_order(connection, reply)
            connection.push_own()

    def schedule_flush(self, connection: ClientState) -> None:
        if not connection.dirty:
            connection.dirty = True
            self.dirty.append(connection)

    # -- output

    def flush(self) -> None:
        """Serve blocked clients, then send each connection's replies in one write."""
        if self.blocking.ready:  # before the next request of another client
            self.blocking.serve()
        if self.tracking.clients:
            self.tracking.flush()
        if self.ticks.waiting:
            self.ticks.release()
        while self.dirty:
            dirty, self.dirty = self.dirty, []
            for connection in dirty:
                connection.flush()
        if self.pubsub.outgoing:
            outgoing, self.pubsub.outgoing = self.pubsub.outgoing, []
            self.server.broadcast(outgoing)
        if self.backpressure.held_back:
            self.backpressure.release()


def _put_back(connection: ClientState, *requests: Request) -> None:
    """Put requests at the front of the backlog."""
    connection.backlog.extendleft(reversed(requests))
