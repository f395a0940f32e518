"""Transactions: queue the requests after MULTI, and log them as one item at EXEC.

Commands of a transaction that change nothing are not logged. Reads are answered when the item is applied, on
the node that has the client. So are commands that do not need the state (PING, CONFIG, SELECT …). A
transaction without writes is not logged at all; it is a single read. `docs/decisions/` explains why WATCH is
exact.
"""

from __future__ import annotations

import contextlib
import logging
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.arguments import database_index
from ironkv.commands.cluster.cluster_view import slot_of_request
from ironkv.commands.costs.meter import ReadMeter, TooCostly
from ironkv.commands.costs.model import Cost
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.scripting.eval import asks_to_debug
from ironkv.commands.scripting.redis_call import Context
from ironkv.commands.table import LOCAL, READ, TABLE, WRITE, Args, Command, Route, find
from ironkv.commands.transactions import ABORTED, attempt, exec_
from ironkv.errors import OUT_OF_MEMORY, CommandError, NotAvailable, ReplyError
from ironkv.keyspace.keyspace import Database, ExpiryNotLogged, Keyspace
from ironkv.keyspace.slots import slot_of
from ironkv.replication.deferred_reply import DeferredReply, ScriptRequest
from ironkv.resp.parser import Request
from ironkv.resp.replies import NULL_ARRAY, Reply, Status
from ironkv.server.admission import Commands
from ironkv.server.deferred_replies import FutureReceiver
from ironkv.server.watched_keys import Watch, WatchedKeys

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch

log = logging.getLogger(__name__)

QUEUED: Final = Status(b"QUEUED")
NOT_INSIDE: Final = "ERR Command not allowed inside a transaction"
COMMAND_BYTES: Final = 200
DEFER_BEHIND_MAX: Final = 256
"""Maximum number of owed replies behind which a read is deferred. Beyond, the read waits.

All deferred replies of a batch are computed at once, whatever the size of their values.
"""
ARGUMENT_BYTES: Final = 50
"""Memory in bytes per argument of a queued command, beside its contents.

`COMMAND_BYTES` is added per command.
"""


class TransactionQueue:
    """Commands of a connection between MULTI and EXEC."""

    __slots__ = ("bytes", "commands", "flawed", "is_chosen", "routes")

    def __init__(self) -> None:
        self.commands: list[tuple[Command, Args]] = []
        self.bytes = 0
        self.flawed = False
        """True if a request was rejected, so that EXEC must reject the transaction."""
        self.routes: set[Route] = set()
        self.is_chosen = False
        """True if CLIENT CACHING concerns the following commands."""

    @property
    def has_script(self) -> bool:
        """Return whether a part of it runs only once, on the leader."""
        return any(row.runs_lua or row.runs_on_leader for row, _ in self.commands)


class UnloggedCommand:
    """Command of a transaction that changes nothing.

    It is answered when the item is applied, and not logged.
    """

    __slots__ = ("_args", "_connection", "_meter", "_reply", "_row")

    def __init__(
        self, connection: ClientState, row: Command | None, args: Any, meter: ReadMeter | None = None
    ) -> None:
        self._meter = meter
        self._connection = connection
        self._row = row
        self._args = args
        self._reply: tuple[Reply] | None = None if row is not None else (args,)
        """Reply if it is already known. A local command must not run twice when a read is repeated."""

    @property
    def is_local(self) -> bool:
        """Return whether the node answers the command without the state."""
        return self._row is not None and self._row.route is LOCAL

    @property
    def read(self) -> tuple[Command, Args] | None:
        """Return the command and its arguments if it is a read."""
        return (self._row, self._args) if self._row is not None and self._row.route is READ else None

    def answer(self, db: Database, now_ms: int, context: Context | None = None) -> Reply:
        """Return the reply at this place of the transaction. A read may raise ExpiryNotLogged."""
        row = self._row
        if self._reply is None and row is not None and row.route is not LOCAL:
            if row.cost is not None and self._meter is not None:
                try:
                    self._meter.add(self, row, db, self._args)
                except TooCostly as error:
                    return error.with_traceback(None)
            handler = partial(row.handler, context=context) if row.runs_lua else row.timed
            return attempt(handler, db, self._args, now_ms)
        return self.answer_here()

    def answer_here(self) -> Reply:
        """Return the reply of a command that does not need the state."""
        if self._reply is None and self._row is not None:
            self._reply = (self._answer_local(self._row),)
        return self._reply[0] if self._reply is not None else None

    def _answer_local(self, row: Command) -> Reply:
        self._connection.in_exec = True
        try:
            reply = row.handler(self._connection, self._args)
        except ReplyError as error:
            return error.with_traceback(None)
        except Exception:
            log.exception("%s failed in a transaction", row.lower_name)
            return CommandError("ERR internal error, see the node's log")
        finally:
            self._connection.in_exec = False
        return CommandError(NOT_INSIDE) if isinstance(reply, ReplyFuture) else reply


