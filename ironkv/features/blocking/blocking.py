"""Serves clients that are blocked in commands such as BLPOP, XREADGROUP and XREAD.

A pop is a write, so it must go through the Raft log, but applying a log entry can never wait. The leader
therefore logs a blocking command as an *attempt*, which runs like the command's non-blocking form. If the
attempt finds nothing, the client becomes a *waiter*, and joins a queue for each of its keys, in log order. If
none of the keys exists, the first attempt would find nothing, so the client usually becomes a waiter without
one (`Blocking._finds_nothing`).

The leader collects writes in a *batch*, which becomes one log entry. It adds further attempts for a waiter in
two cases:

- A command that may fill one of the keys, such as LPUSH, joins the batch. The attempt then *follows* that
  command directly, in the same batch, so that no other client can take the element in between.
- One of the keys has changed in some other way, and that change has been applied.

Only the waiters that the key can serve get an attempt, such as the first three in BLPOP after a push of three
elements (`waiter_queue`). There is no upper limit on that number, because Redis also serves all waiters that
it can before it runs the next command. A waiter has at most one attempt in progress. With two, it could pop
two elements, and one would be lost.

An attempt that finds nothing is repeated only after one of the waiter's keys has changed. The number of
elements in a key is only an estimate of whom the key can serve. Without this rule, a command that needs three
elements of a list of two would add attempts to the log without end.

XREAD does not write, so its attempts are not logged. It reads the new stream entries once they are applied.
A client that has sent READONLY can also block in XREAD on a follower. If there are many readers or large
entries, the readers are served in portions (`pacing`).
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import count, takewhile
from typing import Final

from ironkv.errors import (
    SLOT_IS_MOVING,
    CommandError,
    NotAvailable,
    OutOfSpace,
    ReplyError,
    WrongType,
    reply_for,
)
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.blocking.claims import Claims
from ironkv.features.blocking.pacing import SHORT_PATIENCE_MS, Pacing
from ironkv.features.blocking.silent_receivers import SilentReceivers
from ironkv.features.blocking.waiter import MOVES_ELEMENT, Waiter
from ironkv.features.blocking.waiter_queue import Interest, WaiterQueue
from ironkv.features.limits.client_memory import ClientMemory
from ironkv.features.returns.pending import OwnPop, PendingReturns
from ironkv.features.sessions.sessions import SessionManager
from ironkv.request_rules.refusals import is_abandoned
from ironkv.resp.replies import NULL_ARRAY, Popped, Reply, size_of
from ironkv.server.client import Client
from ironkv.server.dry_runs import AwaitingHeadroom
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.server.triage import HeldFetch
from ironkv.state.commands.blocking import pop_count, wait_ms, with_less_time
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.costs.stream_estimates import unread_bytes
from ironkv.state.commands.fills import ANY_NUMBER
from ironkv.state.commands.missing_keys import are_missing
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import READ, SHORT_REQUEST, WRITE, Args, Command, Filled, Key, command_named
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.machine.items import Deferred
from ironkv.state.slots import slot_of

STEPPED_DOWN: Final = NotAvailable(
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)
_SENT_BACK: Final = NotAvailable("TRYAGAIN")
"""Internal reply that sends a waiter's request through the request loop again. No client sees it."""
FOLLOWING_NS: Final = 100_000_000
"""Estimated CPU time of a batch, in nanoseconds, above which costly attempts wait for a later batch.

Otherwise one write could add so many attempts that their replies exhaust the memory.
"""
KEY_BYTES: Final = 650
"""Bytes of memory for each key that a client waits for, in addition to the key's name."""


