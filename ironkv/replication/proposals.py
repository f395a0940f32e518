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
Such a batch waits until the whole log is applied. Then its scripts run on a draft of the state, and their
effects replace them in the batch. No other entry with commands comes in between.

Replies are delivered batch by batch, in the order of the proposals. So each connection gets its replies in
the order of its requests, even if some batches fail.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from enum import Enum
from itertools import islice
from math import inf
from time import perf_counter_ns
from typing import Any, Final, Protocol

from ironkv.commands import command_usage
from ironkv.commands.costs.model import Growths, cost_of_request
from ironkv.commands.scripting.effects import EFFECTS, EVICTIONS, apply_effects
from ironkv.commands.table import ONE_KEY, TABLE, Args, find
from ironkv.errors import UNKNOWN, NotAvailable, OutcomeUnknown, ReplyError
from ironkv.keyspace.draft import Draft
from ironkv.raft.config import Overloaded
from ironkv.raft.messages import Entry
from ironkv.replication import entry_codec as codec
from ironkv.replication.deferred_reply import DeferredReply, Outcome, ReplyReceiver, ScriptRequest
from ironkv.replication.state_machine import PURGE_MAX, StateMachine
from ironkv.replication.stats import ReplicationStats
from ironkv.resp.replies import Reply

ENTRY_COMMANDS: Final = 4_096
CHECKED_COMMANDS_MAX: Final = 2_000
"""Maximum commands to search for one that touches a watched key. Among more, one is assumed to."""
ENTRY_BYTES: Final = 1 << 20
"""Size in bytes at which a batch is closed. A larger entry would block the event loops that apply it."""


class Fate(Enum):
    """State of a batch that is not proposed yet."""

    GATHERED = 0
    WAITS = 1
    """Waits for a script in a thread, or for a ReadIndex round."""
    CONFIRMED = 2
    """Has nothing to log: its scripts only read, and their state is known to be current."""


GATHERED: Final = Fate.GATHERED
WAITS: Final = Fate.WAITS
CONFIRMED: Final = Fate.CONFIRMED


