"""MULTI, EXEC and WATCH: queues the requests after MULTI, and at EXEC logs them as one atomic unit.

Only the writes of a transaction go into the Raft log. Its reads, and local commands such as PING, run only on
the client's node, each at its place between the writes, when that node applies the transaction. A transaction
without writes is not logged at all, and is served like a single read.

Two terms of the request loop appear here. A *gate* is a check that a client's requests must pass before they
run, such as the ACL check. An `Executor` is a function that runs a request, and returns False if the request
must wait and be tried again.

design/requests.md explains why WATCH misses no change.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from ironkv.errors import OUT_OF_MEMORY, CommandError, LimitExceeded, ReplyError
from ironkv.features.acl.authorization import Authorizer, Guard
from ironkv.features.scripts.scripts import Scripts, runs_at_follower
from ironkv.features.tracking.tracked_client import TrackedClient
from ironkv.features.transactions.parts import NOT_INSIDE, LocalCommand, Read, Refusal, may_read_long
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.watched_keys import KEY_BYTES, Watch, WatchedKeys, Watching
from ironkv.replication.events import Event
from ironkv.replication.writes.batch import Decision, ReplyReceiver
from ironkv.replication.writes.item_keys import may_touch
from ironkv.request_rules.refusals import Consequence, consequence_of
from ironkv.resp.replies import NULL_ARRAY, OK, Reply, Status
from ironkv.server.client import Client, Encoded
from ironkv.server.dry_runs import AwaitingHeadroom
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import Gate, Verdict
from ironkv.server.triage import HeldFetch
from ironkv.server.writes import FutureReceiver
from ironkv.state.commands.arguments import database_index
from ironkv.state.commands.costs.meter import ReadMeter
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.named_keys import first_slot
from ironkv.state.commands.scripting.eval import asks_to_debug
from ironkv.state.commands.slot_checks import ONE_DATABASE
from ironkv.state.commands.table import LOCAL, READ, TABLE, WRITE, Args, Command, find, meant_by
from ironkv.state.commands.transactions import (
    ABORTED,
    EXEC,
    TOO_LARGE,
    Part,
    Unlogged,
    aborted,
    apply_part,
    execute,
)
from ironkv.state.keyspace.keyspace import ExpiryNotLogged
from ironkv.state.machine.items import NeedsState, Transaction
from ironkv.system import clock

QUEUED: Final = Status(b"QUEUED")

LONG_TRANSACTION: Final = 1 << 20
"""Size in bytes above which EXEC first checks that a transaction is not too long.

