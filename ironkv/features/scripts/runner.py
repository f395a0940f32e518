"""Executes scripts, transactions with scripts, and other requests that are replicated by their effects.

One such execution is a *call* (`ScriptCall`). A call that may write runs on the leader, on a *draft*, which
is a private copy-on-write view of the data. The writes that it makes there are its *effects*. They take the
call's place in the *batch*, the list of writes that becomes the next Raft log entry. The client gets the
reply once that entry is committed.

A call starts on the event loop, and most calls finish there within microseconds. A long call would delay the
heartbeats and cost the node its leadership. So after at most 100 ms (`server.budget`), the runner discards
the call's work, and starts the call again in a thread. That is safe, because the first run has changed
nothing but the draft and the variables of function libraries, which are reset (`LuaState`).

While the thread runs, the node still takes part in Raft, but it applies no commands, and its clients wait
(see `busy`). All calls share one Lua interpreter, so only one call runs at a time.
"""

import sys
import threading
from collections.abc import Callable, Iterable
from functools import partial
from types import FrameType
from typing import Final

from ironkv.errors import (
    MACHINE_IS_FULL,
    CommandError,
    LimitExceeded,
    NotAvailable,
    ReplyError,
    internal_error,
)
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.memory import machine_memory
from ironkv.features.monitor import Monitors
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.scripts.busy import BusyScript
from ironkv.features.scripts.window import NOTED_BYTES, Window
from ironkv.features.tracking.tracked_client import CachedRead, ScriptReads
from ironkv.interruption import interrupt
from ironkv.replication.events import Event
from ironkv.resp.replies import Reply, size_of
from ironkv.server.budget import Budget
from ironkv.server.client import Client
from ironkv.server.dry_runs import MeteredRequest
from ironkv.server.read_timer import ReadTimer
from ironkv.server.server import Server
from ironkv.state.commands.costs.meter import RETAINED_FREE
from ironkv.state.commands.costs.model import Cost
from ironkv.state.commands.costs.write_meter import InsufficientMemory, Interrupted, Refused
from ironkv.state.commands.scripting import redis_call
from ironkv.state.commands.scripting.call_stats import CallStats
from ironkv.state.commands.scripting.lua_state import LuaState
from ironkv.state.commands.scripting.read_keys import ReadKeys
from ironkv.state.commands.scripting.redis_call import (
    Abandoned,
    Context,
    PassedOn,
    ScriptInterrupt,
    carry_out_write,
)
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.commands.transactions import Unlogged, aborted, execute, refusal_of_write
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, ExpiryNotLogged
from ironkv.state.machine.items import Later, Outcome, Prepared, Transaction
from ironkv.state.tables import encoding_limits
from ironkv.system import clock
from ironkv.system.threads import interrupt_thread, take_interruption

PROFILE_SLOWDOWN: Final = 2
"""Factor by which the profile function of `Runner._run_read` slows down a short read.

That time does not count against the limit of reads. Otherwise a transaction that succeeds at the leader
would lose half of its replies behind a proxy.
"""
WATCH_S: Final = 0.01
"""Seconds between two checks on the command that a script is running in its thread."""
LIMIT_AGE_S: Final = 0.01
"""Seconds after which Lua's memory limit is renewed before a call. Reading the limits takes time."""
LONG_ARGUMENTS: Final = 1 << 20
"""Bytes of a script's arguments from which their copies may exceed the memory that a node keeps free."""
ARGUMENT_COPIES: Final = 8
"""Copies of an argument that a script passes to a write: in Lua, back from it, on the draft, as an effect."""

_LONG_REPLY: Final = (
    "OOM this reply exceeds maxmemory-clients, and nothing was done: return less data, or raise the setting"
)


class TakesLong(ScriptInterrupt):
    """Signal that a script call has used up its time on the event loop and must restart in a thread."""


class _ReadTakesLong(BaseException):
    """Aborts a read in the script's thread, so that it can begin again on the event loop."""