class Batch:
    """Batch of commands for one entry. `items` has writes, database numbers, deferred replies and scripts."""

    __slots__ = (
        "began_ms",
        "bytes",
        "counts",
        "database",
        "deadline",
        "decision",
        "deferred_replies",
        "draft",
        "effects",
        "examined",
        "fate",
        "growths",
        "index",
        "items",
        "memory",
        "name",
        "owners",
        "replies",
        "scripts",
        "stamp_ms",
        "term",
        "ticks",
        "work",
    )

    def __init__(self) -> None:
        self.items: list[Any] = []
        self.name: bytes | None = None
        """Name of the command if all calls are of the same one, else None."""
        self.effects = 0
        """Number of the first items that are not commands of clients, but effects of this node."""
        self.owners: list[ReplyReceiver] = []
        self.counts: list[int] = []
        """Number of consecutive replies for the receiver in `owners` with the same index.

        A pipeline's writes come in runs.
        """
        self.database = 0
        self.deferred_replies = 0
        self.bytes = 0
        self.work = self.memory = 0
        """Estimated nanoseconds and bytes that applying it takes (`server.admission`)."""
        self.growths: Growths | None = None
        """What the first `examined` items may add to keys; None until an estimate needs it."""
        self.examined = 0
        self.ticks = False
        """Whether to log the batch even if it has no write."""
        self.index = self.term = self.stamp_ms = 0
        self.began_ms = 0.0
        """Steady time in ms of the proposal."""
        self.deadline = inf
        """Steady time in ms at which the outcome counts as unknown, once its term is over."""
        self.replies: list[Reply] | None = None
        """Replies, or None while the outcome is not known."""
        self.decision: Decision | None = None
        """WATCH check of the first item. It needs the state after all earlier entries."""
        self.scripts = 0
        """Number of scripts that have not run yet."""
        self.draft: Draft | None = None
        """Draft with the changes of all items, to be merged into the state. None if they must be applied."""
        self.fate = GATHERED

    def expect_replies(self, owner: ReplyReceiver, count: int) -> None:
        """Assign the next `count` replies to `owner`."""
        if self.owners and self.owners[-1] is owner:
            self.counts[-1] += count
        else:
            self.owners.append(owner)
            self.counts.append(count)
        owner.batch = self
        owner.pending += count

    def logged(self) -> list[codec.Item | codec.Encoded]:
        """Return the items for the log entry."""
        return [logged for item in self.items if (logged := _logged(item)) is not None]

    @property
    def changes_something(self) -> bool:
        """Whether the batch has anything to log."""
        if self.ticks or not self.deferred_replies:
            return True
        return any(type(item) is list or (type(item) is Outcome and item.logged) for item in self.items)

    # -- around scripts

    def drop_draft(self) -> None:
        """Free the draft, if there is one."""
        if self.draft is not None:
            self.draft.close()
            self.draft = None

    def insert(self, place: int, database: int, other: Batch) -> None:
        """Insert the items of another batch after the item at `place`. `database` is selected there."""
        replies = sum(type(item) is not int for item in self.items[: place + 1])
        self.items[place + 1 : place + 1] = [0, *other.items, database]
        self.deferred_replies += other.deferred_replies
        at = 0
        for number, count in enumerate(self.counts):
            if at + count >= replies:
                behind = at + count - replies
                self.counts[number] = count - behind
                more = [(self.owners[number], behind)] if behind else []
                self.owners[number + 1 : number + 1] = [*other.owners, *(owner for owner, _ in more)]
                self.counts[number + 1 : number + 1] = [*other.counts, *(count for _, count in more)]
                break
            at += count
        for owner in other.owners:
            owner.batch = self

    def split(self, place: int, database: int) -> Batch:
        """Move the items from `place` on to a new batch and return it. `database` is selected there."""
        rest = Batch()
        replies = sum(type(item) is not int for item in self.items[:place])
        rest.items = [database, *self.items[place:]]
        rest.database, rest.scripts, self.scripts = self.database, self.scripts, 0
        del self.items[place:]
        rest.memory = _memory_of(rest.items)  # the other writes behind a script run on the draft
        self.deferred_replies, rest.deferred_replies = _unlogged(self.items), _unlogged(rest.items)
        for owner, count in zip(self.owners, self.counts, strict=True):
            if count > replies:
                rest.owners.append(owner)
                rest.counts.append(count - replies)
                if owner.batch is self:
                    owner.batch = rest
            replies = max(0, replies - count)
        left = sum(rest.counts)
        while left:
            taken = min(left, self.counts[-1])
            self.counts[-1] -= taken
            left -= taken
            if not self.counts[-1]:
                del self.counts[-1], self.owners[-1]
        return rest


def _unlogged(program: list[Any]) -> int:
    """Return the number of items that are not logged unchanged."""
    return sum(type(item) is not int and (type(item) is not list or item[0] == b"EXEC") for item in program)


def _memory_of(items: list[Any]) -> int:
    """Return the bytes that the writes among some items may add, by the sizes of their requests."""
    return sum(
        _memory_of(item[2]) if item[0] == b"EXEC" else cost_of_request(find(item), item).memory
        for item in items
        if type(item) is list and item[0] in TABLE
    )


def _logged(item: Any) -> codec.Item | codec.Encoded | None:
    """Return an item as it is logged, or None. Deferred replies are left out."""
    if type(item) is list and item[0] == b"EXEC":
        return [item[0], item[1], [each for each in item[2] if type(each) in (list, int)]]
    if type(item) is DeferredReply:
        return None
    if type(item) is Outcome:
        return codec.Encoded(item.logged) if item.logged else None
    return item  # type: ignore[no-any-return]


class Decision(Protocol):
    """WATCH check: decides whether a transaction is executed."""

    def refusal(self) -> Reply | None:
        """Return the reply to a transaction that must not be executed, else None.

        It is called once, after all earlier entries are applied.
        """


class Log(Protocol):
    """What proposals need of the log."""

    @property
    def next_index(self) -> int | None:
        """Index of the next entry; None while the log has entries that are not applied."""

    def append(self, data: bytes) -> Entry:
        """Append an entry to the log. Raises NotAvailable or Overloaded."""

    def confirm(self, confirmed: Callable[[NotAvailable | None], None]) -> None:
        """Call `confirmed` once the state is known to be current, perhaps at once, or with an error."""


