"""Script runner: runs each script once, on the node that answers.

Scripts that may write run on a draft of the keyspace, read-only ones on the state itself.

A run begins on the event loop, and most scripts finish there within microseconds. After 10 ms the run is
abandoned without effects and begins again in a thread. Meanwhile the node still takes part in the cluster,
but it applies no commands and its clients wait. After `busy-reply-threshold` they get the error BUSY.
Many short scripts pause after 100 ms, until the event loop has served its sockets and timers.
https://redis.io/docs/latest/develop/interact/programmability/
"""

from __future__ import annotations

import hashlib
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from time import perf_counter, perf_counter_ns
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.costs.meter import LacksMemory, TooCostly, WriteMeter
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.scripting import redis_call
from ironkv.commands.scripting.call_stats import CallStats
from ironkv.commands.scripting.redis_call import Abandoned, Context, EndOfRun, PassedOn, carry_out_write
from ironkv.commands.table import Args, Command, find
from ironkv.commands.transactions import ABORTED
from ironkv.errors import CommandError, NoRoom, NotAvailable, ReplyError
from ironkv.keyspace import encoding_limits
from ironkv.keyspace.draft import Draft
from ironkv.keyspace.keyspace import Database, ExpiryNotLogged, Keyspace
from ironkv.replication.deferred_reply import Outcome, ScriptRequest
from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.server.deferred_replies import internal_error
from ironkv.server.tracking import CachedRead
from ironkv.server.transactions import UnloggedCommand

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch
    from ironkv.server.replica import Replica

log = logging.getLogger(__name__)

SLICE_NS: Final = 10_000_000
"""Maximum time of a script on the event loop, in nanoseconds."""
TURN_NS: Final = 100_000_000
"""Time of all scripts in one iteration of the event loop after which they pause, in nanoseconds."""


_UNKILLABLE: Final = (
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait "
    "the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
)


class TakesLong(EndOfRun):
    """Signal that a run has used up its time on the event loop and must restart in a thread."""


class Budget:
    """Time budget of scripts for one iteration of the event loop."""

    __slots__ = ("_server", "_spent_ns", "_was_emptied", "is_spent", "waiting")

    def __init__(self, server: Replica) -> None:
        self._server = server
        self._spent_ns = 0
        self.is_spent = False
        self.waiting: deque[ClientState] = deque()
        """Suspended clients, oldest first. The next request of each needs the budget, and may read."""
        self._was_emptied = True
        """Whether the last renewal has served all waiting clients."""

    def spend(self, ns: int) -> None:
        """Count the nanoseconds of a run."""
        before, self._spent_ns = self._spent_ns, self._spent_ns + ns
        if before <= SLICE_NS < self._spent_ns:  # a timer in each iteration would cost too much
            self._server.call_later(0, self._renew)
        self.is_spent = self._spent_ns > TURN_NS

    def _renew(self) -> None:
        if self.is_spent:
            self._server.wake()
        self._spent_ns, self.is_spent = 0, False
        if self._was_emptied:  # the first client has spent the rest of that budget, so it is another's turn
            self.waiting.rotate(-1)
        while self.waiting and not self.is_spent:  # now, so that no new request overtakes them
            self.waiting.popleft().may_read(1)
        self._was_emptied = not self.waiting


class Run:
    """Script run in a thread: implements `commands.session.RunningScript`."""

    __slots__ = ("args", "began_ns", "calls", "context", "end", "row")

    def __init__(self, request: ScriptRequest) -> None:
        self.row = request.row
        self.args = request.args[:1] if request.row.name == "EXEC" else request.args
        """Request as the client has sent it, for FUNCTION STATS."""
        self.began_ns = perf_counter_ns()
        self.calls = CallStats()
        self.context: Context | None = None
        self.end: Abandoned | None = None
        """Exception that ends the run at its next poll."""

    @property
    def is_function(self) -> bool:
        """Return whether FUNCTION KILL ends the run. If not, SCRIPT KILL does."""
        return self.row.name.startswith("F")

    @property
    def busy_error(self) -> str:
        """Return the error for other clients while the script runs for too long."""
        kind = "FUNCTION" if self.is_function else "SCRIPT"
        return f"BUSY Redis is busy running a script. You can only call {kind} KILL or SHUTDOWN NOSAVE."

    @property
    def name(self) -> bytes:
        """Return the function's name, or the script's SHA-1 digest."""
        if self.row.name == "EVAL":
            return hashlib.sha1(self.args[1], usedforsecurity=False).hexdigest().encode()
        name: bytes = self.args[1] if self.row.runs_lua else self.row.wire_name
        return name

    @property
    def has_written(self) -> bool:
        return self.context is not None and self.context.has_written

    @property
    def took_ms(self) -> int:
        return (perf_counter_ns() - self.began_ns) // 1_000_000

    def poll(self) -> None:
        """Raise `end` if it is set."""
        self.calls.compact()
        if self.end is not None:
            raise self.end