def unlogged_command(
    connection: ClientState, row: Command, args: Args, meter: ReadMeter | None = None
) -> UnloggedCommand:
    """Return the stand-in for a command that does not change the state."""
    if row.name == "SSUBSCRIBE":  # Redis allows SUBSCRIBE here, but not SSUBSCRIBE
        refusal = CommandError("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client")
        return UnloggedCommand(connection, None, refusal)
    return UnloggedCommand(connection, row, args, meter)


class WatchCheck:
    """Decision whether a transaction runs. It is made once all earlier entries are applied."""

    def __init__(self, watches: WatchedKeys, watch: Watch, item: list[Any]) -> None:
        self.watch = watch
        self._watches = watches
        self._item = item

    def refusal(self) -> Reply:
        """Return the reply of EXEC if a watched key has changed, otherwise None. The watch ends.

        If the transaction runs, its item receives the time at which the first watched key expires.
        """
        expires_at_ms = self._watches.expires_at_ms(self.watch)
        self._watches.forget(self.watch)
        if self.watch.dirty:
            return NULL_ARRAY
        self._item[1] = expires_at_ms
        return None


class Transactions:
    """Transactions of all connections: queues, watches and EXEC."""

    def __init__(self, dispatch: Dispatch, watches: WatchedKeys) -> None:
        self._dispatch = dispatch
        self._watches = watches

    # -- between MULTI and EXEC

    def take(self, connection: ClientState, args: Args, readable: bool) -> bool:
        """Handle a request inside a transaction. Return False if it must wait and be repeated."""
        queue, dispatch = connection.transaction, self._dispatch
        assert queue is not None
        try:
            row = find(args)
        except CommandError as error:
            if str(error).startswith(ABORTED):
                self.discard(connection)
            queue.flawed = True
            dispatch.reply_in_order(connection, error)
            return True
        connection.last_row = row
        if row.name == "EXEC":
            return self._exec(connection, queue, readable)
        if row.name == "MULTI":
            dispatch.reply_in_order(connection, CommandError("ERR MULTI calls can not be nested"))
        elif row.not_queued:
            if connection.pending:
                return False
            dispatch.answer_local(connection, row, args)
        else:
            refusal = self._refusal(queue, row, args)
            if refusal is not None:
                queue.flawed = True
                dispatch.reply_in_order(connection, refusal)
            else:
                if connection.tracking is not None:
                    row = connection.tracking.row_in(queue, row, args)
                queue.commands.append((row, args))
                queue.routes.add(row.route)
                dispatch.reply_in_order(connection, QUEUED)
        return True

    def _refusal(self, queue: TransactionQueue, row: Command, args: Args) -> ReplyError | None:
        """Return why a request cannot be queued, or None."""
        if "no_multi" in row.flags or asks_to_debug(args):  # at EXEC it would be too late for its scripts
            return CommandError(NOT_INSIDE)
        server = self._dispatch.server
        # If this node forwards the transaction, the leader checks the request.
        forwards = self._dispatch.forwarding is not None and not server.leading
        if row.route is WRITE and not (server.leading or forwards):
            return server.not_leader(slot_of_request(row, args))
        no_room = server.no_room and server.recheck_room()
        # Scripts check the memory themselves.
        if no_room and row.adds_data and not (row.runs_lua if no_room is OUT_OF_MEMORY else forwards):
            return no_room
        queue.bytes += COMMAND_BYTES + ARGUMENT_BYTES * len(args) + sum(map(len, args))
        if queue.bytes > self._dispatch.request_max:
            queue.commands.clear()
            return CommandError("ERR the transaction is larger than client-query-buffer-limit")
        return None

    def load(self, connection: ClientState, requests: list[Args]) -> None:
        """Queue the commands of a transaction that another node has queued, checked and forwarded."""
        connection.transaction = queue = TransactionQueue()
        for args in requests:
            try:
                row = find(args)
            except CommandError:  # the other node runs a newer version
                queue.flawed = True
                continue
            queue.flawed |= self._refusal(queue, row, args) is not None
            queue.commands.append((row, args))
            queue.routes.add(row.route)

    def discard(self, connection: ClientState) -> None:
        """Drop the queued commands and the watched keys."""
        connection.transaction = None
        self.unwatch(connection)

    # -- EXEC

    def _exec(self, connection: ClientState, queue: TransactionQueue, readable: bool) -> bool:
        dispatch = self._dispatch
        if queue.flawed:
            self.discard(connection)
            dispatch.reply_in_order(connection, CommandError(f"{ABORTED} previous errors."))
            return True
        if connection.pending and (
            LOCAL in queue.routes or any(row.changes_users for row, _ in queue.commands)
        ):
            return False
        if dispatch.admission.must_wait(connection):
            return False
        if dispatch.client_pause.writes and any(
            dispatch.client_pause.delays(row, args) for row, args in queue.commands
        ):
            dispatch.client_pause.wait(connection)
            return False
        if dispatch.forwarding is not None:
            if connection.pending and not dispatch.server.leading:
                return False
            if dispatch.forwarding.transaction(connection, queue):
                return True
        no_room = dispatch.server.no_room and dispatch.server.recheck_room()
        if no_room is not None and _lacks(no_room, queue):
            self.discard(connection)
            dispatch.reply_in_order(connection, NotAvailable(f"{ABORTED}: {no_room}"))
            return True
        if WRITE not in queue.routes and not (queue.has_script and dispatch.server.leading):
            return self._read(connection, queue, readable)
        connection.transaction = None
        if dispatch.server.leading:
            self._propose(connection, queue)
        else:
            self.unwatch(connection)
            dispatch.reply_in_order(connection, NotAvailable(f"{ABORTED}: {dispatch.server.not_leader()}"))
        return True

    def _propose(self, connection: ClientState, queue: TransactionQueue) -> None:
        """Add the transaction to the open batch, unless a watched key has changed."""
        dispatch, index = self._dispatch, connection.db_index
        proposals = dispatch.proposals
        item: list[Any] = [b"EXEC", 0, _items(connection, queue)]
        cost = None if queue.has_script else dispatch.admission.estimate(_commands(item[2], index))
        if isinstance(cost, TooCostly):
            self.unwatch(connection)
            dispatch.reply_in_order(connection, CommandError(f"{ABORTED}: {cost}"))
            return
        decision, watched = None, set()
        if connection.watching is not None:
            watched = {name for _, name in connection.watching.keys}
            decision = WatchCheck(self._watches, connection.watching, item)
            connection.watching = None
            if not proposals.may_touch(watched):
                refusal = decision.refusal()
                if refusal is not None:
                    dispatch.reply_in_order(connection, refusal)
                    return
                decision = None
        owner: ClientState | FutureReceiver = connection
        changes_users = any(row.changes_users for row, _ in queue.commands)
        if changes_users or LOCAL in queue.routes:  # they may change how later requests are handled
            owner = FutureReceiver(connection)
            future = dispatch.barriers.everywhere(owner.future) if changes_users else owner.future
            dispatch.suspensions.until_resolved(connection, future)
        if not proposals.waiting:
            dispatch.server.wake()
        if cost is None:
            request = ScriptRequest(connection, _row_of(connection, queue), item)
            request.watched, request.is_script = watched, queue.has_script
            proposals.run(owner, request, index, decision)
        else:
            proposals.transact(owner, item, index, decision)
        proposals.count_bytes(owner, queue.bytes)
        if dispatch.blocking.queues:
            dispatch.blocking.follow([item], index)
        if cost is not None:
            dispatch.admission.charge(owner, cost)
        elif not queue.has_script:
            dispatch.admission.charge_trial(owner)

    def _read(self, connection: ClientState, queue: TransactionQueue, readable: bool) -> bool:
        """Run a transaction without writes as a single read. Return False if it must wait."""
        dispatch, watch = self._dispatch, connection.watching
        needs_state = READ in queue.routes or watch is not None
        if needs_state and dispatch.proposals.is_late(connection):
            return False
        if needs_state and not (readable or self._may_read(connection)):
            if not connection.pending:
                dispatch.suspensions.for_read(connection)
            return False
        if needs_state and not connection.pending and dispatch.ticks.postpones(connection):
            return False
        if queue.has_script and (connection.pending or dispatch.scripts.postpones_read(connection)):
            return False
        costly = [(row, args) for row, args in queue.commands if row.cost is not None]
        work = sum(dispatch.admission.work_of_deferred(*each, connection.db_index) for each in costly)
        if work and (
            dispatch.admission.must_wait(connection, work)
            or (not connection.pending and dispatch.scripts.postpones_read(connection))
        ):
            return False
        if connection.pending:
            dispatch.admission.charge(connection, Cost(work))
        elif work:
            dispatch.scripts.read_budget.spend(work)
        connection.transaction = None
        void = watch is not None and self._is_void(watch)
        self.unwatch(connection)
        if void:
            dispatch.reply_in_order(connection, NULL_ARRAY)
            return True
        request: list[Any] = [b"EXEC", 0, _items(connection, queue)]
        row = _row_of(connection, queue)
        if queue.has_script:
            dispatch.scripts.read(connection, row, request)
            return True
        if connection.pending:
            dispatch.proposals.defer_reply(DeferredReply(connection, row, request, connection.db_index))
            return True
        keyspace = dispatch.node.keyspace
        try:
            connection.answer(exec_(keyspace.database(connection.db_index), request, keyspace.now_ms))
        except ExpiryNotLogged:
            dispatch.deferred_replies.read_after_expiry(connection, row, request)
        return True

    def _may_read(self, connection: ClientState) -> bool:
        dispatch = self._dispatch
        if connection.watching is not None:  # changes of watched keys are known only after they are applied
            return not connection.pending and dispatch.server.is_current()
        if connection.pending and dispatch.proposals.still_gathers(connection):
            return connection.pending < DEFER_BEHIND_MAX
        return connection.pending < DEFER_BEHIND_MAX and dispatch.server.may_read(connection)

    def _is_void(self, watch: Watch) -> bool:
        expires_at_ms = self._watches.expires_at_ms(watch)
        return watch.dirty or 0 < expires_at_ms <= self._dispatch.node.keyspace.now_ms

    # -- WATCH

    def watch(self, connection: ClientState, keys: list[bytes]) -> None:
        """Watch more keys. Raises NotAvailable on a follower, because only the leader sees every change."""
        server, keyspace = self._dispatch.server, self._dispatch.node.keyspace
        if not server.leading:
            raise server.not_leader(slot_of(keys[0]))
        if connection.watching is None:
            connection.watching = Watch()
        if not connection.watching.dirty:
            database = keyspace.database(connection.db_index)
            self._watches.add(connection.watching, database, keys, keyspace.now_ms)

    def unwatch(self, connection: ClientState) -> None:
        if connection.watching is not None:
            self._watches.forget(connection.watching)
            connection.watching = None
        if connection.forwarded is not None:
            connection.forwarded.unwatch()