class ScriptCall(MeteredRequest):
    """One execution of a script, or of another request that runs on a draft and whose effects are logged."""

    __slots__ = ("_runner", "command", "redirect", "takes_long")

    client: Client

    def __init__(
        self, runner: Runner, client: Client, command: Command, original: Args | Transaction
    ) -> None:
        super().__init__(client, original)
        self._runner = runner
        self.command = command
        self.takes_long = False
        """Whether an earlier attempt has taken too long on the event loop, so that it needs a thread."""
        self.redirect: NotAvailable | None = None
        """On a follower, the reply if the script tries to write (`Context.redirect`)."""

    def may_run(self) -> bool:
        return self._runner.is_free

    def prepare(self, draft: Draft, database: int) -> Outcome:
        return self._runner.prepare(self, draft, database)

    def prepare_in_thread(self, draft: Draft, database: int, done: Callable[[Outcome], None]) -> None:
        self._runner.run_in_thread(
            self, draft, database, lambda result: done(self._runner.outcome_of(result))
        )


class ScriptResult(Prepared):
    """Result of a script call. Nobody sees it before the effects are committed (`Runner.deliver`)."""

    __slots__ = ("_runner", "call", "context", "ns", "value")

    def __init__(
        self,
        runner: Runner,
        call: ScriptCall,
        value: Reply,
        context: Context,
        encoded: bytes | None,
        ns: int = 0,
    ) -> None:
        super().__init__(encoded)
        self._runner = runner
        self.call = call
        self.value = value
        """Reply of the script; `Later.NEXT_ENTRY` if it ran out of memory and must run again."""
        self.context = context
        self.ns = ns
        self.reply_bytes = 0 if type(value) is int else size_of(value)

    @property
    def request(self) -> Args:
        return self.call.request

    @property
    def source(self) -> Args | Transaction:
        return self.call.original

    def known_reply(self) -> tuple[Reply]:
        reply = self.value
        if type(self.call.original) is Transaction and type(reply) is list:
            db = self.call.client.clients.group.keyspace.database(0)
            reply = [each.early_answer(db) if isinstance(each, Unlogged) else each for each in reply]
        return (reply,)

    def reply(self, result: Reply) -> Reply:
        return self._runner.deliver(self)


