"""Admission: decides by its estimated cost whether a request may run (docs/decisions/0030-costs.md).

A write is estimated when it arrives, with upper bounds for what the writes in flight add to its keys. If that
estimate is within the limits, the write joins the open batch, and the batch is charged with it. Otherwise it
goes the way of scripts: it runs on a draft once all earlier entries are applied, where a `WriteMeter` sees
the exact sizes. There it is refused, or waits for an eviction, or is logged as it is.

So every refusal happens before the log, and applying an entry depends on no limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ironkv.commands.costs.meter import DELETING_NS, Limits, TooCostly
from ironkv.commands.costs.model import FREE, Cost, Growths, Sizes, cost_of_request, cost_of_state
from ironkv.commands.scripting.effects import EFFECTS, EVICTIONS
from ironkv.commands.table import WRITE, Args, Command, find
from ironkv.errors import MACHINE_IS_FULL, OUT_OF_MEMORY, NoRoom
from ironkv.keyspace.keyspace import Keyspace
from ironkv.replication.deferred_reply import Outcome, ReplyReceiver, ScriptRequest
from ironkv.server.replica import Replica, Room

if TYPE_CHECKING:
    from ironkv.replication.batch import Batch
    from ironkv.replication.proposals import Proposals

ENTRY_WORK_NS: Final = 100_000_000
"""Estimated work at which a batch is closed, and at which a client's next costly request waits for it."""
TRIALS_MAX: Final = 16
"""Number of a client's requests with an unknown cost at which its next costly request waits for them."""
CREDIT_MAX: Final = 32 << 20
"""Maximum bytes that are admitted between two measurements of the memory."""
RESERVED_MIN: Final = 8 << 20
"""Minimum bytes that are evicted ahead for a run, beyond its present need. So it seldom begins again."""

Commands = Sequence[tuple[Command, Args, int]]
"""Commands of one request, each with the index of its database."""