def _row_of(connection: ClientState, queue: TransactionQueue) -> Command:
    """Return the row of EXEC for a transaction."""
    row, tracking = TABLE[b"EXEC"], connection.tracking
    return row if tracking is None or not queue.has_script else tracking.row_of_exec(row, queue)


def _lacks(no_room: NotAvailable, queue: TransactionQueue) -> bool:
    """Return whether memory or disk lack room for the commands. Scripts check the memory themselves."""
    return any(row.adds_data and not (no_room is OUT_OF_MEMORY and row.runs_lua) for row, _ in queue.commands)


def _items(connection: ClientState, queue: TransactionQueue) -> list[Any]:
    """Return the items that EXEC runs (see `commands.transactions.exec_`)."""
    items: list[Any] = []
    meter = ReadMeter(connection.dispatch.admission.limits)
    for row, args in queue.commands:
        if connection.guard is not None:
            refusal = connection.dispatch.authorizer.refusal_at_exec(connection, row, args)
            if refusal is not None:
                items.append(UnloggedCommand(connection, None, refusal))
                continue
        if row.route is WRITE:
            complaint = _complaint(row, args, connection.dispatch.node.keyspace)
            connection.written_name = args[0]
            args[0] = row.wire_name
            items.append(args if complaint is None else UnloggedCommand(connection, None, complaint))
            continue
        items.append(unlogged_command(connection, row, args, meter))
        if row.name == "SELECT" and not connection.node.settings.redirects:
            with contextlib.suppress(CommandError):
                items.append(database_index(args[1]))
    return items


def _commands(items: list[Any], index: int) -> Commands:
    """Return the writes and the reads among the items of a transaction that begins in database `index`."""
    commands = []
    for item in items:
        if type(item) is int:
            index = item
        elif type(item) is list:
            commands.append((find(item), item, index))
        elif item.read is not None:
            commands.append((*item.read, index))
    return commands


def _complaint(row: Command, args: Args, keyspace: Keyspace) -> ReplyError | None:
    """Return the error in a write's arguments, or None."""
    try:
        row.verify(args, keyspace)
    except CommandError as error:
        return error.with_traceback(None)
    except Exception:
        log.exception("the check of %s failed", row.lower_name)
        return CommandError("ERR internal error, see the node's log")
    return None


def up_to_multi(requests: deque[Request]) -> list[Request]:
    """Remove and return the first requests, up to the next MULTI inclusive."""
    taken = []
    while requests:
        taken.append(requests.popleft())
        if taken[-1][0].upper() == b"MULTI":
            break
    return taken