class Blocking(Feature, Observer):
    """Blocked clients, by key."""

    def __init__(
        self,
        server: Server,
        authorizer: Authorizer,
        memory: ClientMemory,
        sessions: SessionManager,
        returns: PendingReturns,
    ) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self._pacing = Pacing(memory)
        self._claims = Claims(server, self._claim)
        self._silent = SilentReceivers(self.group, sessions, self._continue)
        self._returns = returns
        self.queues: dict[Key, dict[Interest, WaiterQueue]] = {}
        """Queues of waiters by key. No queue is empty, and a key without waiters is not in it."""
        self._tickets = count()
        """Rising numbers that order the arrivals of waiters, their attempts and the changes of keys."""
        self._changed: dict[Key, None] = {}
        """Changed keys that have waiters, in the order of the changes."""
        self._ready: dict[WaiterQueue, None] = {}
        """Further queues that `_serve` must examine, although their keys may not have changed."""
        self._replaced: set[int] = set()
        """Databases whose keys all count as changed. One entry may replace them thousands of times."""
        self.route(
            partial(server.writes.run, instead=self._begin), lambda each: each.blocks and each.route is WRITE
        )
        self.route(self._run_read, lambda each: each.blocks and each.route is READ)
        self.group.events.stepped_down.subscribe(self._give_up)
        self.group.events.state_suspect.subscribe(self._give_up)
        self.group.cron.every(1.0, self._give_up_if_removed)

    # -- start waiting

    def _begin(self, client: Client, command: Command, args: Args) -> bool:
        """Start a blocking write such as BLPOP, and suspend its client until there is a reply.

        Return False, without doing anything, if the request is not to block, such as XREADGROUP without
        BLOCK. The caller then runs it as an ordinary write.
        """
        max_ms = wait_ms(command, args) if self.keyspace.upstream is None else None
        if max_ms is None:
            return False
        if is_abandoned(client, command, args):
            client.close_while_blocked()
            return True
        waiter = Waiter(self, client, command, args)
        finds_nothing = self._finds_nothing(waiter)
        if finds_nothing and not self.server.writes.noops.is_confirmed(client):
            waiter.unconfirmed_round = self.group.driver.core.next_round
            waiter.term = self.group.driver.core.term
        client.written_name = args[0]
        args[0] = command.wire_name
        self._block(waiter, max_ms, try_it=not finds_nothing)
        return True

    def _finds_nothing(self, waiter: Waiter) -> bool:
        """Return whether the keys are missing, so that the first attempt need not be logged.

        Another client's uncommitted write may still fill one of the keys. Skipping is still safe, because the
        waiter gets an attempt when that write has been applied.
        """
        if waiter.type_name == b"stream":  # without its stream, XREADGROUP is an error
            return False
        database = self.keyspace.database(waiter.database)
        return are_missing(database, waiter.keys) and self.server.writes.noops.may_skip_log(waiter.client)

    def _run_read(self, client: Client, command: Command, args: Args) -> bool:
        """Run XREAD, and wait for new stream entries if there are none. This is an `Executor`."""
        if is_abandoned(client, command, args):
            client.close_while_blocked()
            return True
        try:
            return self.server.reads.run(client, command, args)
        except WouldBlock as nothing:
            waiter = Waiter(self, client, command, args)
            waiter.reading = nothing.reading
            if not (self.group.leading or client.reads_at_follower):
                return self.server.writes.to_leader.current(client, command, waiter.resolved_args)
            self._block(waiter, nothing.reading[0].block_ms or 0, try_it=False)
            return True

    def _block(self, waiter: Waiter, max_ms: int, *, try_it: bool) -> None:
        if len(waiter.args) > SHORT_REQUEST:
            waiter.future.memory = KEY_BYTES * len(waiter.keys) + sum(map(len, waiter.args))
            try:
                waiter.client.reserve(waiter.future.memory)
            except CommandError as error:
                waiter.command.usage.rejected += 1
                waiter.client.reply(error.as_reply())
                return
        if waiter.command.name == "XREADGROUP":
            request = parse_read(waiter.args)
            waiter.group_name = request.group
            waiter.claim_ms = request.claim_ms
            waiter.count = request.maximum or ANY_NUMBER
        elif waiter.reading is None:
            waiter.count = pop_count(waiter.command, waiter.args)
        if max_ms:
            waiter.began_ms = self.group.scheduler.monotonic_ms()
            waiter.until_ms = waiter.began_ms + max_ms
        waiter.arrival = next(self._tickets)
        waiter.suspend_client()
        if try_it:
            self._attempt(waiter)
        else:
            self._enqueue(waiter)

    def _attempt(self, waiter: Waiter, *, follows: bool = False) -> None:
        """Add an attempt of the waiter's command to the batch. As in Redis, it tries all of its keys.

        `follows` is True if the attempt is placed directly after a write that may fill one of the keys. Such
        an attempt is optional. It is skipped if free memory or disk space may be short, or if the attempt is
        costly and the batch is already full. A skipped attempt is made later, after the write has been
        applied.
        """
        group = self.group
        admission = self.server.admission
        if waiter.reading is not None:
            group.defer(
                waiter,
                Deferred(waiter.args, partial(self._read_in_batch, waiter), reads=True),
                behind_all=True,
            )
            return
        if admission.is_short and waiter.queued and not follows and self._is_held_back(waiter):
            return
        args = list(waiter.args)
        cost: Cost | ReplyError | None = FREE
        if len(args) >= waiter.command.estimated_from or waiter.command.needs_dry_run(args):
            try:
                cost = admission.estimate([(waiter.command, args, waiter.database)])
            except Exception as error:
                if not follows:
                    self._fail(waiter, error)
                return
        is_full = group.proposals.open_batch.work >= FOLLOWING_NS
        if follows and (not isinstance(cost, Cost) or (cost.work and is_full)):
            return
        if waiter.queued:  # before that, nobody notes the changes of its keys
            waiter.attempted_at = next(self._tickets)
        if isinstance(cost, Cost):
            waiter.item = args
            group.submit(waiter, [args], cost, waiter.database)
            if cost.work and not follows:
                admission.close_if_full()
        else:
            waiter.item = AwaitingHeadroom(self.server.writes.dry_runs, waiter.client, args)
            group.submit_item(waiter, waiter.item, admission.cost_on_draft, waiter.database)

    def _is_held_back(self, waiter: Waiter) -> bool:
        """Return whether the waiter is a worker for whose job there is no room. It then finds nothing."""
        admission = self.server.admission
        verdict = admission.refusal_for_space(waiter.client, [(waiter.command, waiter.args)], waiter.database)
        if isinstance(verdict, HeldFetch):
            waiter.interrupt(NULL_ARRAY)
        return isinstance(verdict, HeldFetch)

    def _read_in_batch(self, waiter: Waiter) -> Reply:
        if self._pacing.waits_for_portion(waiter.keys) and waiter.overdue is None:
            return None
        try:
            found = self._new_entries(waiter)
        except CommandError as error:
            return error.as_reply()
        self._pacing.add(waiter, size_of(found))
        return found

    def _new_entries(self, waiter: Waiter) -> Reply:
        """Return the new entries for an XREAD, or None. Raises CommandError."""
        read = partial(waiter.read, self.keyspace)
        return self.server.reads.call_limited(waiter.client, waiter.command, read)

    # -- replies of attempts

    def tried(self, waiter: Waiter, reply: Reply) -> None:
        """Handle the reply of an attempt: answer the client, or let it go on waiting."""
        nothing = reply is None or reply is NULL_ARRAY
        if reply is SLOT_IS_MOVING and waiter.queued:  # the attempt was logged behind the freeze of its slot
            reply = _SENT_BACK if waiter.overdue is None else waiter.overdue
        elif isinstance(reply, NotAvailable) and not isinstance(reply, OutOfSpace) and waiter.queued:
            reply = STEPPED_DOWN if waiter.overdue is None else waiter.overdue  # the attempt had no effect
        elif isinstance(reply, OutOfSpace) and waiter.queued:
            # The attempt had no effect, and usually the write that it followed was refused, too. But if there
            # is something to take, the next attempt would come at once, and would be refused again.
            has_data = any(queue.available(self.keyspace) for queue in waiter.queues)
            nothing = not has_data and waiter.claim_ms is None
        elif isinstance(reply, WrongType) and waiter.queued and waiter.type_name != b"stream":
            nothing = not self._wakes_to_wrong_type(waiter)
        elif isinstance(reply, WrongType) and waiter.reading is not None:
            nothing = True  # XREAD gets this error only once another of its keys has news (`_read`)
        may_overtake = self.queues and not nothing and reply is not NULL_ARRAY
        if may_overtake and (first := self._overtaken(waiter, reply)) is not None:
            first.client.note_write(waiter.batch)
            self.resolve(first, reply)
            waiter.command.usage.unfinished -= 1  # count the attempt as the completed call of `first`
            nothing = True
        if not nothing:
            self.resolve(waiter, reply)
        elif waiter.overdue is not None:
            self.resolve(waiter, waiter.overdue)
        elif waiter.client.ending or waiter.client.closing:
            waiter.client.close_while_blocked()
        elif not self.group.leading:
            self.resolve(waiter, STEPPED_DOWN)
        else:
            if waiter.reading is None and not isinstance(reply, OutOfSpace):  # the attempt has run
                waiter.command.usage.unfinished += 1
            self._continue(waiter)

    def _continue(self, waiter: Waiter) -> None:
        """Let a waiter get attempts again."""
        self._enqueue(waiter)
        for queue in waiter.queues:
            queue.note_idle(waiter)
            self._ready[queue] = None  # an element may have arrived meanwhile

    def put_back(self, reply: Reply) -> None:
        """Put back what an attempt has taken, because its client will never get this reply."""
        if type(reply) is Popped:
            self._returns.return_own(reply)

    def _overtaken(self, waiter: Waiter, reply: Reply) -> Waiter | None:
        """Return a waiter that has waited longer than `waiter`, and should get `reply` instead, or None.

        Clients must be served in the order in which they began to wait. Suppose that A and B wait in BLPOP,
        and a batch holds a push, A's attempt, another push and B's attempt. If the first push adds nothing,
        for example because it fails, A's attempt finds the list empty, and B's attempt pops the element that
        A should have. The caller corrects this by giving B's reply to A, while B continues to wait.

        Replies are not exchanged if A or B is connected through a proxy or a follower. For these clients, the
        replicas store the reply of each attempt, so that it can be fetched after a failover. The stored reply
        would still name B as the receiver of the element that A got.
        """
        if waiter.type_name == b"stream" or isinstance(reply, ReplyError) or waiter.client.in_session:
            return None
        if isinstance(reply, list) and MOVES_ELEMENT not in waiter.command.own_traits:
            key = reply[0]  # the reply of a pop begins with the key that had the element
        else:
            key = waiter.keys[0]
        queues = self.queues.get((waiter.database, key))
        queue = None if queues is None else queues.get(Interest(waiter.type_name))
        if queue is None:
            return None
        for other in [*takewhile(lambda each: each is not waiter, queue.waiters)]:
            if other.pending or other.client.in_session or not waiter.wants_as(other):
                continue
            if other.arrival > waiter.arrival:  # it has joined the queue during the first attempt of `waiter`
                continue
            # BLPOP high low must not get an element of `low` while `high` has one. `_serve` tries it then.
            preferred = other.queues[: other.queues.index(queue)]
            if any(each.available(self.keyspace) for each in preferred):
                continue
            if not self._drops_out(other):
                return other
        return None

    def _wakes_to_wrong_type(self, waiter: Waiter) -> bool:
        """Return whether an attempt's WRONGTYPE error must go to the client, instead of being ignored.

        The client gets the error only if it could otherwise have been served: one of its keys has an element,
        but an earlier key of the command, or the destination of a BLMOVE, holds the wrong type. For example,
        a client in `BLPOP a b 0` keeps waiting after `SET a x`, and gets WRONGTYPE after `RPUSH b y`.
        """
        filled = next((queue.key[1] for queue in waiter.queues if queue.available(self.keyspace)), None)
        if filled is None:
            return False
        values = self.keyspace.database(waiter.database).values
        earlier = waiter.keys[: waiter.keys.index(filled)]
        return MOVES_ELEMENT in waiter.command.own_traits or any(
            key in values[slot_of(key)] for key in earlier
        )

    def resolve(self, waiter: Waiter, reply: Reply) -> None:
        """Unblock the waiter's client, and send it `reply`.

        There is an exception if the reply says that this node is no longer the leader, and the node is
        configured to forward writes. The client then does not see that error. Its request runs again with the
        rest of its timeout, and so is forwarded to the next leader and waits there.
        """
        self.leave(waiter)
        client = waiter.client
        is_local = self.settings.forwards and client.is_listed
        is_refused = is_local and type(reply) is NotAvailable and not client.in_session
        if (is_refused or reply is _SENT_BACK) and not waiter.future.done:
            waiter.future.cancel()
            waited_ms = self.group.scheduler.monotonic_ms() - waiter.began_ms
            client.put_back(with_less_time(waiter.command, waiter.resolved_args, waited_ms))
            client.resume()
        else:
            is_next_output = not (client.pending or client.queued)
            waiter.future.resolve(reply)
            if waiter.may_return and type(reply) is Popped and is_next_output:
                client.follow_pop(OwnPop(self._returns, reply))

    def _fail(self, waiter: Waiter, error: Exception) -> None:
        """Unblock the client after an exception, unless an attempt is in progress and finds an element."""
        self.group.scheduler.report(self._attempt, error)
        waiter.interrupt(reply_for(error))

    def _drops_out(self, waiter: Waiter) -> bool:
        """Remove a waiter whose client has disconnected or has lost the permission for its command.

        Return True if the waiter was removed, or is parked. Call this before giving any data to a client that
        has waited, so that no element is lost to a dead connection or revealed to a user without access.
        """
        if waiter.client.has_input_ended():
            waiter.client.close_while_blocked()
            return True
        if waiter.reading is None and self._silent.park_if_silent(waiter):
            return True
        refusal = self._authorizer.refusal(waiter.client, waiter.command, waiter.args)
        if refusal is not None:
            self.resolve(waiter, refusal)
        return refusal is not None

    # -- queues

    def _enqueue(self, waiter: Waiter) -> None:
        if waiter.claim_ms is not None:
            self._claims.watch(waiter)
        if waiter.queued:
            return
        waiter.future.waits = True
        waiter.ticket = next(self._tickets)
        self.server.clients.blocked(waiter.client)
        for key, interest in waiter.interests():
            db_key = waiter.database, key
            queues = self.queues.setdefault(db_key, {})
            queue = queues.get(interest)
            if queue is None:
                queue = queues[interest] = WaiterQueue(db_key, interest)
            queue.waiters.append(waiter)
            queue.may_follow = True
            waiter.queues.append(queue)
        self.keyspace.observers.add(self, keys=self.queues)
        self.group.events.submitted.subscribe(self._retry_blocked)
        self.server.clients.flushing.subscribe(self._serve)
        if waiter.until_ms is not None:
            delay_ms = max(0.0, waiter.until_ms - self.group.scheduler.monotonic_ms())
            waiter.timer = self.group.scheduler.call_later(delay_ms / 1000, lambda: self._time_is_up(waiter))

    def _time_is_up(self, waiter: Waiter) -> None:
        if waiter.future.done:
            return
        # The entry arrived before the timeout, and only pacing holds it back.
        if any(queue.is_postponed for queue in waiter.queues):
            waiter.timer = self.group.scheduler.call_later(
                SHORT_PATIENCE_MS / 1000, lambda: self._time_is_up(waiter)
            )
        else:
            waiter.interrupt(NULL_ARRAY)

    def leave(self, waiter: Waiter) -> None:
        """Remove a waiter. Cancel its current attempt if the batch is not proposed yet."""
        if waiter.timer is not None:
            waiter.timer.cancel()
            waiter.timer = None
        if waiter.claim_ms is not None:
            self._claims.forget(waiter)
        if waiter.is_parked:
            self._silent.forget(waiter)
        if waiter.pending:
            self.group.proposals.cancel(waiter, waiter.item)
        if not waiter.queued:
            return
        for queue in waiter.queues:
            queue.remove(waiter)
            if queue.waiters:
                # An element may have been meant for this waiter, which has now left without it. For example,
                # its attempt was cancelled, has failed, or has taken an element from another key.
                self._ready[queue] = None
            else:
                queues = self.queues[queue.key]
                del queues[queue.interest]
                if not queues:
                    del self.queues[queue.key]
        waiter.queues = []
        if not self.queues:
            self.keyspace.observers.remove(self)
            self.group.events.submitted.unsubscribe(self._retry_blocked)
            self.server.clients.flushing.unsubscribe(self._serve)
            self._changed.clear()
            self._ready.clear()
            self._replaced.clear()

    def _waiters_of(self, keys: Iterable[Key]) -> dict[Waiter, None]:
        """Return the waiters of these keys, each once, in the order in which they began to wait."""
        waiters = [waiter for key in keys for queue in self.queues[key].values() for waiter in queue.waiters]
        return dict.fromkeys(sorted(waiters, key=lambda waiter: waiter.ticket))

    def _claim(self, waiter: Waiter) -> None:
        if not self._drops_out(waiter):
            self._attempt(waiter)

    def _give_up(self) -> None:
        """Unblock all clients with an error. An attempt in progress can still succeed if it commits."""
        for waiter in self._waiters_of(self.queues):
            if self.group.leading or self.group.driver.core.has_confirmed(waiter.unconfirmed_round):
                waiter.interrupt(STEPPED_DOWN)
            else:  # this node may have been replaced before the request came, or because of the request
                self.server.writes.noops.on_failed_round.current(waiter.client, waiter.term)
                waiter.interrupt(_SENT_BACK)

    def _give_up_if_removed(self) -> None:
        """Unblock the clients of a follower that was removed, because it gets no further entries."""
        if self.queues and self.group.address_book.is_removed:
            self._give_up()

    def send_back(self, is_lost: Callable[[bytes], bool]) -> None:
        """Wake the clients that are blocked on keys that have moved to another shard.

        `is_lost` returns whether a key has moved. Each request is checked again as if it had just arrived, so
        it is redirected to the new owner, and it keeps the rest of its timeout.
        """
        for waiter in self._waiters_of(db_key for db_key in self.queues if is_lost(db_key[1])):
            waiter.interrupt(_SENT_BACK)

    @reports("clients")
    def _keys(self) -> Fields:
        """Report the number of keys with blocked clients, and how many of them have an XREADGROUP waiting."""
        of_groups = sum(
            any(interest.group_name is not None for interest in queues) for queues in self.queues.values()
        )
        yield "total_blocking_keys", len(self.queues)
        yield "total_blocking_keys_on_nokey", of_groups

    # -- serving

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        """Note that a key has changed."""
        db_key = database.index, key
        if db_key in self.queues:
            self._changed[db_key] = None

    def keys_replaced(self, replacement: Replacement) -> None:
        """Note that any key of these databases may have changed."""
        if replacement.cause not in (Cause.FLUSH, Cause.SWAP, Cause.SNAPSHOT):
            return  # `send_back` handles moves, and no other cause gives a waiting client an element
        self._replaced.update(database.index for database in replacement.databases)

    def _serve(self) -> None:
        """Retry the waiters of all changed keys, and those of the queues in `_ready`."""
        if self._replaced:
            self._changed.update({db_key: None for db_key in self.queues if db_key[0] in self._replaced})
            self._replaced.clear()
        if not (self._changed or self._ready):
            return
        ready = self._ready
        for db_key in self._changed:
            for queue in self.queues.get(db_key, {}).values():
                queue.changed_at = next(self._tickets)
                ready[queue] = None
        self._changed = {}
        self._ready = {}
        for queue in ready:
            is_xread = queue.interest.after_id is not None
            if is_xread or self.group.leading:
                self._serve_queue(queue)

    def _serve_queue(self, queue: WaiterQueue) -> None:
        """Retry as many waiters of a queue as its key can serve."""
        # With 8,000 consumer groups, counting the entries of each one again in every turn would take longer
        # than serving a portion.
        if queue.is_postponed and self._pacing.waits_for_portion([queue.key[1]]):
            self._ready[queue] = None
            return
        queue.is_postponed = False
        queue.may_follow = True
        left = None
        for waiter in queue.idle_waiters():
            try:
                if left is None:
                    left = queue.available(self.keyspace)
                if left <= 0:
                    return
                if waiter.has_tried_since_last_change:
                    continue
                if waiter.type_name == b"stream" and self._pacing.waits_for_portion(waiter.keys):
                    queue.is_postponed = True
                    queue.may_follow = False
                    self._ready[queue] = None
                    return
                self._retry(waiter)
                if waiter.pending:
                    left -= waiter.count
            except Exception as error:
                self._fail(waiter, error)

    def _retry(self, waiter: Waiter) -> None:
        """Retry a waiter for which one of its keys has something."""
        if waiter.reading is not None:
            self._read(waiter)
        elif not self._drops_out(waiter):
            if waiter.group_name is not None:
                self._pacing.add(waiter, unread_bytes(self.keyspace.database(waiter.database), waiter.args))
            self._attempt(waiter)

    def _read(self, waiter: Waiter) -> None:
        assert waiter.reading is not None
        # Read at the time of the last entry, up to which every expiry is logged.
        self.group.read_at_applied_time()
        try:
            found = self._new_entries(waiter)
        except CommandError as error:
            found = error
        if found is not None and not self._drops_out(waiter):
            self._pacing.add(waiter, size_of(found))
            self.resolve(waiter, found)

    def _retry_blocked(self, commands: Sequence[Args | int], index: int) -> None:
        """Add attempts for blocked clients directly after the `commands` that may fill their keys.

        `commands` have just joined the batch. They run in database `index`, until an integer among them
        selects another database.

        An exception here is only reported, because it must not become the reply to these commands, which will
        run anyway. The blocked clients then get their attempts later, when the commands have been applied.
        """
        try:
            if filled := _filled_by(commands, index, self.queues):
                triage = self.server.admission.triage
                # Triage can judge a worker's attempt only once the job is in its queue.
                if not (
                    triage.applies and any(triage.concerns([each], index) for each in _fillers(commands))
                ):
                    self._follow(commands, filled)
        except Exception as error:
            self.group.scheduler.report(self._retry_blocked, error)

    def _follow(self, commands: Sequence[Args | int], filled: Filled) -> None:
        """Add the attempts of the waiters for keys that `commands` may fill."""
        pending = deque(filled.items())
        seen: set[Waiter] = set()  # otherwise a waiter with 10,000 keys would be examined 10,000 times
        size = 0
        while pending:
            db_key, elements = pending.popleft()
            for queue in [each for each in self.queues.get(db_key, {}).values() if each.may_follow]:
                for waiter in self._follow_queue(queue, elements, seen):
                    if waiter.group_name is not None:
                        size = size or size_of(commands)
                        self._pacing.add(waiter, size)
                    elif MOVES_ELEMENT in waiter.command.own_traits:
                        pending.append(((waiter.database, waiter.args[2]), 1))

    def _follow_queue(self, queue: WaiterQueue, elements: int, seen: set[Waiter]) -> Iterator[Waiter]:
        """Add attempts for the first waiters of a queue, enough of them to consume `elements` new elements.

        Yield each waiter that gets an attempt. If a waiter cannot get one now, stop there, because the
        waiters behind it must not be served first. That waiter gets its attempt later, when the write that
        adds the elements has been applied.
        """
        if queue.is_postponed or not queue.waiters:
            return
        is_stream = queue.interest.type_name == b"stream"
        first = queue.waiters[0]
        # If an earlier attempt finds nothing, `_overtaken` must be able to give it the reply of a later one.
        earlier = first if first.pending and not is_stream else None
        for waiter in queue.idle_waiters():
            if elements <= 0 or waiter in seen:
                return
            if len(waiter.args) > SHORT_REQUEST:
                seen.add(waiter)
            if self._drops_out(waiter):
                continue
            if earlier is not None and not waiter.wants_as(earlier):
                return
            if is_stream and self._pacing.waits_for_portion(waiter.keys):
                break
            self._attempt(waiter, follows=True)
            if not waiter.pending:
                break
            elements -= waiter.count
            yield waiter
        queue.may_follow = False
        self._ready[queue] = None


def _fillers(commands: Sequence[Args | int]) -> Iterator[tuple[Command, Args]]:
    """Yield the commands that may fill a key."""
    for args in commands:
        if not isinstance(args, int) and (command := command_named(args[0])) and command.fills is not None:
            yield command, args


def _filled_by(commands: Sequence[Args | int], index: int, blocked: Collection[Key]) -> Filled:
    """Return the keys in `blocked` that the commands may fill, in order, with their numbers of elements."""
    filled: Filled = {}
    for args in commands:
        if isinstance(args, int):
            index = args
        elif (command := command_named(args[0])) is not None and command.fills is not None:
            for key, elements in command.fills(args, index, blocked).items():
                if key in blocked:
                    filled[key] = filled.get(key, 0) + elements
    return filled