class ScriptRunner:
    """Script runner for this node's clients. Implements `replication.proposals.Runner`."""

    def __init__(self, dispatch: Dispatch, keyspace: Keyspace) -> None:
        self._dispatch = dispatch
        self._keyspace = keyspace
        self.clock_ns: Callable[[], int] = perf_counter_ns
        """Clock that measures how long a script holds the event loop, in nanoseconds."""
        self._slice_ends_ns = 0
        """Time at which the current run on the event loop must end."""
        self.batch_budget, self.read_budget = Budget(dispatch.server), Budget(dispatch.server)
        """Budgets of batches and of read-only scripts. With one for both, either could starve."""
        self.running: Run | None = None
        """Current run in a thread, or None."""
        self.context: Context | None = None
        """Context of the current run, on the event loop or in a thread."""
        self._calls = CallStats()
        """Calls by scripts on the event loop that the statistics lack. They are added once for a batch."""

    @property
    def is_free(self) -> bool:
        """Return whether a script may run now.

        All runs share one Lua state, so only one can run at a time. While a script runs in the thread,
        `BusyScript.admit` holds new requests back, and `Proposals` keeps the scripts that it already has.
        It also keeps them while the budget is spent.
        """
        return self.running is None and not self.batch_budget.is_spent

    # -- scripts that may write: `Proposals` runs them

    def draft(self, stamp_ms: int, entry: int) -> Draft:
        """Return a draft of the current state, for the scripts of the entry with index `entry`."""
        self._calls.publish()  # those of a batch that has failed
        return Draft(self._keyspace, stamp_ms, entry)

    def run(self, request: ScriptRequest, draft: Draft, database: int) -> Outcome | None:
        """Run a script on the event loop. Return None if it takes too long; the draft is invalid then."""
        verdict = self._dispatch.admission.before_run(request)
        if verdict is not True:
            outcome = Outcome(request, _refusal(request, verdict) if verdict else None, Context(), None)
            outcome.waits = not verdict
            return outcome
        if request.takes_long:
            return None
        try:
            outcome = self._run_on_loop(request, draft.database(database), draft.now_ms, self.batch_budget)
        except TakesLong:
            request.takes_long = True
            return None
        if outcome.logged and outcome.context.meter is not None:
            self._dispatch.admission.after_run(outcome.context.meter.memory)
        return outcome

    def begin(
        self, request: ScriptRequest, draft: Draft, database: int, done: Callable[[Outcome], None]
    ) -> None:
        """Run a script in a thread, then call `done` on the event loop."""
        assert self.running is None, "one run at a time"
        run = Run(request)
        context = run.context = self._context(request, run.poll, run.calls)
        db = draft.database(database)

        def work() -> Outcome:
            try:
                return self._outcome(request, db, draft.now_ms, context)
            except BaseException as error:  # the node applies nothing until the run reports its end
                return Outcome(request, internal_error(request.row, error), context, None)

        def finished(outcome: Outcome) -> None:
            self.running = None
            run.calls.publish()
            if outcome.logged and context.meter is not None:
                self._dispatch.admission.after_run(context.meter.memory)
            self._dispatch.busy.end()
            done(outcome)

        self.running = run
        self._dispatch.busy.begin()
        self._dispatch.server.run_in_thread(work, finished)

    def deliver(self, outcome: Outcome) -> Reply:
        """Return the reply of a run after its effects are committed.

        Also record its statistics, show its commands to MONITOR and publish its messages.
        """
        context, request, dispatch = outcome.context, outcome.request, self._dispatch
        if self._calls.rows:
            self._calls.publish()
        dispatch.command_stats.script(request, outcome.ns, failed=isinstance(outcome.reply, ReplyError))
        for error in context.errors:
            dispatch.count_error(error)
        for database, args in context.shown or ():
            dispatch.monitors.send_script(database, args)
        if type(request.row) is CachedRead:
            request.row.script_ended(outcome)
        reply = outcome.reply
        if (
            isinstance(reply, CommandError)
            and context.errors
            and str(reply).startswith(str(context.errors[-1]))
        ):
            return PassedOn(str(reply))
        if outcome.is_void:
            return reply
        for sharded, channel, message in context.messages:
            publish = dispatch.pubsub.publish_to_shard if sharded else dispatch.pubsub.publish
            publish(channel, message, request.connection)
        if request.row.name == "EXEC" and type(outcome.reply) is list:
            db = self._keyspace.database(0)
            return [each.answer(db, 0) if type(each) is UnloggedCommand else each for each in outcome.reply]
        return outcome.reply

    def kill(self, *, is_function: bool) -> None:
        """End the run in the thread, as SCRIPT KILL and FUNCTION KILL do. Raises CommandError."""
        run = self.running
        if run is None or run.end is not None:
            raise CommandError("NOTBUSY No scripts in execution right now.")
        if run.is_function != is_function:
            raise CommandError(run.busy_error)
        if run.has_written:
            raise CommandError(_UNKILLABLE)
        kind = "FUNCTION" if is_function else "SCRIPT"
        self.cancel(CommandError(f"ERR Error running script: Script killed by user with {kind} KILL..."))

    def cancel(self, reply: CommandError | NotAvailable) -> None:
        """End the run in the thread, if there is one, and discard its effects."""
        if self.running is not None:
            self.running.end = Abandoned(reply)

    # -- read-only scripts: any node runs them on its state

    def postpones_read(self, connection: ClientState) -> bool:
        """Suspend a client if read-only scripts have spent their budget, and return whether it must wait.

        The state must be current for the request, and the caller must put the request back into the backlog.
        """
        if self.read_budget.is_spent:
            connection.suspended = True
            self.read_budget.waiting.append(connection)
        return self.read_budget.is_spent

    def read(self, connection: ClientState, row: Command, args: Args) -> bool:
        """Answer a read-only script. Return False if the connection must wait."""
        request = ScriptRequest(connection, row, args)
        keyspace = self._keyspace
        try:
            try:
                outcome = self._read(request)
            except (ExpiryNotLogged, TakesLong) as reason:
                if self._dispatch.server.leading:  # if the script meets an expired key, an entry records that
                    request.takes_long = type(reason) is TakesLong
                    self._dispatch.propose_script(connection, request)
                    return True
                if type(reason) is TakesLong:
                    raise
                keyspace.now_ms = keyspace.stamp_ms
                outcome = self._read(request)
        except TakesLong:
            future = ReplyFuture()
            self._dispatch.suspensions.until_resolved(connection, future)
            self._read_in_thread(request, keyspace.now_ms, future)
            return False
        connection.answer(self.deliver(outcome))
        return True

    def _read_in_thread(self, request: ScriptRequest, now_ms: int, future: ReplyFuture) -> None:
        draft = self.draft(now_ms, self._keyspace.applied_index)

        def done(outcome: Outcome) -> None:
            draft.close()
            if draft.met_unlogged_expiry:  # the log has not recorded the expiry, so the key is still alive
                self._read_in_thread(request, self._keyspace.stamp_ms, future)
            else:
                future.resolve(self.deliver(outcome))

        self.begin(request, draft, request.connection.db_index, done)

    def _read(self, request: ScriptRequest) -> Outcome:
        """Run a read-only script directly on the state. Raises TakesLong and ExpiryNotLogged."""
        keyspace = self._keyspace
        db = keyspace.database(request.connection.db_index)
        return self._run_on_loop(request, db, keyspace.now_ms, self.read_budget)

    @property
    def has_blocked_clients(self) -> bool:
        return bool(self._dispatch.blocking.queues)

    def follow(self, effects: list[Any]) -> None:
        """Retry the commands of clients that are blocked on keys which these effects fill."""
        self._dispatch.blocking.follow(effects, 0)

    # -- commands.scripting.redis_call.ScriptEnv

    def subscribers(self, sharded: bool, channel: bytes) -> int:
        return self._dispatch.pubsub.count(sharded, channel)

    def describe(self, client: ClientState, row: Command, args: Args) -> Reply:
        return self._dispatch.server.run_on_loop(lambda: row.handler(client, args))

    # -- a run

    def _run_on_loop(self, request: ScriptRequest, db: Database, now_ms: int, budget: Budget) -> Outcome:
        """Run a script on the event loop. Raises TakesLong and ExpiryNotLogged."""
        calls, failures = len(self._calls.rows), len(self._calls.failed)
        context = self._context(request, self._poll_slice, self._calls)
        context.before_long_write = _leave_loop
        began_ns = self.clock_ns()
        self._slice_ends_ns = began_ns + SLICE_NS
        try:
            return self._outcome(request, db, now_ms, context)
        except (TakesLong, ExpiryNotLogged):
            self._calls.keep_first(calls, failures)  # the script will run again
            raise
        finally:
            budget.spend(self.clock_ns() - began_ns)

    def _poll_slice(self) -> None:
        """Raise TakesLong if the run has used up its time on the event loop."""
        if self.clock_ns() > self._slice_ends_ns:
            raise TakesLong

    def _context(self, request: ScriptRequest, poll: Callable[[], None], calls: CallStats) -> Context:
        dispatch, connection = self._dispatch, request.connection
        context = Context(dispatch.server.script_activity, calls, poll, perf_counter() + redis_call.POLL_S)
        context.no_room, context.env, context.client = dispatch.server.no_room, self, connection
        context.meter = WriteMeter(dispatch.admission.limits, dispatch.admission.fits, request.room)
        context.is_script = request.is_script
        if connection.guard is not None:
            context.permissions = dispatch.authorizer.rights_of(connection)
        if dispatch.monitors.clients:
            context.shown = []
        if type(request.row) is CachedRead:
            context.reads = {}
        return context

    def _outcome(self, request: ScriptRequest, db: Database, now_ms: int, context: Context) -> Outcome:
        """Run a script to its end. Raises TakesLong and ExpiryNotLogged."""
        began = perf_counter_ns()
        row, args = request.row, request.args
        reply: Reply
        logged = None
        self.context, encoding_limits.active = context, db.keyspace.encoding_limits
        try:
            handler = partial(row.handler, context=context)
            if row.name == "EXEC":
                handler = partial(_carry_out_transaction, context)
            elif not request.is_script:
                handler = partial(carry_out_write, context, row)
            try:
                reply = handler(db, args, now_ms)
            except CommandError as error:  # the writes before it stay, as in Redis
                reply = error.with_traceback(None)
            logged = context.take_effects()
        except Abandoned as end:
            reply = _refusal(request, end.reply) if type(end.reply) is TooCostly else end.reply
        except LacksMemory as lack:
            request.needs = lack.cost
            outcome = Outcome(request, None, context, None)
            outcome.waits = True
            return outcome
        except ExpiryNotLogged:
            raise
        except Exception as error:
            reply = internal_error(row, error)
        finally:
            self.context, encoding_limits.active = None, encoding_limits.DEFAULT
        return Outcome(request, reply, context, logged, perf_counter_ns() - began)