class Runner(Protocol):
    """Script runner (`server.script_runner`)."""

    @property
    def is_free(self) -> bool:
        """Whether a script may run now. If not, the runner wakes the node once one may."""

    def draft(self, stamp_ms: int, entry: int) -> Draft:
        """Return a draft of the state for the scripts of one entry."""

    def replay(self, draft: Draft, database: int, item: Any) -> None:
        """Apply a write to the draft, because scripts behind it must see its result."""

    def run(self, request: ScriptRequest, draft: Draft, database: int) -> Outcome | None:
        """Run a script. Return None if it takes too long; the draft is invalid then."""

    def begin(
        self, request: ScriptRequest, draft: Draft, database: int, done: Callable[[Outcome], None]
    ) -> None:
        """Start a script in a thread, and call `done` at its end."""

    def deliver(self, outcome: Outcome) -> Reply:
        """Return the reply to a script whose effects are committed."""

    @property
    def has_blocked_clients(self) -> bool:
        """Whether clients are blocked on keys."""

    def follow(self, effects: list[Any]) -> None:
        """Add attempts to the open batch, for clients that are blocked on keys which these effects fill."""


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
        """Closed batches before `open_batch`, oldest first. They are not proposed yet."""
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
        if len(owners) == batch.effects:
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
        """Add effects of this node. They come first if possible, so that the commands can run in bulk."""
        batch = self.open_batch
        if batch.scripts or batch.decision is not None or batch.effects:
            self.write(owner, [effects], 0)
            self.open_batch.name = None  # `write` may have begun another batch
            return
        batch.items.insert(0, effects)
        batch.owners.insert(0, owner)
        batch.counts.insert(0, 1)
        batch.effects = 1
        owner.batch = batch
        owner.pending += 1

    def write_ahead(self, owner: ReplyReceiver, effects: list[Any]) -> None:
        """Add effects of this node in a batch of their own, ahead of a script that is being postponed.

        No WATCH check of the overtaken batches is made yet, because they arrived behind a script.
        """
        self._ahead = Batch()
        self._ahead.items.append(effects)
        self._ahead.expect_replies(owner, 1)

    def unresolved(self) -> list[Batch]:
        """Return the batches without an outcome, oldest first."""
        return [batch for batch in (*self._queue, *self.closed, self.open_batch) if batch.replies is None]

    def close_batch(self) -> None:
        """Close the open batch, so that the next command begins another entry."""
        if self.open_batch.items:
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
        return any(_may_touch(item, keys) for batch in batches for item in batch.items)

    def keys_in_flight(self, keys: set[bytes]) -> set[bytes]:
        """Return those of `keys` that a command in an unresolved batch names, in any database."""
        found: set[bytes] = set()
        for batch in (*self._queue, *self.closed, self.open_batch):
            if batch.replies is not None:
                continue
            row = None if batch.name is None else TABLE.get(batch.name)
            if row is not None and row.keys == ONE_KEY:
                items = batch.items[batch.effects :]
                found |= keys.intersection([item[1] for item in items if type(item) is list])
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
        """Return whether the newest batch of `owner` is not proposed yet, so that a read may join it."""
        return owner.batch is not None and owner.batch.index == 0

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
        """Cancel a write, unless its batch is already proposed or rejected."""
        batch = owner.batch
        if batch is None or batch.index or batch.replies is not None:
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
        last = self.open_batch
        self.closed = [last, *(Batch() for _ in range(2 * len(last.items) // PURGE_MAX))]
        for batch in self.closed[1:]:
            batch.ticks = True
        self.open_batch = Batch()

    def propose(self, stamp_ms: int, log: Log) -> None:
        """Propose all waiting batches. If the log rejects one, its clients get the error."""
        while self.waiting:
            batch = self.closed[0] if self.closed else self.open_batch
            is_plain = not batch.deferred_replies and batch.decision is None and batch.fate is GATHERED
            if not (is_plain or self._is_ready(batch, stamp_ms, log)):
                return
            if self.closed:
                del self.closed[0]
            else:
                self.open_batch = Batch()
            if batch.fate is CONFIRMED:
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
                batch.index, batch.term = entry.index, entry.term
                batch.began_ms = self.stats.now_ms
                self.stats.proposals += 1
                self.stats.batches.add(len(batch.items))

    # -- scripts

    def _is_ready(self, batch: Batch, stamp_ms: int, log: Log) -> bool:
        """Make the WATCH check and run the scripts. Return False if the batch has to wait."""
        if batch.fate is WAITS:
            return False
        if batch.scripts and not self._runner().is_free:
            return False
        if batch.decision is not None or batch.scripts:
            index = log.next_index
            if index is None:
                return False
            if batch.decision is not None:
                _decide(batch)
            if batch.scripts and not self._run_scripts(batch, stamp_ms, index):
                return False
        if batch.fate is CONFIRMED or batch.changes_something:
            return True
        if log.next_index is None:  # its reads must see the entries in flight
            return False
        batch.stamp_ms = batch.stamp_ms or stamp_ms
        reads = any(type(item) is DeferredReply for item in batch.items)
        if reads and self._machine.keyspace.may_have_unlogged_expiry(batch.stamp_ms):
            batch.ticks = True  # the entry's timestamp decides which keys have expired for the reads
            return True
        batch.fate = WAITS
        # Later reads must not join this batch, because the round may have begun before them.
        batch.index = max(1, self._machine.applied)
        if batch is self.open_batch:
            self.closed.append(batch)
            self.open_batch = Batch()

        def confirmed(error: NotAvailable | None) -> None:
            batch.fate = CONFIRMED
            if error is not None:  # the scripts changed nothing, so their clients may get the error
                batch.items = [
                    DeferredReply(item.request.connection, None, error) if type(item) is Outcome else item
                    for item in batch.items
                ]

        log.confirm(confirmed)
        return batch.fate is CONFIRMED

    def _run_scripts(self, batch: Batch, stamp_ms: int, index: int) -> bool:
        """Run the scripts of a batch. Return False if one of them runs in a thread."""
        draft = self._runner().draft(stamp_ms, index)
        batch.stamp_ms = stamp_ms
        try:
            return self._run_on(draft, batch)
        finally:
            if draft.is_exact and {*map(type, batch.items)} <= {Outcome, int}:
                batch.draft = draft
            else:
                draft.close()

    def _run_on(self, draft: Draft, batch: Batch) -> bool:
        """Run the scripts of a batch in order. Each sees the result of all items before it.

        Return False if one of them runs in a thread. The items after a slow script, after many effects,
        or after the runner's time budget, move to a new batch.
        """
        runner = self._runner()
        database = place = size = 0
        is_unused = True
        while batch.scripts:
            item = batch.items[place]
            if type(item) is int:
                database = item
            elif type(item) is ScriptRequest:
                outcome = runner.run(item, draft, database)
                if outcome is None or outcome.waits:
                    if outcome is None and is_unused:
                        again = runner.draft(draft.now_ms, draft.applied_index)
                        self._begin_run(batch, place, database, again)
                        return False
                    draft.is_exact = False
                    self._split(batch, place, database)
                    break
                is_unused = False
                draft.is_exact = draft.is_exact and outcome.is_exact
                size += len(outcome.logged)
                self._has_run(runner, batch, place, database, outcome)
                # A transaction may choose other random elements when it is applied than in its trial.
                is_unsure = outcome.is_void or (outcome.was_trial and item.args[0] == b"EXEC")
                if batch.scripts and (is_unsure or size > ENTRY_BYTES or not runner.is_free):
                    self._split(batch, place + 1, database)
                    break
            elif type(item) is list:
                runner.replay(draft, database, item)
                is_unused = False
            place += 1
        batch.ticks |= draft.met_unlogged_expiry
        return True

    def _begin_run(self, batch: Batch, place: int, database: int, draft: Draft) -> None:
        """Start the script at `place`, the first of its batch, in a thread."""

        def done(outcome: Outcome) -> None:
            draft.close()
            if batch.replies is not None:
                return  # this node has lost leadership: the client already knows that nothing was done
            batch.ticks |= draft.met_unlogged_expiry
            if not outcome.waits:
                self._has_run(self._runner(), batch, place, database, outcome)
            if outcome.waits:
                self._split(batch, place, database)
            elif len(batch.items) > place + 1:
                self._split(batch, place + 1, database)
            elif batch is self.open_batch:  # a later script would not see the effects of this one
                self.close_batch()
            batch.fate = GATHERED

        batch.fate = WAITS
        self._runner().begin(batch.items[place], draft, database, done)

    def _has_run(self, runner: Runner, batch: Batch, place: int, database: int, outcome: Outcome) -> None:
        """Replace a script by its outcome, and insert the attempts of blocked clients after it."""
        batch.items[place] = outcome
        batch.scripts -= 1
        if outcome.was_trial:
            batch.items[place] = args = outcome.request.args
            batch.deferred_replies -= args[0] != b"EXEC"
        if not outcome.logged or not runner.has_blocked_clients:
            return
        outer, self.open_batch = self.open_batch, Batch()
        runner.follow(outcome.effects)
        attempts, self.open_batch = self.open_batch, outer
        if attempts.items:
            batch.insert(place, database, attempts)

    def _split(self, batch: Batch, place: int, database: int) -> None:
        """Move the items from `place` on to the next batch."""
        rest = batch.split(place, database)
        if batch is self.open_batch:
            self.closed.append(batch)
            self.open_batch = rest
        else:
            self.closed.insert(1, rest)
        if self._ahead is not None:
            self.closed.insert(1, self._ahead)
            self._ahead = None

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
        if item.logged and not self._merges():
            keyspace = self._machine.keyspace
            apply_effects(keyspace.database(0), [EFFECTS, item.effects], keyspace.now_ms)
        return self._runner().deliver(item)

    def _merges(self) -> bool:
        """Return whether the draft has brought all changes of the batch that is being applied."""
        batch = self._running
        if batch is None or batch.draft is None:
            return False
        if batch.draft.is_merged or batch.draft.merge():
            return True
        batch.drop_draft()
        return False

    def _take(self) -> list[Batch]:
        """Remove and return the batches that are not proposed yet, oldest first."""
        batches = [batch for batch in (*self.closed, self.open_batch) if batch.ticks or batch.items]
        self.closed = []
        self.open_batch = Batch()
        return batches

    def refuse(self, error: NotAvailable) -> None:
        """Reject all batches that are not proposed yet, because this node does not lead."""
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
        command_usage.ours = False
        self._machine.apply(entry)
        command_usage.ours = True

    def _fail(self, batch: Batch, error: ReplyError) -> None:
        """Resolve a batch that was not applied. Deferred replies may differ from `error`."""
        if batch.decision is not None:
            _decide(batch)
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
            batch.drop_draft()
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
            batch.drop_draft()  # this node may get its state from another one before the entry is committed
        self._orphaned = bool(self._queue)

    def expire(self, now: float) -> None:
        """Resolve the batches whose deadline has passed as OutcomeUnknown."""
        if self._orphaned:
            for batch in self._queue:
                if batch.replies is None and batch.deadline <= now:
                    self._fail(batch, OutcomeUnknown(UNKNOWN))
            self._deliver_replies()


def _decide(batch: Batch) -> None:
    """Make the WATCH check. Replace a transaction that must not be executed by its reply."""
    assert batch.decision is not None
    refusal = batch.decision.refusal()
    batch.decision = None
    if refusal is not None:
        place = next(place for place, item in enumerate(batch.items) if type(item) is not int)
        batch.scripts -= type(batch.items[place]) is ScriptRequest
        batch.items[place] = DeferredReply(batch.owners[0], None, refusal)


def named_keys(item: Any) -> Iterator[bytes]:
    """Yield the keys that an item names. Scripts name theirs as arguments."""
    if type(item) is ScriptRequest:
        item = item.args
    if type(item) is Outcome:
        item = [EFFECTS, item.effects]
    if type(item) is not list:
        return
    if item[0] in (b"EXEC", EFFECTS):
        for each in item[-1]:
            yield from named_keys(each)
    elif item[0] in EVICTIONS:
        yield from item[1:]
    elif item[0].upper() in TABLE:
        yield from find(item).key_args(item)


def _may_touch(item: Any, keys: set[bytes]) -> bool:
    """Return whether an item may change one of these keys. A deferred reply changes nothing."""
    if type(item) is Outcome:
        return any(_may_touch(each, keys) for each in item.effects)
    if type(item) is list and item[0] == EFFECTS:
        return any(_may_touch(each, keys) for each in item[1])
    if type(item) is list and item[0] in EVICTIONS:
        return not keys.isdisjoint(item[1:])
    if type(item) is list and item[0] not in TABLE:  # the text of a script or a library
        return False
    if type(item) is not list:
        return type(item) is ScriptRequest
    if item[0] == b"EXEC":
        return any(_may_touch(each, keys) for each in item[2])
    row = find(item)
    if "scripting" in row.acl_categories or ("movablekeys" in row.flags and row.find_keys is None):
        return True
    named = row.key_args(item)
    return not named or not keys.isdisjoint(named)