Checking the arguments of its writes would already block the event loop for a long time.
"""


class Transactions(Feature):
    """Transactions of all clients."""

    def __init__(self, server: Server, authorizer: Authorizer, scripts: Scripts) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self._scripts = scripts
        self._admission = server.admission
        self.watches = WatchedKeys(self.group)
        self._exec_command = TABLE[EXEC]
        self.elsewhere = ExtensionPoint[Callable[[Client, TransactionQueue], bool]]("Transactions.elsewhere")
        """Hook that may forward a transaction to the leader, and returns whether it has done so."""
        self.reply_to_watch = ExtensionPoint[Callable[[Client, Watch], Reply]](
            "Transactions.reply_to_watch", lambda client, watch: OK
        )
        """Hook that builds the reply to WATCH. A proxy gets more than OK (`features.proxied_clients`)."""
        self.unwatched: Event[[Client]] = Event()
        """A client no longer watches any key."""
        self.route(self._exec, lambda command: command.name == "EXEC")
        self.route(self._run_watch, lambda command: command.name == "WATCH")
        server.clients.refused.subscribe(self._on_refusal)
        server.clients.failed.subscribe(self._on_error)

    # -- between MULTI and EXEC

    @serves("MULTI")
    def multi(self, client: Client, args: Args) -> Reply:
        if client.state(TransactionQueue) is not None:
            raise CommandError("ERR MULTI calls can not be nested")
        client.enter(TransactionQueue(self._enqueue, client.state(Guard)))
        return OK

    @serves("DISCARD")
    def discard_command(self, client: Client, args: Args) -> Reply:
        if client.state(TransactionQueue) is None:
            raise CommandError("ERR DISCARD without MULTI")
        self.discard(client)
        return OK

    def discard(self, client: Client) -> None:
        """Drop the queued commands and the watched keys."""
        client.leave(TransactionQueue)
        self.unwatch(client)

    def _enqueue(self, client: Client, command: Command, args: Args) -> bool:
        """Queue a request. This is an `Executor`."""
        queue = client.state(TransactionQueue)
        assert queue is not None
        if (tracked := client.state(TrackedClient)) is not None:
            command = tracked.in_transaction(command, args)
        if (refusal := self.add(client, queue, command, args)) is None:
            client.reply(QUEUED)
        else:
            client.refuse(command, args, refusal)
        return True

    def queue_again(
        self, client: Client, queue: TransactionQueue, command: Command, args: Args
    ) -> ReplyError | None:
        """Queue a request of a transaction that the proxy restores on a new connection after a failover.

        Return None on success, or the error if the request cannot be queued. Unlike a new request, this one
        is not rejected because the memory is full or because this node is not the leader. Both can change
        before EXEC, and EXEC checks them again.
        """
        if (tracked := client.state(TrackedClient)) is not None:
            command = tracked.in_transaction(command, args)
        return self.add(client, queue, command, args, is_new=False)

    def add(
        self, client: Client, queue: TransactionQueue, command: Command, args: Args, *, is_new: bool = True
    ) -> ReplyError | None:
        """Add a request to the queue, or return why it cannot be added."""
        # At EXEC, SCRIPT DEBUG would come too late for the scripts of the transaction.
        if "no_multi" in command.flags or (command.route is LOCAL and asks_to_debug(args)):
            return CommandError(NOT_INSIDE)
        if command.route is WRITE and is_new:
            if not (
                self.group.leading or self.elsewhere.is_provided or runs_at_follower(client, command, args)
            ):
                return self.server.writes.not_leader(client, command, args)
            if self._admission.space_error is not None and not self._may_be_of_library(
                client, queue, command, args
            ):
                space_error = self._admission.space_error_for(command)
                if space_error is not None and (self.group.leading or space_error is OUT_OF_MEMORY):
                    return space_error  # a follower's full disk is no reason: the leader checks its own
        queue.add(command, args)
        if queue.bytes > self.settings.limits.client_query_buffer_limit:
            queue.commands.clear()
            return CommandError(TOO_LARGE)
        return None

    def _may_be_of_library(
        self, client: Client, queue: TransactionQueue, command: Command, args: Args
    ) -> bool:
        """Return whether only EXEC can judge a write, because a library's transaction may carry any."""
        triage = self._admission.triage
        return triage.has_queues or triage.concerns([*queue.commands[-1:], (command, args)], client.db_index)

    def queue_of(self, commands: list[tuple[Command, Args]]) -> TransactionQueue:
        """Rebuild the queue of a transaction whose commands have already passed all checks."""
        queue = TransactionQueue(self._enqueue)
        for command, args in commands:
            queue.add(command, args)
        return queue

    def load(self, client: Client, requests: list[Args]) -> None:
        """Queue, on the leader, the commands of a transaction that a follower has forwarded at EXEC.

        A full disk or full memory is not checked here, but by EXEC, whose error then names that reason. If a
        command were rejected here, EXEC would only report "previous errors". That would confuse the client,
        which has received QUEUED for every command.
        """
        queue = client.enter(TransactionQueue(self._enqueue))
        for args in requests:
            try:
                refusal = self.add(client, queue, find(args), args, is_new=False)
            except CommandError as error:  # the other node runs a newer version
                refusal = error.as_reply()
            if refusal is not None:
                queue.fail(refusal.wire)

    # -- refused requests

    def _on_refusal(self, client: Client, command: Command | None, args: Args, error: ReplyError) -> None:
        # A request that a rate limit has rejected, or that has a wrong number of arguments, has no command.
        self._on_error(client, command or meant_by(args), error.wire)

    def _on_error(self, client: Client, command: Command | None, error: bytes) -> None:
        self._draw_consequence(client, command, error, client.state(TransactionQueue))
        if command is not None and command.name == "EXEC":
            self.discard(client)

    def _on_reply_to_exec(self, client: Client, queue: TransactionQueue, reply: object) -> None:
        """Protect the client's later requests if EXEC has failed. This is a `ReplyObserver`."""
        if isinstance(reply, ReplyError | Encoded) and reply.wire.startswith(b"-") and not client.lost:
            self._draw_consequence(client, self._exec_command, reply.wire, queue)

    def _draw_consequence(
        self, client: Client, command: Command | None, error: bytes, queue: TransactionQueue | None
    ) -> None:
        """Keep the client's later requests from running in a wrong state (`request_rules.refusals`)."""
        is_cluster_client = client.in_cluster_mode and not client.is_proxied
        consequence = consequence_of(command, error, queue, is_cluster_client=is_cluster_client)
        if consequence is Consequence.FAIL_TRANSACTION:
            assert queue is not None
            queue.fail(error)
        if client.origin_node:
            return  # nothing follows in its request group, and its own node may try the request again
        if consequence is Consequence.FAIL_WATCH:
            self.fail_watch(client)
        elif consequence is Consequence.CLOSE:
            client.close_after_replies()

    # -- EXEC

    def _exec(self, client: Client, command: Command, args: Args) -> bool:
        """Run EXEC. This is an `Executor`."""
        queue = client.state(TransactionQueue)
        if queue is None:
            command.usage.failed += 1
            self.server.command_stats.took(client, command, args, 0)
            client.reply(CommandError("ERR EXEC without MULTI"))
            return True
        if not queue.is_relied_on:
            return self._run_queued(client, queue, args)
        if client.pending:
            return False
        # The reply may come from a gate, a batch, a script or another node, and any of them may be an error.
        observer = partial(self._on_reply_to_exec, client, queue)
        client.observe_next_reply(observer)
        has_begun = self._run_queued(client, queue, args)
        if not has_begun:
            client.stop_observing(observer)
        return has_begun

    def _run_queued(self, client: Client, queue: TransactionQueue, args: Args) -> bool:
        """Check a transaction and run it, here or on the leader. Return False if its EXEC must wait."""
        leading = self.group.leading
        if queue.flaw:
            return self._abort(client, queue.exceeded or CommandError(f"{ABORTED} previous errors."))
        if queue.bytes > self.settings.limits.client_query_buffer_limit:
            return self._abort(client, CommandError(TOO_LARGE))
        if client.gates[0] is not queue and (objection := _objection_of_gates(client, queue)) is not None:
            return self._follow_objection(client, args, *objection)
        if client.pending and (
            not leading or _changes_connection_state(queue) or self._admission.must_wait(client)
        ):
            return False
        if self.elsewhere.is_provided and self.elsewhere.current(client, queue):
            return True
        if queue.has_query:
            try:
                if not self.server.reads.may_query.current(client, args, queue.commands):
                    return False
            except CommandError as error:
                return self._abort(client, error.as_reply())
        if self.group.proposals.credit < 0:  # the write that has exceeded it may have filled the node
            self._admission.memory.current.recheck()
        if self._admission.is_short and self._stops_for_lack_of_space(client, queue):
            return True
        if WRITE not in queue.routes and not (leading and (queue.has_script or client.next_reply_is_kept)):
            return self._read(client, queue)
        if not leading:
            writes = (each for each in queue.commands if each[0].route is WRITE)
            if all(runs_at_follower(client, *each) for each in writes):
                return self._read(client, queue)
            return self._redirect(client, queue)
        if self.group.write_refusal is not None:
            return self._abort(client, self.group.write_refusal)
        if queue.changes_users and self.server.writes.user_changes.must_wait(client):
            return False
        if queue.bytes > LONG_TRANSACTION and (refusal := self._admission.refusal_for_length(queue.commands)):
            return self._abort(client, refusal)
        self._submit(client, queue)
        return True

    def _stops_for_lack_of_space(self, client: Client, queue: TransactionQueue) -> bool:
        """Answer EXEC if the memory or the disk is too full for the transaction. Return whether it did so."""
        admission = self._admission
        may_hold = client.state(Watching) is not None  # only such a client expects a null reply
        refusal = admission.refusal_for_space(client, queue.commands, client.db_index, may_hold=may_hold)
        if isinstance(refusal, HeldFetch):
            self.discard(client)
            client.wait_for(admission.triage.delayed_reply(HeldFetch(NULL_ARRAY)))
        elif refusal is not None:
            self._abort(client, refusal)
        return refusal is not None

    def _follow_objection(self, client: Client, args: Args, gate: Gate, verdict: Verdict) -> bool:
        """Apply a gate's verdict on a queued command to the whole EXEC. Return False if EXEC must wait."""
        if verdict is None:
            client.suspend(gate)
            return False
        if isinstance(verdict, ReplyError):
            return self._abort(client, verdict)
        assert not isinstance(verdict, Command)
        return verdict(client, self._exec_command, args)

    def _redirect(self, client: Client, queue: TransactionQueue) -> bool:
        """Discard a transaction with writes, and tell the client that this node is no longer the leader."""
        error = self.group.redirects.not_leader(first_slot(queue.commands), is_write=True)
        if client.is_proxied or not str(error).startswith("MOVED "):
            return self._abort(client, error)
        self.discard(client)
        client.reply(error)  # cluster clients would not follow a MOVED inside EXECABORT
        return True

    def _abort(self, client: Client, reason: ReplyError) -> bool:
        self.discard(client)
        client.reply(aborted(reason))
        return True

    def _parts(self, client: Client, queue: TransactionQueue) -> list[Part]:
        """End the queueing, and convert the queued commands into the list of parts that EXEC runs."""
        client.leave(TransactionQueue)
        if client.recorder is not None:
            secret = {index for index, (each, _) in enumerate(queue.commands) if each.may_reveal_secret}
            if secret:
                client.recorder.withhold(client.pending, secret)
        server = self.server
        guard = client.state(Guard)
        is_guarded = guard is not None and guard is not queue.checked_by
        parts: list[Part] = []
        meter = ReadMeter(self._admission.limits)
        has_writes = WRITE in queue.routes
        for command, args in queue.commands:
            error = self._authorizer.refusal_at_exec(client, command, args) if is_guarded else None
            if error is None and command.route is WRITE and command.is_checked:
                error = self._admission.argument_error(command, args)
            if error is not None:
                parts.append(Refusal(error))
            elif command.route is WRITE:
                client.written_name = args[0]
                args[0] = command.wire_name
                parts.append(args)
            elif command.route is READ:
                parts.append(Read(server, client, command, args, meter, has_writes))
            elif command.name == "SELECT":
                parts += _selection(LocalCommand(server, client, command, args), client, args)
            else:
                parts.append(LocalCommand(server, client, command, args))
        return parts

    def _submit(self, client: Client, queue: TransactionQueue) -> None:
        """Log a transaction, unless a watched key has changed."""
        group = self.group
        index = client.db_index
        item = Transaction(self._parts(client, queue), queue.commands)
        # For a client in a session, the entry must contain all replies, so that another leader can repeat
        # them. Only this node can compute the replies of reads and local commands, so such a transaction runs
        # on a draft, like a script. So does an empty transaction, because a script call without effects is
        # not logged.
        is_script = queue.has_script
        if client.in_session:
            is_script |= not item.parts or any(isinstance(part, Unlogged) for part in item.parts)
        cost = exceeded_limit(item.parts) or (None if is_script else self._estimate(item, queue, index))
        if isinstance(cost, ReplyError):
            self._abort(client, cost)
            return
        decision: Decision | None = None
        if (watching := client.state(Watching)) is not None:
            watched = item.watched = {name for _, name in watching.watch.keys}
            # `may_touch` parses other clients' commands, and may raise an exception. So it comes before
            # `hand_over`, while the client still owns the watch.
            is_contended = may_touch(group.proposals.unresolved(), watched, self.keyspace.tables.recording)
            item.queued = None
            decision = partial(self._decide, watching.hand_over(client), item)
            if not is_contended:
                if (refusal := decision()) is not None:
                    client.reply(refusal)
                    return
                decision = None
        if cost is None:
            call: NeedsState
            if is_script:
                call = self._scripts.on_draft(client, self._command_for(client, queue), item)
                charge = FREE
            else:
                call = AwaitingHeadroom(self.server.writes.dry_runs, client, item)
                charge = self._admission.cost_on_draft
            owner = self._receiver(client, queue)
            group.submit_item(owner, call, charge, index, decision)
        else:
            owner = self._receiver(client, queue)
            group.submit_item(owner, item, cost, index, decision)
            if group.events.submitted.callbacks:
                group.events.submitted(item.commands(), index)
        if owner.counts_bytes:  # the request loop has not counted the requests that were only queued
            group.proposals.count_bytes(owner, queue.bytes)
        if cost is not None:
            self._admission.close_if_full()

    def _estimate(self, item: Transaction, queue: TransactionQueue, index: int) -> Cost | ReplyError | None:
        """Return `Admission.estimate` of a transaction, with a dry run if its reads may exceed a limit."""
        commands = _commands(item.parts, index)
        has_long_reads = READ in queue.routes and may_read_long(self.keyspace, commands)
        if has_long_reads:
            for part in item.parts:
                if isinstance(part, Read):
                    part.needs_dry_run = True
        return self._admission.estimate(commands, has_long_reads=has_long_reads)

    def _receiver(self, client: Client, queue: TransactionQueue) -> ReplyReceiver:
        """Return the object to which the reply to EXEC is to be delivered.

        That is normally the client itself. But if the transaction may change the connection's state, for
        example with SELECT, later requests must not run before it. The client is then suspended until the
        reply arrives.
        """
        if not _changes_connection_state(queue):
            return client
        if queue.changes_users:
            receiver = self.server.writes.user_changes.receiver(client)
            client.wait_for(self.server.barriers.everywhere(receiver.future))
        else:
            receiver = FutureReceiver(client)
            client.wait_for(receiver.future)
        return receiver

    def _decide(self, watch: Watch, item: Transaction) -> Reply:
        """Release `watch`. Return EXEC's nil reply if a watched key has changed, or else None.

        `item` is the transaction, which may run if the result is None. If earlier writes may still change a
        watched key, this method is called only after they have been applied.
        """
        item.expires_at_ms = self.watches.expires_at_ms(watch)
        self.watches.forget(watch)
        return NULL_ARRAY if watch.dirty else None

    def _command_for(self, client: Client, queue: TransactionQueue) -> Command:
        """Return the command table's entry for EXEC, adapted for CLIENT TRACKING if the client uses it."""
        tracked = client.state(TrackedClient)
        return self._exec_command if tracked is None else tracked.of_exec(self._exec_command, queue.commands)

    # -- a transaction without writes

    def _read(self, client: Client, queue: TransactionQueue) -> bool:
        """Run a transaction as a single read. Return False if it must wait."""
        reads = self.server.reads
        index = client.db_index
        watching = client.state(Watching)
        slow = [(command, args, index) for command, args in queue.commands if len(args) >= command.slow_from]
        work = 0
        if client.pending:  # changes of watched keys are known only after they are applied
            work = self._admission.work_of_reads((command, args, index) for command, args in queue.commands)
            if watching is not None or queue.has_script or not reads.may_defer(client, work):
                return False
        else:
            # A script that may write must not decide by stale values that it has nothing to do.
            must_be_exact = watching is not None or WRITE in queue.routes
            if (READ in queue.routes or must_be_exact) and not self._may_read(client, must_be_exact):
                return False
            if (slow or queue.has_script or reads.budget.waits_for_heartbeat) and reads.waits_for_budget(
                client
            ):
                return False
        if watching is not None and self._is_void(watching.watch):
            self.discard(client)
            client.reply(NULL_ARRAY)
            return True
        # A leader may have to hand the item to the next one, which would not know of the watch.
        is_bound = watching is not None and self.group.leading
        item = Transaction(self._parts(client, queue), None if is_bound else queue.commands)
        self.unwatch(client)
        answer = partial(self._execute, client, item.parts, index)
        if queue.has_script:
            self._scripts.read(client, self._command_for(client, queue), item)
        elif client.pending:
            reads.defer(client, item, answer, work)
        else:
            began_ns = clock.stopwatch_ns()
            try:
                client.answer(answer())
            except ExpiryNotLogged:
                reads.defer_with_tick(self._receiver(client, queue), item, answer, index)
            if slow:
                reads.budget.spend(clock.stopwatch_ns() - began_ns)
        return True

    def _may_read(self, client: Client, must_be_exact: bool) -> bool:
        """Return whether this node's data is current enough to read. If not, suspend the client."""
        reads = self.server.reads
        is_current = reads.is_exact_for(client) if must_be_exact else reads.is_current_for(client)
        return is_current and not reads.waits_for_tick(client)

    def _execute(self, client: Client, parts: list[Part], index: int) -> Reply:
        keyspace = self.keyspace
        began = clock.stopwatch_ns()
        reply = execute(keyspace.database(index), keyspace.now_ms, 0, parts, apply_part)
        self._exec_command.usage.took(clock.stopwatch_ns() - began)
        return reply

    def _is_void(self, watch: Watch) -> bool:
        return watch.dirty or 0 < self.watches.expires_at_ms(watch) <= self.keyspace.now_ms

    # -- WATCH

    def _run_watch(self, client: Client, command: Command, args: Args) -> bool:
        """Run WATCH once the state is current. This is an `Executor`."""
        if client.pending:
            return False
        reads = self.server.reads
        if client.state(TransactionQueue) is None:
            if self.group.leading:
                if not reads.is_exact_for(client):
                    return False
            elif client.reads_at_follower and not reads.is_current_for(client):
                return False
        return self.server.loop.run_local(client, command, args)

    @serves("WATCH")
    def watch(self, client: Client, args: Args) -> Reply:
        """WATCH key [key ...]. A follower refuses it without READONLY, because a write may follow."""
        if client.state(TransactionQueue) is not None:
            raise CommandError("ERR WATCH inside MULTI is not allowed")
        if not (self.group.leading or client.reads_at_follower):
            raise self.group.redirects.not_leader(TABLE[b"WATCH"].slot_of(args))
        watch = (client.state(Watching) or client.enter(Watching(self.watches))).watch
        if not watch.dirty:
            watch.dirty = True  # after an error, the transaction must not run as if its keys were watched
            client.reserve(KEY_BYTES * len(args) + sum(map(len, args)))
            self.watches.add(watch, self.keyspace.database(client.db_index), args[1:], self.keyspace.now_ms)
            watch.dirty = False
        return self.reply_to_watch.current(client, watch)

    def fail_watch(self, client: Client) -> None:
        """Treat the client as one whose watched keys have changed."""
        (client.state(Watching) or client.enter(Watching(self.watches))).watch.dirty = True

    @serves("UNWATCH")
    def unwatch_command(self, client: Client, args: Args) -> Reply:
        self.unwatch(client)
        return OK

    def unwatch(self, client: Client) -> None:
        client.leave(Watching)
        self.unwatched(client)