class Runner:
    """Runner for this node's clients. Implements `state.commands.scripting.redis_call.ScriptEnv`."""

    def __init__(self, server: Server, authorizer: Authorizer, pubsub: PubSub, monitors: Monitors) -> None:
        self._server = server
        self._group = server.group
        self._admission = server.admission
        self._is_cluster = server.settings.redirects
        self._authorizer = authorizer
        self._pubsub = pubsub
        self._monitors = monitors
        self.lua = LuaState()
        self._limited_until_s = 0.0
        """Time of the stopwatch until which the memory limit of Lua counts as current."""
        self._slice_ends_ns = 0
        """Time of `clock.stopwatch_ns` at which the current call must leave the event loop."""
        self.budget = Budget(server.group)
        """Time budget of the calls in batches. Reads have their own, so that neither starves the other."""
        self.running: BusyScript | None = None
        """Call that is running in the thread, or None."""
        self._queued_reads = ReadTimer(server.group)
        """Time that the transaction in the thread has spent on reads."""
        self.context: Context | None = None
        """Context of the current call, on the event loop or in a thread."""
        self.audited: Event[[Client, Command, Args, int, object]] = Event()
        """A script has called an audited or denied command: (client, command, request, database, error).

        The error is None if the command has succeeded.
        """
        self.unfit_for_shards: Event[[Client, Command, CommandError, Iterable[bytes]]] = Event()
        """A script has called a command that would fail with shards: (client, script's command, error, keys).

        Scripts are examined for that only while this has a subscriber.
        """
        self._command_stats = CallStats()
        """Commands of scripts on the event loop that INFO does not count yet. They are added per batch."""
        # A batch that fails never reaches `deliver`.
        server.group.cron.every(1.0, self._command_stats.publish)

    @property
    def is_free(self) -> bool:
        """Whether a script call of a batch may begin now."""
        return self.running is None and not self.budget.is_spent

    @property
    def is_overdue(self) -> bool:
        """Whether the call on the event loop has used up its time there."""
        return clock.stopwatch_ns() > self._slice_ends_ns

    def limit_lua(self) -> None:
        """Set Lua's memory limit, so that scripts leave enough memory for applying log entries."""
        if self.lua.is_built and self.running is None:
            self.lua.interpreter.fit_into(machine_memory.free_for_lua())
            self._limited_until_s = clock.stopwatch_s() + LIMIT_AGE_S

    # -- on a draft

    def prepare(self, call: ScriptCall, draft: Draft, database: int) -> Outcome:
        """Run a call of a batch on the event loop. Return its outcome, or why it must run later."""
        if (outcome := call.check_runnable(self._admission, draft)) is not None:
            return outcome
        if not call.takes_long:
            try:
                return self.outcome_of(
                    self.run_on_loop(call, draft.database(database), draft.now_ms, self.budget)
                )
            except TakesLong:
                call.takes_long = True
        return Later.IN_THREAD

    def outcome_of(self, result: ScriptResult) -> Outcome:
        """Return what replaces a finished call in its batch, and account for the memory it will need."""
        if result.value is Later.NEXT_ENTRY:
            return Later.NEXT_ENTRY
        if result.encoded and result.context.meter is not None:
            self._admission.after_run(result.context.meter.memory)
        if result.context.has_logged_message:  # subscribers on the followers wait for the commit
            self._group.driver.core.announce_next_commit()
        return result

    def run_in_thread(
        self, call: ScriptCall, draft: Draft, database: int, done: Callable[[ScriptResult], None]
    ) -> None:
        """Run a request in a thread, then call `done` on the event loop."""
        assert self.running is None, "another script is already running"
        clients = self._server.clients
        scheduler = self._group.scheduler
        self.limit_lua()
        busy = self.running = BusyScript(call.command, call.request)
        context = busy.context = self._context(call, database, busy.poll, busy.calls)
        context.is_in_thread = True
        busy.process_bytes = self._admission.process_bytes()
        db = draft.database(database)
        self._queued_reads.restart()

        def work() -> ScriptResult:
            busy.thread = threading.get_ident()
            try:
                return self._result(call, db, draft.now_ms, context)
            except BaseException as error:  # always return a result: the node applies nothing until then
                return ScriptResult(self, call, internal_error(call.command.lower_name, error), context, None)

        def refuse() -> None:
            busy.refuses = True
            clients.release(busy)

        def finished(result: ScriptResult) -> None:
            # An abort may have been asked for after the last poll: by SCRIPT KILL while large effects were
            # encoded, or by a snapshot that has replaced the state amid the last reads.
            if busy.end is not None:
                self.lua.is_kept = False
                result = ScriptResult(self, call, busy.end.reply.as_reply(), context, None, result.ns)
            self.running = None
            busy.context = None  # it refers back to `busy`
            busy.calls.publish()
            self._group.pin_state(None)
            clients.open_gate(busy)
            done(result)

        self._group.pin_state(self.cancel)
        clients.close_gate(busy)
        if threshold_ms := self._server.settings.limits.busy_reply_threshold:
            scheduler.call_later(threshold_ms / 1000, refuse)
        scheduler.call_later(WATCH_S, partial(self._watch, busy, clock.other_cpu_s()))
        scheduler.run_in_thread(work, finished)

    def _watch(self, busy: BusyScript, before_s: float) -> None:
        """Check periodically on the script's thread, and abort a write that exceeds its limits.

        On the event loop, a timer signal does this job, but Python delivers signals only to the main thread.
        """
        if busy.context is None or busy.context.meter is None:
            return
        busy.looks += 1  # aborts a read (`_run_read`)
        self._watch_memory(busy)
        cpu_s = clock.other_cpu_s()
        self._group.scheduler.call_later(WATCH_S, partial(self._watch, busy, cpu_s))
        # If this look is late, most of the time may have been used before the present write.
        used_s = min(cpu_s - before_s, 5 * WATCH_S)
        must_end = partial(busy.context.meter.must_end_in_thread, used_s, busy.end)
        interrupt_thread(busy.thread, must_end, Interrupted)

    def _watch_memory(self, busy: BusyScript) -> None:
        """Abort the script in the thread if the machine is about to run out of memory.

        Lua's heap and the script's effects have separate limits. Each can stay within its limit while the two
        together exceed the free memory.
        """
        size = self._admission.process_bytes()
        # A full machine must still run scripts that need little.
        if size > busy.process_bytes + RETAINED_FREE:
            busy.process_bytes = size
            if machine_memory.free_for_query() < 0:
                self.cancel(MACHINE_IS_FULL)

    def cancel(self, reply: CommandError | NotAvailable) -> None:
        """Abort the call in the thread, if there is one, and discard its effects."""
        if self.running is not None:
            self.running.end = Abandoned(reply)

    # -- one script call

    def run_on_loop(self, call: ScriptCall, db: Database, now_ms: int, charged: Budget) -> ScriptResult:
        """Run a request on the event loop. Raises TakesLong and ExpiryNotLogged."""
        calls = len(self._command_stats.commands)
        failures = len(self._command_stats.failed)
        context = self._context(call, db.index, self._poll_slice, self._command_stats)
        if not self._has_room_for_arguments(call):
            return ScriptResult(self, call, _refusal(call, MACHINE_IS_FULL.as_reply()), context, None)
        began_ns = clock.stopwatch_ns()
        self._slice_ends_ns = began_ns + charged.slice_ns
        try:
            return self._result(call, db, now_ms, context)
        except TakesLong, ExpiryNotLogged:
            self._command_stats.keep_first(calls, failures)  # the script will run again
            raise
        finally:
            charged.spend(clock.stopwatch_ns() - began_ns)

    def _has_room_for_arguments(self, call: ScriptCall) -> bool:
        """Return whether the machine has enough free memory for all copies of a script's arguments.

        A large argument is copied several times on its way through Lua to a write. Lua's memory limit does
        not cover all these copies, and a failed allocation for an argument would crash the process.
        """
        if isinstance(call.original, Transaction):
            scripts = [part for part in call.original.parts if type(part) is list and find(part).runs_lua]
            size = max((sum(map(len, script)) for script in scripts), default=0)
        else:
            size = sum(map(len, call.original)) if call.command.runs_lua else 0
        return size < LONG_ARGUMENTS or self._admission.machine_has_room(Cost(0, 0, ARGUMENT_COPIES * size))

    def _poll_slice(self) -> None:
        """Raise TakesLong if the call has used up its time on the event loop."""
        if self.is_overdue:
            raise TakesLong

    def _context(self, call: ScriptCall, index: int, poll: Callable[[], None], calls: CallStats) -> Context:
        admission = self._admission
        now_s = clock.stopwatch_s()
        if now_s >= self._limited_until_s:
            self.limit_lua()
        context = Context(calls, poll, now_s + redis_call.POLL_S, self.lua)
        context.space_error = admission.recheck_space_error()
        if context.space_error is not None and admission.triage.spares(
            call.client.id, _writes_of(call), index
        ):
            context.space_error = None
        context.env = self
        context.client = call.client
        context.meter = admission.new_meter(call.promised, take_interruption)
        context.is_cluster = self._is_cluster and call.client.in_cluster_mode
        context.redirect = call.redirect
        context.logs_messages = call.client.in_session
        context.can_undo_flush = self._group.persistence.undo_point.flush is not None
        context.permissions = self._authorizer.rights_of(call.client)
        if self.unfit_for_shards.callbacks:
            context.looks_for_misfit = True
        if context.looks_for_misfit or self._group.keyspace.slot_ownership is not None:
            context.is_routed = call.client.is_proxied
        if self._monitors.clients:
            context.shown = []
        if type(call.command) is CachedRead:
            context.reads = ReadKeys()
        elif (script_reads := call.client.state(ScriptReads)) is not None:
            context.reads = script_reads.keys
        return context

    def _result(self, call: ScriptCall, db: Database, now_ms: int, context: Context) -> ScriptResult:
        """Run a request to completion. Raises TakesLong and ExpiryNotLogged."""
        began = clock.stopwatch_ns()
        original = call.original
        encoded = None
        # A new leader may have admitted the request before it applied the freeze of the slot.
        if (sharding := db.keyspace.slot_ownership) is not None:
            write = original.write if isinstance(original, Transaction) else original
            refusal = refusal_of_write(sharding, write)
            if refusal is not None:
                return ScriptResult(self, call, refusal, context, None)
        # The memory may have filled up since the admission. The scripts of a transaction must not fail for
        # that while its other writes take effect: Redis judges them all at once.
        if (space_error := context.space_error) is not None and isinstance(original, Transaction):
            commands = (find(part) for part in original.parts if type(part) is list)
            if any(command.is_refused_for(space_error) for command in commands):
                return ScriptResult(self, call, aborted(space_error.as_reply()), context, None)
        value: Reply
        self.context = context
        self.lua.begin_call(self._group.driver.core.term)
        encoding_limits.active = db.keyspace.tables.encoding_limits
        try:
            if isinstance(original, Transaction):
                value = execute(
                    db, now_ms, original.expires_at_ms, original.parts, partial(_run_part, context)
                )
            else:
                value = _run_command(context, call.command, db, original, now_ms)
            for surcharge in self._admission.surcharges:
                context.add_surcharge(surcharge.on_draft(db.keyspace, context.effects))
            encoded = context.take_effects()
            self.lua.is_kept = True
        except Abandoned as end:
            value = end.reply.as_reply()
        except Refused as end:
            value = _refusal(call, end.reply.as_reply())
        except InsufficientMemory as lack:
            call.lacks(lack.cost)
            value = Later.NEXT_ENTRY
        except ExpiryNotLogged:
            raise
        except Exception as error:
            value = internal_error(call.command.lower_name, error)
        finally:
            self.context = None
            encoding_limits.active = encoding_limits.DEFAULT
        ns = clock.stopwatch_ns() - began
        result = ScriptResult(self, call, value, context, encoded, ns)
        # Such a reply would disconnect the client, which would lose what the script has popped for it.
        is_too_long = result.reply_bytes > self._admission.limits.reply_bytes
        if (
            is_too_long
            and context.meter is not None
            and context.meter.has_script
            and not call.client.no_evict
        ):
            self.lua.is_kept = False
            return ScriptResult(self, call, _refusal(call, CommandError(_LONG_REPLY)), context, None, ns)
        return result

    def deliver(self, result: ScriptResult) -> Reply:
        """Return the reply of a call, and perform the side effects that had to wait for the commit.

        These are: recording statistics and audit events, showing the script's commands to MONITOR, and
        publishing its pub/sub messages.
        """
        context = result.context
        call = result.call
        reply = result.value
        if self._command_stats.commands:
            self._command_stats.publish()
        if result.reply_bytes > NOTED_BYTES and (window := call.client.state(Window)) is not None:
            window.note(result.reply_bytes)
        usage = call.command.usage
        stats = self._server.command_stats
        usage.took(result.ns)
        usage.failed += isinstance(reply, ReplyError)
        if result.ns >= stats.slow_ns:
            stats.note_slow(call.command, call.request, result.ns, call.client)
        for error in context.errors:
            self._server.statistics.count_error(error)
        for denial in context.denials:
            self._authorizer.log_denial(call.client, denial, in_script=True)
        if context.audited:
            is_discarded = result.is_void and isinstance(reply, ReplyError)
            for command, args, database, failure in context.audited.values():
                outcome: object = failure
                if failure is None and is_discarded:  # the command succeeded, but its effect was dropped
                    outcome = reply
                self.audited(call.client, command, args, database, outcome)
        if context.misfit is not None:
            self.unfit_for_shards(call.client, call.command, *context.misfit)
        for database, args in context.shown or ():
            self._monitors.show_script(database, args)
        if type(call.command) is CachedRead:
            call.command.script_ended(context, call.request)
        if (
            isinstance(reply, CommandError)
            and context.errors
            and str(reply).startswith(str(context.errors[-1]))
        ):
            return PassedOn(str(reply))
        if result.is_void:
            return reply
        for sharded, channel, message in context.messages:
            self._pubsub.publish(sharded, channel, message, call.client)
        if type(call.original) is Transaction and type(reply) is list:
            db = self._group.keyspace.database(0)
            return [each.answer(db, 0) if isinstance(each, Unlogged) else each for each in reply]
        return reply

    # -- commands.scripting.redis_call.ScriptEnv

    def subscribers(self, sharded: bool, channel: bytes) -> int:
        return self._pubsub.counts.receivers(sharded, channel)

    def describe(self, client: Client, command: Command, args: Args) -> Reply:
        handler = partial(self._server.loop.handlers[command.name], client, args)
        read = partial(self._server.reads.call_limited, client, command, handler)
        return self._group.scheduler.run_on_loop(read)

    def check_index_access(self, client: Client, command: Command, db: Database, args: Args) -> None:
        self._authorizer.check_index_access(client, command, db, args)

    # A read in the script's thread delays no heartbeat, but all clients wait for it. A timer signal can abort
    # a read that takes too long, and only the event loop's thread receives signals. So the script's thread
    # hands long reads to the event loop.

    def _run_read(self, read: Callable[[], Reply], is_long: bool) -> Reply:
        """Run a script's read command in such a way that it can be aborted if it takes too long.

        The time limit for reads uses a signal, which only the event loop's thread receives. So if the script
        runs in a thread of its own, a slow read must be handed to the event loop:

        - If `is_long` says that the read is expected to be slow, it is handed over immediately.
        - Any other read starts in the script's thread, because that is faster. If it is still running when
          the event loop next checks on the thread, it is abandoned, and starts again on the event loop.

        The thread abandons the read itself, from a `sys.setprofile` hook. An exception that is injected by
        another thread would be unsafe, because it can arrive at any instruction, even in the middle of a
        change to the state.

        `read` must call a function with the decorator `runs_reads`, which marks a function that catches the
        abort.
        """
        busy = self.running
        if busy is not None and not is_long:
            looks = busy.looks

            def end_after_look(frame: FrameType, event: str, argument: object) -> None:
                if busy.looks != looks:
                    interrupt(frame, _ReadTakesLong)

            before = sys.getprofile()
            sys.setprofile(end_after_look)
            try:
                return read()
            except _ReadTakesLong:
                pass
            finally:
                sys.setprofile(before)
        return self._group.scheduler.run_on_loop(read)

    def limited_read(
        self, client: Client, command: Command, handler: Callable[[], Reply], is_long: bool
    ) -> Reply:
        read = partial(self._server.reads.call_limited, client, command, handler)
        return self._run_read(read, is_long)

    def queued_read(
        self, client: Client, command: Command, read: Callable[[], Reply], is_long: bool
    ) -> Reply:
        timer = self._queued_reads
        if self.running is None:
            return read()
        if timer.is_up and timer.refuses(client.id, command):
            raise timer.error()

        def timed() -> Reply:
            # CPU time counts, as in a dry run, because this thread often waits for the event loop's thread.
            began_s = clock.cpu_s()
            slowdown = 1 if sys.getprofile() is None else PROFILE_SLOWDOWN
            try:
                return read()
            finally:
                timer.count(client.id, command, (clock.cpu_s() - began_s) / slowdown)

        return self._run_read(timed, is_long)