class Admission:
    """Limits of work and memory for the requests of this node's clients."""

    __slots__ = ("_granted", "_is_fresh", "_keyspace", "_proposals", "_room", "_server", "credit", "limits")

    def __init__(self, server: Replica, proposals: Proposals, keyspace: Keyspace) -> None:
        self._server = server
        self._proposals = proposals
        self._keyspace = keyspace
        self.limits = Limits()
        self.credit = 0
        """Bytes that writes may add before the next measurement. Those without an estimate need no more."""
        self._granted = 0
        """Value of `credit` at the last measurement."""
        self._is_fresh = False
        """Whether there was a measurement since the last call of `forget`."""
        self._room = Room(0, 0, 0, 0)
        """Room at the last measurement, without what the writes in flight were charged with."""

    def forget(self) -> None:
        """Make the next write measure the memory. A script in a thread keeps the room that it has."""
        self.credit, self._granted, self._is_fresh = 0, self._granted - self.credit, False

    def _measure(self) -> None:
        room = self._server.memory_room(self._granted - self.credit)
        self._is_fresh = True
        charged = sum(batch.memory for batch in self._proposals.unresolved())
        self._room = room._replace(data=room.data - charged, machine=room.machine - charged)
        # A write without an estimate needs three further copies of its request, and takes about 10 ns a byte.
        free = min(self._room.data, self._room.machine // 4, self.limits.write_ns // 10)
        self.credit = self._granted = max(0, min(free, room.unnoticed, CREDIT_MAX))

    def has_credit(self, memory: int) -> bool:
        """Return whether writes without an estimate may add `memory` bytes. If not, ask `estimate`."""
        if memory > self.credit and (self.credit < self._granted or not self._is_fresh):
            self._measure()
        return memory <= self.credit

    def fits(self, cost: Cost, promised: int = 0) -> bool:
        """Return whether the last measurement leaves room for a cost. `promised` bytes of data always fit."""
        spent = self._granted - self.credit
        return (
            cost.memory <= max(self._room.data - spent, promised)
            and cost.memory + cost.scratch <= self._room.machine - spent
        )

    def machine_holds(self, cost: Cost) -> bool:
        """Return whether the machine has the memory for a cost, whatever `limits.maxmemory` says."""
        needed = cost.memory + cost.scratch
        if needed <= max(self.credit, 0):
            return True
        self._measure()
        return needed <= self._room.machine

    # -- when a request arrives

    def estimate(self, commands: Commands) -> Cost | TooCostly | None:
        """Return the cost of writes, or of a transaction, that may join the open batch.

        Return the error if they are certainly too costly, and None if they must run on a draft.
        """
        total, unlimited_ns, is_exact = FREE, 0, True
        copies = 0  # a reply may hold each copy of a string until the whole entry is applied
        own, earlier = Growths(), None
        for row, args, index in commands:
            if row.route is WRITE:
                total += cost_of_request(row, args)
            if row.cost is not None and (row.costs_when is None or row.costs_when(args)):
                earlier = earlier or [*self._in_flight(), own]
                sizes = Sizes(self._keyspace.database(index), self.limits.write_ns, earlier)
                cost = cost_of_state(row, sizes, args)
                copies += cost.scratch
                if row.route is not WRITE:  # it is checked when it runs
                    unlimited_ns += min(cost.work, ENTRY_WORK_NS)
                elif row.deletes:
                    unlimited_ns += cost.work
                elif cost.memory and self._proposals.open_batch.scripts:
                    return None  # the batch may be split, and only a run is charged in the right part then
                else:
                    total, is_exact = total + cost, is_exact and sizes.is_exact
            if total.work > self.limits.write_ns:
                return TooCostly("write", total.work, self.limits.write_ns) if is_exact else None
            if len(commands) > 1 and row.route is WRITE:
                own.add(row, args)
        if len(commands) > 1 and unlimited_ns > max(self.limits.write_ns, DELETING_NS):
            return None
        if len(commands) > 1:
            total += Cost(0, 0, copies)
        if total.memory + total.scratch > self.credit:
            if self.credit < self._granted or not (self._is_fresh and self.fits(total)):
                self._measure()
            if not self.fits(total):
                return None
        # A byte of the copies counts as a nanosecond, so that they also close the batch.
        return total + Cost(min(max(unlimited_ns, copies - total.work), ENTRY_WORK_NS))

    def work_of_deferred(self, row: Command, args: Args, index: int) -> int:
        """Return the nanoseconds that a read may take behind the writes in flight."""
        if row.cost is None or (row.costs_when is not None and not row.costs_when(args)):
            return 0
        sizes = Sizes(self._keyspace.database(index), ENTRY_WORK_NS, self._in_flight())
        cost = cost_of_state(row, sizes, args)
        return max(cost.work, cost.scratch)

    def charge(self, owner: ReplyReceiver, cost: Cost, *, may_close: bool = True) -> None:
        """Charge the newest batch of `owner`, which a request with this cost has just joined."""
        batch = owner.batch
        assert batch is not None
        batch.work += cost.work
        batch.memory += cost.memory
        self.credit -= cost.memory
        if may_close and batch.work >= ENTRY_WORK_NS and batch is self._proposals.open_batch:
            self._proposals.close_batch()

    def charge_trial(self, owner: ReplyReceiver) -> None:
        """Charge the newest batch of `owner` for a request whose cost only a draft will show."""
        self.charge(owner, Cost(ENTRY_WORK_NS // TRIALS_MAX), may_close=False)

    def must_wait(self, owner: ReplyReceiver, work_ns: int = 0) -> bool:
        """Return whether a client's costly request waits for its earlier ones, so that others get turns."""
        if not owner.pending:
            return False
        # The newest batch is not enough: a cheap request behind a costly one begins another.
        batches = [batch for batch in self._proposals.unresolved() if batch.work]
        if work_ns + sum(batch.work for batch in batches) < ENTRY_WORK_NS:
            return False
        return work_ns + sum(batch.work for batch in batches if owner in batch.owners) >= ENTRY_WORK_NS

    def _in_flight(self) -> list[Growths]:
        return [_growths_of(batch) for batch in self._proposals.unresolved() if batch.items]

    # -- when it runs on a draft

    def before_run(self, request: ScriptRequest) -> bool | NoRoom:
        """Return whether a request may run now, or its error. If not, an eviction has gone ahead of it."""
        needs = request.needs
        if needs is None:
            if self.credit < self._granted // 2 or not self._is_fresh:
                self._measure()
            return True
        self._measure()
        if needs.memory + needs.scratch > self._room.machine:
            return MACHINE_IS_FULL
        room = request.room = max(self._room.data, request.room)
        possible = self._room.data + self._room.evictable
        may_need_more = request.row.runs_lua or request.row.name == "EXEC"
        wanted = min(needs.memory + may_need_more * max(needs.memory // 4, RESERVED_MIN), possible)
        if needs.memory <= wanted > room and (freed := self._server.make_room(wanted - room, request)):
            request.room += freed
            return False
        return needs.memory <= room or OUT_OF_MEMORY

    def after_run(self, memory: int) -> None:
        """Charge the batch that is being prepared with the memory of a run."""
        for batch in self._proposals.closed[:1]:  # none if this node has lost leadership meanwhile
            batch.memory += memory
        self.credit -= memory


def _growths_of(batch: Batch) -> Growths:
    """Return what the items of a batch may add. Each item is examined once, and only if an estimate asks."""
    if batch.growths is None:
        batch.growths = Growths()
    for item in batch.items[batch.examined :]:
        _add(batch.growths, item)
    batch.examined = len(batch.items)
    return batch.growths


def _add(growths: Growths, item: object) -> None:
    if type(item) is Outcome:
        item = item.request
    if type(item) is ScriptRequest:
        item = item.args
    if type(item) is not list or growths.is_unknown:
        return
    if item[0] == b"EXEC":
        for each in item[2]:
            _add(growths, each)
    elif item[0] == EFFECTS:
        growths.is_unknown = any(type(each) is list and each[0] not in EVICTIONS for each in item[1])
    else:
        growths.add(find(item), item)
