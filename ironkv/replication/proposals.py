"""Proposals: collects writes in batches, proposes them as log entries and delivers the replies.

Writes that arrive while the journal is busy join the open batch, which becomes one entry. A batch also has
*deferred replies*, to requests that a connection sent after its own unacknowledged writes. They are not
logged. They are computed in order when the batch is applied.

A read deferred to the open batch is linearizable without a round. Suppose another leader had been elected
before the read arrived. The majority that elected it would not store the entry. So the read takes effect
after every write that was acknowledged before it. A batch in flight gives no such guarantee: a majority may
already store it, and the next leader may have committed it and further entries. Reads are deferred to that
batch only while the lease holds. Otherwise they wait until it is resolved, and then run like any other read.

The log alone decides the outcome of a batch:
    committed at its index with its term         it was applied, and the replies are valid under any leader
    another term committed at its index          it certainly did not happen
    neither seen in time after stepping down     this node cannot know the outcome: OutcomeUnknown
An entry missing from this node's own log proves nothing: another node may still have it and commit it.

Some batches need the state: those with scripts, and those that begin with a transaction with watched keys.
Such a batch waits until the whole log is applied. Then it is sealed, its scripts run on a draft of the state,
and their effects replace them (`replication.preparation`). No other entry with commands comes in between.
A batch with nothing to log also waits for the whole log, because its reads must see the entries before it.

Replies are delivered batch by batch, in the order of the proposals. So each connection gets its replies in
the order of its requests, even if some batches fail.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import islice
from time import perf_counter_ns
from typing import Any, Final, Protocol

from ironkv.commands.scripting.effects import EFFECTS, apply_effects
from ironkv.commands.table import LOCAL, ONE_KEY, TABLE, Args
from ironkv.errors import LOADING, UNKNOWN, NotAvailable, OutcomeUnknown, ReplyError
from ironkv.raft.config import Overloaded
from ironkv.raft.messages import Entry
from ironkv.replication import entry_codec as codec
from ironkv.replication.batch import (
    CONFIRMED,
    CONFIRMING,
    OPEN,
    PREPARED,
    PROPOSED,
    SEALED,
    Batch,
    Decision,
    may_touch,
    named_keys,
)
from ironkv.replication.deferred_reply import DeferredReply, Outcome, ReplyReceiver, ScriptRequest
from ironkv.replication.preparation import Preparation, Runner
from ironkv.replication.state_machine import PURGE_MAX, StateMachine
from ironkv.replication.stats import ReplicationStats
from ironkv.resp.replies import Reply

ENTRY_COMMANDS: Final = 4_096
CHECKED_COMMANDS_MAX: Final = 2_000
"""Maximum commands to search for one that touches a watched key. Among more, one is assumed to."""
ENTRY_BYTES: Final = 1 << 20
"""Size in bytes at which a batch is closed. A larger entry would block the event loops that apply it."""
_SUSPECT: Final = "UNKNOWN this node may differ from the other replicas: the write may have happened in part"


class Log(Protocol):
    """What proposals need of the log."""

    @property
    def next_index(self) -> int | None:
        """Index of the next entry; None while the log has entries that are not applied."""

    def append(self, data: bytes) -> Entry:
        """Append an entry to the log. Raises NotAvailable or Overloaded."""

    def confirm(self, confirmed: Callable[[NotAvailable | None], None]) -> None:
        """Call `confirmed` once the state is known to be current, perhaps at once, or with an error."""


class Proposals:
    """Batches of this node's clients, from the first write until all replies are delivered."""

    def __init__(
        self,
        machine: StateMachine,
        deferred: Callable[[DeferredReply, bool], Reply],
        runner: Callable[[], Runner],
        on_applied: Callable[[Batch, int, bool], None],
    ) -> None:
        """Create an empty queue.

        `deferred` computes a deferred reply; its second argument tells whether the batch was applied.
        `on_applied` gets each applied batch, its time in ns, and whether a command failed.
        """
        self._machine = machine
        self._reply_deferred = deferred
        self._runner = runner
        self._on_applied = on_applied
        self.stats = ReplicationStats()
        self.open_batch = Batch()
        self.closed: list[Batch] = []
        """Sealed batches before `open_batch`, oldest first. They are not proposed yet."""
        self._queue: deque[Batch] = deque()
        """Batches that were proposed or rejected, and whose replies are not delivered. Oldest first."""
        self._ahead: Batch | None = None
        """Batch of `write_ahead`, until the rest of the batch in preparation is postponed."""
        self._orphaned = False
        """Whether the queue may have batches of a term that is over."""
        self._running: Batch | None = None
        """Batch that is being applied, or None."""
        self._delivering = Batch(), 0
        """Batch whose replies are being delivered, and the number of replies that were delivered before."""
        self.bytes = 0
        """Request bytes in all batches without delivered replies. Back-pressure depends on them."""

    # -- adding to batches

    def write(self, owner: ReplyReceiver, requests: list[Args], database: int) -> None:
        """Add writes of one connection. The first argument of each must be its upper-case name."""
        batch, name, owners = self.open_batch, requests[0][0], self.open_batch.owners
        if database != batch.database or len(batch.items) >= ENTRY_COMMANDS or batch.bytes >= ENTRY_BYTES:
            batch = self._open(database)
            owners = batch.owners
        if not owners:
            batch.name = name
        elif name != batch.name:
            batch.name = None
        batch.items += requests
        count = len(requests)
        if owners and owners[-1] is owner:  # from here on as `expect_replies`, without a call
            batch.counts[-1] += count
        else:
            owners.append(owner)
            batch.counts.append(count)
        owner.batch = batch
        owner.pending += count

    def write_effects(self, owner: ReplyReceiver, effects: list[Any]) -> None:
        """Add an item [EFFECTS, [effect, …]] of this node, such as an eviction."""
        self.write(owner, [effects], 0)
        self.open_batch.name = None  # not a client's command, so do not count it

    def write_ahead(self, owner: ReplyReceiver, effects: list[Any]) -> None:
        """Add effects of this node in a batch of their own, ahead of a script that is being postponed.

        No WATCH check of the overtaken batches is made yet, because they arrived behind a script.
        """
        batch = self._ahead = Batch()
        batch.items.append(effects)
        batch.expect_replies(owner, 1)
        batch.state = SEALED

    def unresolved(self) -> list[Batch]:
        """Return the batches without an outcome, oldest first."""
        return [batch for batch in (*self._queue, *self.closed, self.open_batch) if batch.replies is None]

    def close_batch(self) -> None:
        """Seal the open batch unless it is empty, so that the next command begins another entry."""
        if self.open_batch.items:
            self._seal()

    def _seal(self) -> None:
        self.open_batch.state = SEALED
        self.closed.append(self.open_batch)
        self.open_batch = Batch()

    def _open(self, database: int) -> Batch:
        """Return the batch for the next command, with `database` selected."""
        batch = self.open_batch
        if len(batch.items) >= ENTRY_COMMANDS or batch.bytes >= ENTRY_BYTES:
            self.close_batch()
            batch = self.open_batch
        if database != batch.database:
            batch.items.append(database)
            batch.database = database
        return batch

    def run(
        self, owner: ReplyReceiver, request: ScriptRequest, database: int, decision: Decision | None = None
    ) -> None:
        """Add a script, or a transaction with one. With a decision, it begins a new batch."""
        if decision is not None:
            self.close_batch()
        batch = self._open(database)
        batch.name = None
        batch.items.append(request)
        batch.scripts += 1
        batch.deferred_replies += 1
        if decision is not None:
            batch.decision = decision
        batch.expect_replies(owner, 1)

    def transact(
        self, owner: ReplyReceiver, item: list[Any], database: int, decision: Decision | None
    ) -> None:
        """Add an EXEC. With a decision, it begins a new batch, which waits until the whole log is applied."""
        if decision is not None:
            self.close_batch()
        self.write(owner, [item], database)
        self.open_batch.name = None
        self.open_batch.deferred_replies += 1
        if decision is not None:  # without one, keep the decision that the batch may already have
            self.open_batch.decision = decision

    def may_touch(self, keys: set[bytes]) -> bool:
        """Return whether an unresolved batch may change one of these keys, in any database."""
        batches = self.unresolved()
        if sum(len(batch.items) for batch in batches) > CHECKED_COMMANDS_MAX:
            return True
        return any(may_touch(item, keys) for batch in batches for item in batch.items)

    def keys_in_flight(self, keys: set[bytes]) -> set[bytes]:
        """Return those of `keys` that a command in an unresolved batch names, in any database."""
        found: set[bytes] = set()
        for batch in self.unresolved():
            row = None if batch.name is None else TABLE.get(batch.name)
            if row is not None and row.keys == ONE_KEY:
                found |= keys.intersection([item[1] for item in batch.items if type(item) is list])
                continue
            for item in batch.items:
                if type(item) is list and (row := TABLE.get(item[0])) is not None and row.keys == ONE_KEY:
                    if item[1] in keys:
                        found.add(item[1])
                elif type(item) is not int:
                    found |= keys.intersection(named_keys(item))
        return found

    def count_bytes(self, owner: ReplyReceiver, size: int) -> None:
        """Add `size` request bytes to the newest batch of `owner`."""
        assert owner.batch is not None
        owner.batch.bytes += size
        self.bytes += size

    def still_gathers(self, owner: ReplyReceiver) -> bool:
        """Return whether the newest batch of `owner` gets its entry or round later, so a read may join it."""
        return owner.batch is not None and owner.batch.state < CONFIRMING

    def is_late(self, owner: ReplyReceiver) -> bool:
        """Return whether a read of `owner` must wait for its replies, because their batch's time is old."""
        return bool(owner.pending) and owner.batch is not None and owner.batch.is_late

    def defer_reply(self, deferred: DeferredReply) -> None:
        """Defer a reply until the unacknowledged writes of its owner are applied."""
        owner: ReplyReceiver = deferred.owner
        batch = owner.batch
        assert batch is not None
        batch.expect_replies(owner, 1)
        if batch.replies is None:
            batch.items.append(deferred)
            batch.deferred_replies += 1
        else:  # already rejected, and waiting until older batches are delivered
            batch.replies.append(self._reply_deferred(deferred, False))

    def defer_with_tick(self, deferred: DeferredReply) -> None:
        """Defer a read until a tick is applied, because it met an expired key."""
        self.open_batch.ticks = True
        self.defer_behind_all(deferred)

    def defer_behind_all(self, deferred: DeferredReply) -> None:
        """Defer a reply until the open batch is applied."""
        deferred.owner.batch = self.open_batch
        self.defer_reply(deferred)

    def cancel(self, owner: ReplyReceiver, item: Args) -> None:
        """Cancel a write, unless its batch is rejected, or something was computed from it."""
        batch = owner.batch
        if batch is None or batch.state > SEALED or batch.replies is not None:
            return
        for place, each in enumerate(batch.items):
            if each is item:
                batch.items[place] = DeferredReply(owner, None, None)
                batch.deferred_replies += 1

    @property
    def waiting(self) -> bool:
        """Whether a batch waits to be proposed."""
        batch = self.open_batch
        return batch.ticks or bool(batch.items) or bool(self.closed)

    @property
    def idle(self) -> bool:
        """Whether no batch waits to be proposed or resolved."""
        return not (self.waiting or self._queue)

    @property
    def brings_many(self) -> bool:
        """Whether the open batch may set more expiry times than one entry can free expired keys."""
        return len(self.open_batch.items) > PURGE_MAX and not self.closed

    # -- proposing

    def append_expiry_entries(self) -> None:
        """Add entries behind the open batch that only free expired keys.

        They free twice as many keys as the batch can add. So expired keys do not pile up, even if each entry
        has many writes.
        """
        count = 2 * len(self.open_batch.items) // PURGE_MAX
        self._seal()
        for _ in range(count):
            self.open_batch.ticks = True
            self._seal()

    def propose(self, stamp_ms: int, log: Log) -> None:
        """Propose all waiting batches. If the log rejects one, its clients get the error."""
        while self.waiting:
            batch = self.closed[0] if self.closed else self.open_batch
            if batch.deferred_replies and not self._prepare(batch, stamp_ms, log):
                return
            if self.closed:
                del self.closed[0]
            else:
                batch.state, self.open_batch = SEALED, Batch()
            if batch.state is CONFIRMED and not batch.ticks:
                self._answer_reads(batch)
                continue
            batch.stamp_ms = batch.stamp_ms or stamp_ms
            try:
                items = batch.logged() if batch.deferred_replies else batch.items
                entry = log.append(codec.encode(batch.stamp_ms, items))
            except Overloaded:
                self.closed.insert(0, batch)  # this is not an error for clients: propose it later
                return
            except NotAvailable as error:
                self._refuse(batch, error)
                self._deliver_replies()
            else:
                self._queue.append(batch)
                batch.state, batch.index, batch.term = PROPOSED, entry.index, entry.term
                batch.began_ms = self.stats.now_ms
                self.stats.proposals += 1
                self.stats.batches.add(len(batch.items))

    def _prepare(self, batch: Batch, stamp_ms: int, log: Log) -> bool:
        """Advance the oldest waiting batch as far as possible. Return False if it has to wait."""
        if batch.state <= SEALED:
            if not batch.scripts and batch.decision is None and batch.changes_something:
                return True
            index = log.next_index
            if index is None or (batch.scripts and not self._runner().is_free):
                return False
            if batch.state is OPEN:
                self._seal()
            batch.decide()
            if batch.scripts:
                Preparation(batch, self._runner(), self._attempts, self._postpone).run(stamp_ms, index)
            else:
                batch.state, batch.stamp_ms = PREPARED, stamp_ms
        if batch.state in (PREPARED, CONFIRMED) and not batch.changes_something:
            reads = any(type(item) is DeferredReply for item in batch.items)
            if reads and self._machine.keyspace.may_have_unlogged_expiry(batch.stamp_ms):
                batch.ticks = True  # the entry's timestamp decides which keys have expired for the reads
            elif batch.state is PREPARED:
                self._confirm(batch, log)
        return batch.state in (PREPARED, CONFIRMED)

    def _attempts(self, effects: list[Any]) -> Batch:
        """Return the attempts of the clients that are blocked on keys which these effects fill."""
        outer, self.open_batch = self.open_batch, Batch()
        self._runner().follow(effects)
        attempts, self.open_batch = self.open_batch, outer
        return attempts

    def _postpone(self, rest: Batch) -> None:
        """Put the rest of the oldest waiting batch behind it, and behind the batch of `write_ahead`."""
        self.closed[1:1] = [rest] if self._ahead is None else [self._ahead, rest]
        self._ahead = None

    def _confirm(self, batch: Batch, log: Log) -> None:
        """Confirm that the state is current, for a batch that has nothing to log."""

        def confirmed(error: NotAvailable | None) -> None:
            batch.state = CONFIRMED
            if error is not None and batch.replies is None:  # nothing was changed, so it is safe to say so
                self.closed.remove(batch)
                self._refuse(batch, error)
                self._deliver_replies()

        batch.state = CONFIRMING
        log.confirm(confirmed)

    def _answer_reads(self, batch: Batch) -> None:
        """Deliver the replies of a batch that needs no entry, because its scripts changed nothing."""
        keyspace = self._machine.keyspace
        keyspace.now_ms = max(keyspace.stamp_ms, batch.stamp_ms)
        batch.index, batch.term = self._machine.applied, 0
        self._queue.append(batch)
        batch.replies = [self._answer(item) for item in batch.items if type(item) is not int]
        self._deliver_replies()

    def _answer(self, item: Any) -> Reply:
        """Return the reply of a deferred reply or a script. All items before it are applied."""
        if type(item) is not Outcome:
            return self._reply_deferred(item, True)
        if item.logged:
            keyspace = self._machine.keyspace
            apply_effects(keyspace.database(0), [EFFECTS, item.effects], keyspace.now_ms)
        return self._runner().deliver(item)

    def _take(self) -> list[Batch]:
        """Remove and return the batches that are not proposed yet, oldest first."""
        batches = [batch for batch in (*self.closed, self.open_batch) if batch.ticks or batch.items]
        self.closed = []
        self.open_batch = Batch()
        return batches

    def refuse(self, error: NotAvailable) -> None:
        """Reject all batches that are not proposed yet, because this node must not serve them."""
        if self.waiting:
            for batch in self._take():
                self._refuse(batch, error)
            self._deliver_replies()

    def _refuse(self, batch: Batch, error: NotAvailable) -> None:
        self.stats.proposals_refused += 1
        self._queue.append(batch)
        self._fail(batch, error)

    # -- resolving

    def apply(self, entry: Entry, not_done: Callable[[], NotAvailable]) -> None:
        """Apply a committed entry and deliver the replies to its clients.

        `not_done` returns the error for writes whose entry was overwritten.
        """
        queue = self._queue
        if self._orphaned:
            self._apply_among_orphans(entry, not_done)
        elif queue and queue[0].index == entry.index and queue[0].term == entry.term:
            self._run(queue[0])
        else:
            self._apply_others(entry)
            return
        self._deliver_replies()

    def _apply_among_orphans(self, entry: Entry, not_done: Callable[[], NotAvailable]) -> None:
        """Apply an entry while the queue may have batches of a term that is over."""
        here = [batch for batch in self._queue if batch.index == entry.index and batch.replies is None]
        mine = [batch for batch in here if batch.term == entry.term]
        if mine:
            self._run(mine[0])
        else:
            self._apply_others(entry)
        for batch in here:
            if batch.term != entry.term:
                self._fail(batch, not_done())

    def _run(self, batch: Batch) -> None:
        self.stats.last_commit_ms = took_ms = self.stats.now_ms - batch.began_ms
        self.stats.commits.add(int(1000 * took_ms))
        machine = self._machine
        failures, began = machine.failures, perf_counter_ns()
        self._running = batch
        batch.replies = machine.run(batch.index, batch.stamp_ms, batch.items, self._answer)
        self._running = None
        self._on_applied(batch, perf_counter_ns() - began, machine.failures != failures)
        if machine.suspect_index:
            items = (item for item in batch.items if type(item) is not int)
            batch.replies = [*map(_withheld, items, batch.replies)]

    @property
    def author(self) -> Any:
        """Connection whose command is being applied; None if it is not on this node, or if keys expire."""
        if self._running is None or self._machine.replies is None:
            return None
        before = len(self._machine.replies)
        for owner, count in zip(self._running.owners, self._running.counts, strict=True):
            before -= count
            if before < 0:
                return getattr(owner, "connection", None)  # the node itself also writes
        return None

    def _apply_others(self, entry: Entry) -> None:
        """Apply an entry without clients on this node."""
        self._machine.keyspace.for_others = True
        self._machine.apply(entry)
        self._machine.keyspace.for_others = False

    def _fail(self, batch: Batch, error: ReplyError) -> None:
        """Resolve a batch that was not applied. Deferred replies may differ from `error`."""
        batch.decide()  # it also ends the watch
        batch.replies = [
            self._reply_deferred(item, False) if type(item) is DeferredReply else error
            for item in batch.items
            if type(item) is not int
        ]

    def _deliver_replies(self) -> None:
        """Deliver the replies of the oldest batches, up to the first without an outcome."""
        queue = self._queue
        while queue and queue[0].replies is not None:
            batch = queue.popleft()
            self.bytes -= batch.bytes
            at = 0
            for owner, count in zip(batch.owners, batch.counts, strict=True):
                self._delivering = batch, at
                owner.deliver(batch.replies[at : at + count])  # type: ignore[index]
                at += count
            # Connections keep their last batch because they need its index. Its commands must not stay in
            # memory.
            batch.items, batch.owners, batch.counts, batch.replies = [], [], [], []
            batch.growths = None
        if not queue:
            self._orphaned = False

    def delivered_request(self, place: int) -> Args:
        """Return the request of one of the replies that a receiver is taking now, by its position."""
        batch, before = self._delivering
        items = (item for item in batch.items if type(item) is not int)
        item = next(islice(items, before + place, None))
        if type(item) is Outcome:
            item = item.request
        request: Args = item if type(item) is list else item.args
        return request if request[0] != b"EXEC" else request[:1]

    # -- losing leadership

    def orphan(self, deadline: float) -> None:
        """Handle the end of a term: the log resolves each batch in flight, or `expire` does at `deadline`."""
        for batch in self._queue:
            batch.deadline = min(batch.deadline, deadline)
        self._orphaned = bool(self._queue)

    def expire(self, now: float) -> None:
        """Resolve the batches whose deadline has passed as OutcomeUnknown."""
        if self._orphaned:
            for batch in self._queue:
                if batch.replies is None and batch.deadline <= now:
                    self._fail(batch, OutcomeUnknown(UNKNOWN))
            self._deliver_replies()


def _withheld(item: Any, reply: Reply) -> Reply:
    """Return what replaces a reply that was computed from a suspect state."""
    if type(item) is not DeferredReply:
        return OutcomeUnknown(_SUSPECT)
    return reply if item.row is None or item.row.route is LOCAL else LOADING