def _writes_of(call: ScriptCall) -> list[tuple[Command, Args]]:
    """Return the writes of a call; none for a transaction that changes its database."""
    if not isinstance(call.original, Transaction):
        return [(call.command, call.original)]
    parts = call.original.parts
    return [] if int in map(type, parts) else [(find(part), part) for part in parts if type(part) is list]


def _refusal(call: ScriptCall, error: ReplyError) -> ReplyError:
    """Return the reply to a request that is refused as a whole."""
    return aborted(error) if type(call.original) is Transaction else error


def _run_command(context: Context, command: Command, db: Database, args: Args, now_ms: int) -> Reply:
    """Run a script or a write, and return its reply. As in Redis, the writes before an error remain."""
    try:
        if command.uses_index and context.env is not None:
            context.env.check_index_access(context.client, command, db, args)
        if command.runs_lua or command.runs_on_leader:
            return command.handler(db, args, now_ms, context)
        if command.publishes:
            return context.publish(db.index, args)
        if command.leader_handler is not None:
            return command.leader_handler(db, args, now_ms, context)
        return carry_out_write(context, command, db, args, now_ms)
    except LimitExceeded as error:  # Redis has no such limit, so no script expects to stop halfway
        raise Refused(error.as_reply()) from None
    except CommandError as error:  # any other exception discards all effects of the call
        return error.as_reply()


def _run_part(context: Context, db: Database, part: Args | Unlogged, now_ms: int) -> Reply:
    """Run one command of a transaction, and return its reply.

    `part` is the command. One that acts only on this node, such as CONFIG SET, must not run before the
    transaction is committed. For such a command, `part` itself is returned in place of a reply, and
    `Runner.deliver` runs it after the commit.
    """
    if (now_s := clock.stopwatch_s()) > context.polls_at_s:
        context.polls_at_s = now_s + redis_call.POLL_S
        context.poll()
        context.check_size()
    if not isinstance(part, Unlogged):
        reply = _run_command(context, find(part), db, part, now_ms)
    elif part.needs_state:
        reply = part.answer(db, now_ms, context)
    elif context.logs_messages and (args := part.publication) is not None:
        context.calls.commands.append(find(args))
        context.calls.seconds.append(0.0)
        reply = context.publish(db.index, args)
    else:
        return part
    assert context.meter is not None
    context.meter.retain(reply)
    return reply