def _selection(select: LocalCommand, client: Client, args: Args) -> list[Part]:
    """Return the parts for a queued SELECT: the command, and the database of the following parts."""
    try:
        index = database_index(args[1])
    except CommandError:
        return [select]
    if not client.in_cluster_mode:
        return [select, index]
    # Refuse it now. If SHARDS DISABLE came first, it would succeed behind writes that went to database 0.
    return [Refusal(CommandError(ONE_DATABASE)) if index else select]


def _objection_of_gates(client: Client, queue: TransactionQueue) -> tuple[Gate, Verdict] | None:
    """Check the queued commands again at EXEC, against the gates that they passed when they were queued.

    A gate may be new, or may decide differently by now. For example, a client queues ACL SETUSER, and an
    operator turns sharding on before the EXEC. The transaction would now change the users of only one shard,
    so a new gate rejects it.

    Return the first gate that does not let a command pass, together with its verdict, or None if all commands
    pass.
    """
    for gate in client.gates:
        if gate is queue:
            break
        # A gate that remembers would take these for further requests. Permissions are checked in `_parts`,
        # because a lost one fails only its own command, as in Redis.
        if gate.remembers or type(gate) is Guard:
            continue
        for command, args in queue.commands:
            verdict = gate.admit(client, command, args)
            if not isinstance(verdict, Command):
                return gate, verdict
    return None


def exceeded_limit(parts: Iterable[Part]) -> LimitExceeded | None:
    """Return the error of a write whose arguments exceed a limit. The other writes must then not run."""
    for part in parts:
        if type(part) is Refusal and isinstance(part.error, LimitExceeded):
            return part.error
    return None


def _changes_connection_state(queue: TransactionQueue) -> bool:
    """Return whether a transaction may change the connection state, on which later requests depend."""
    return queue.has_local or queue.changes_users


def _commands(parts: list[Part], index: int) -> list[tuple[Command, Args, int]]:
    """Return the writes and the reads of a transaction that begins in database `index`."""
    commands = []
    for part in parts:
        if isinstance(part, list):
            commands.append((find(part), part, index))
        elif isinstance(part, Read):
            commands.append((part.command, part.args, index))
        elif isinstance(part, int):
            index = part
    return commands