def _leave_loop() -> None:
    raise TakesLong


def _refusal(request: ScriptRequest, error: CommandError | NoRoom) -> ReplyError:
    """Return the reply to a request that is refused as a whole."""
    if request.row.name != "EXEC":
        return error
    return (NoRoom if isinstance(error, NoRoom) else CommandError)(f"{ABORTED}: {error}")


def _carry_out_transaction(context: Context, db: Database, request: list[Any], now_ms: int) -> Reply:
    """Run a transaction [EXEC, expires_at_ms, [item, ...]] on a draft (see `commands.transactions.exec_`)."""
    _, expires_at_ms, items = request
    if expires_at_ms and expires_at_ms <= now_ms:
        return NULL_ARRAY
    replies: list[Reply] = []
    assert context.meter is not None
    for each in items:
        if (now_s := perf_counter()) > context.polls_at_s:
            context.polls_at_s = now_s + redis_call.POLL_S
            context.poll()
            context.check_size()
        if type(each) is int:
            db = db.keyspace.database(each)
        elif type(each) is not list:
            reply = each if each.is_local else each.answer(db, now_ms, context)
            context.meter.hold(reply)
            replies.append(reply if context.is_script else each)
        else:
            row = find(each)
            handler = (
                partial(row.handler, context=context)
                if row.runs_on_leader
                else partial(carry_out_write, context, row)
            )
            try:
                replies.append(handler(db, each, now_ms))
            except CommandError as error:  # any other exception voids the run
                replies.append(error.with_traceback(None))
            context.meter.hold(replies[-1])
    return replies
