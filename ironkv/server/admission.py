"""Admission: decides whether a write may join a batch (docs/decisions/0062-trials.md).

Admission looks only at the request, never at the values of its keys. It checks the arguments, and charges the
batch with what follows from their size. A write that is not `+plain` also marks the batch for a trial, which
measures the rest of its cost (`server.trials`). A write whose arguments may not fit into the memory is tried
alone. There it is refused, or waits for an eviction, or is logged as it is.

The request loop, its shortcut and EXEC all ask `Admission`. A script's `redis.call` has a draft already, and
uses the same rules there: `Command.is_refused_for`, `Command.verify` and a meter from `new_meter`.

What the leader logs by itself, such as a step of a move or a session, goes through `Admission.submit`. By
default such effects must be small, and need room as a write does.

So every refusal happens before the log, and applying an entry depends on no limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from itertools import chain
from typing import Any, Final, NamedTuple, Protocol

from ironkv.errors import (
    MACHINE_IS_FULL,
    OUT_OF_MEMORY,
    CommandError,
    NoRoom,
    NotAvailable,
    ReplyError,
    internal_error,
)
from ironkv.replication.batch import Batch, ReplyReceiver
from ironkv.replication.events import Event
from ironkv.replication.group import Group
from ironkv.server.cooldown import Cooldown
from ironkv.server.extension_point import ExtensionPoint
from ironkv.state.commands.costs.meter import HELD_FREE, READS_ESTIMATED_NS, Limits, TooCostly
from ironkv.state.commands.costs.model import FREE, WORD_BYTES, Cost, Sizes, cost_of_request, cost_of_state
from ironkv.state.commands.costs.write_meter import WriteMeter, refusal_for_length
from ironkv.state.commands.table import LONG_REQUEST, WRITE, Args, Command
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.items import Effects, cost_of_size

ENTRY_WORK_NS: Final = 100_000_000
"""Work at which a batch is closed, and at which a client's next costly request waits for it."""
TRIALS_MAX: Final = 256
"""Number of a client's writes that wait for their trial at which its next costly request waits for them."""
ALONE_MAX: Final = 16
"""Limit in place of `TRIALS_MAX` for writes that may lack room, each of which may need its own entry."""
REPLY_BYTE_NS: Final = 8
"""Work that a byte of a deferred reply counts as, so that a batch holds some 12 MB of them at most."""
CREDIT_MAX: Final = 32 << 20
"""Maximum bytes that are admitted between two measurements of the memory."""
RESERVED_MIN: Final = 8 << 20
"""Minimum bytes that are evicted ahead for a run, beyond its present need. So it seldom begins again."""
LARGE_BYTES: Final = 1 << 20
"""Bytes of a request above which it needs free memory even if it adds no data."""
EFFECTS_MAX: Final = 16 << 20
"""Maximum bytes of effects that the leader logs by itself, unless their submitter has another bound."""

Commands = Sequence[tuple[Command, Args, int]]
"""Commands of one request, each with the index of its database."""


class MemoryRoom(NamedTuple):
    """Bytes that writes may add to the memory of the leader."""

    data: int
    """Up to `maxmemory` and the margin above it."""
    machine: int
    """Up to what the machine or the container can hold."""
    unnoticed: int
    """Up to the point at which `Admission.no_room` must be checked again."""
    evictable: int
    """Further bytes of `data` if all keys were evicted; 0 without an eviction policy."""


class MemoryGauge(Protocol):
    """What admission needs to know of the memory (`features.memory`)."""

    def refusal(self) -> NotAvailable | None:
        """Return the error for commands that add data if the disk or the memory is full, else None."""

    def recheck(self) -> None:
        """Renew `no_room` because a write is about to be refused. Some memory may have been freed."""

    def room(self, admitted: int) -> MemoryRoom:
        """Measure the memory, and renew `no_room`. Writes of `admitted` bytes came since the last call."""

    def process_bytes(self) -> int:
        """Return the present size of the process, in some microseconds."""

    def room_for_import(self, *, is_frozen: bool, transient: int = 0) -> int:
        """Return the bytes that the keys of a move may add (`RoomForWrites.room_for_import`)."""

    def free_at_once(self) -> bool:
        """Free deleted data now if `room` has held back bytes for that data. Return whether it has."""

    def make_room(self, size: int, spared: set[bytes]) -> int:
        """Evict about `size` bytes, but none of these keys, ahead of a run. Return the bytes, 0 if none."""


class Surcharge(Protocol):
    """Cost that a module adds to the writes of other commands, and that no trial would show.

    For example, a change feed copies the value of each SET into a stream, but only when the entry is applied.
    Without a surcharge, a pipeline of small writes could take every replica far beyond `maxmemory`. A module
    calls `Admission.add_surcharge` only while it has such a cost, so that other clusters pay nothing.
    """

    def bound(self, command: Command, requests: Sequence[Args]) -> Cost:
        """Return an upper bound for requests of one write, from their arguments alone."""

    def on_draft(self, draft: Keyspace, effects: Sequence[Any]) -> Iterable[Cost]:
        """Yield the cost of writes that have run on a draft, in small steps. Any thread may call this.

        `effects` has the writes, and before them the indexes of their databases.
        """


class Undecided(Enum):
    """Verdict on a write that can be neither logged nor refused yet."""

    WAIT = "wait"
    """It must be admitted again, alone, after the earlier writes of its client."""
    AS_SCRIPT = "as a script"
    """It must run on a draft, and the log gets its effects."""
    LACKS_ROOM = "lacks room"
    """It may not fit into the memory, so it must be tried alone (`server.trials.WaitsForRoom`)."""


class Need(Enum):
    """What effects of the leader itself need before they are logged."""

    ROOM = "room"
    """Room for data, as a write that adds some: on the disk, below `maxmemory` and in the machine."""
    MACHINE = "machine"
    """Memory of the machine, whatever `maxmemory` says. This is for state that a full node must take, too."""
    NOTHING = "nothing"
    """They free something, or end what others wait for. They are never refused, so they must be small."""


class Invalid(NamedTuple):
    """Verdict on a write with wrong arguments."""

    error: CommandError


class Shortage:
    """Memory for which a run on a draft has lacked room."""

    __slots__ = ("cost", "promised")

    def __init__(self, cost: Cost, promised: int) -> None:
        self.cost = cost
        self.promised = promised
        """Bytes for which the leader has made room since."""


class Admission:
    """Limits of work and memory for the requests of this node's clients."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._proposals = group.proposals
        self._keyspace = group.keyspace
        self.no_room: NotAvailable | None = None
        """Error for commands that add data while the disk or the leader's memory is full, otherwise None."""
        self.memory = ExtensionPoint[MemoryGauge]("Admission.memory")
        self.limits = Limits()
        self.cooldown = Cooldown(group, self.limits)
        self.is_checking = False
        """Whether a write is being checked, which may take as long as the write itself."""
        self._trial_ns = ENTRY_WORK_NS // TRIALS_MAX
        """Work with which a request is charged that waits for its trial (`note_trial`)."""
        self._granted = 0
        """Value of `Proposals.credit` at the last measurement."""
        self._is_fresh = False
        """Whether there was a measurement since the last call of `forget`."""
        self._room = MemoryRoom(0, 0, 0, 0)
        """Room at the last measurement, without what the writes in flight were charged with."""
        self.surcharges: tuple[Surcharge, ...] = ()
        self.entry_ended: Event[[Batch, Command, Args]] = Event()
        """A command with the trait `ends_entry` has joined a batch. Later writes will meet its rules."""

    def add_surcharge(self, surcharge: Surcharge) -> None:
        """Begin to ask a surcharge about every write, unless it is asked already."""
        if surcharge not in self.surcharges:
            self.surcharges += (surcharge,)

    def remove_surcharge(self, surcharge: Surcharge) -> None:
        """Stop asking a surcharge. It may call this while it is being asked."""
        self.surcharges = tuple(each for each in self.surcharges if each is not surcharge)

    def forget(self) -> None:
        """Make the next write measure the memory. A script in a thread keeps the room that it has."""
        self._granted -= self._proposals.credit
        self._proposals.credit = 0
        self._is_fresh = False

    def renew_no_room(self) -> None:
        """Refuse commands that add data while the disk or the memory is full, or accept them again."""
        self.no_room = self.memory.current.refusal()

    def limit_replies(self, size: int) -> None:
        """Refuse reads whose reply would exceed `size` bytes."""
        self.limits.reply_bytes = size

    def count_as_used(self, size: int) -> None:
        """Count `size` bytes of memory as used until the next measurement, although no batch has them."""
        self._proposals.credit -= size

    def _measure(self) -> None:
        room = self.memory.current.room(self._granted - self._proposals.credit)
        self._is_fresh = True
        charged = sum(batch.memory for batch in self._proposals.unresolved())
        self._room = room._replace(data=room.data - charged, machine=room.machine - charged)
        # A write needs three further copies of its request, and takes about 10 ns a byte.
        free = min(self._room.data, self._room.machine // 4, self.limits.write_ns // 10)
        self._proposals.credit = self._granted = max(0, min(free, room.unnoticed, CREDIT_MAX))

    @property
    def limits_data(self) -> bool:
        """Whether `maxmemory` is set."""
        return self._group.settings.limits.maxmemory > 0

    def process_bytes(self) -> int:
        """Return the present size of the process."""
        return self.memory.current.process_bytes()

    def fits(self, cost: Cost, promised: int = 0) -> bool:
        """Return whether the last measurement leaves room for a cost. `promised` bytes of data always fit."""
        spent = self._granted - self._proposals.credit
        return (
            cost.memory <= max(self._room.data - spent, promised)
            and cost.memory + cost.scratch <= self._room.machine - spent
        )

    def machine_holds(self, cost: Cost) -> bool:
        """Return whether the machine has the memory for a cost, whatever `limits.maxmemory` says."""
        needed = cost.memory + cost.scratch
        if needed <= max(self._proposals.credit, 0):
            return True
        self._measure()
        return needed <= self._room.machine

    # -- when a request arrives

    def admit(
        self, owner: ReplyReceiver, command: Command, requests: list[Args], index: int
    ) -> Cost | Undecided | Invalid | ReplyError:
        """Decide about requests of one write for database `index`. With a cost, they may be logged now."""
        if self.no_room is not None and command.adds_data:
            if owner.pending:  # its earlier writes may free memory
                return Undecided.WAIT
            if (error := self.refusal_for_room(command)) is not None:
                return error
        if (refusal := self._refusal_of_arguments(command, requests)) is not None:
            return refusal
        if command.runs_on_leader or command.uses_index:
            return Undecided.AS_SCRIPT
        cost = self._cost_of(command, requests)
        if cost.work and self.must_wait(owner):
            return Undecided.WAIT
        if cost.work < ENTRY_WORK_NS and (cost.memory <= self._proposals.credit or self._has_credit(cost)):
            return cost
        if len(requests) > 1:
            return Undecided.WAIT
        verdict = self.estimate([(command, requests[0], index)])
        return Undecided.LACKS_ROOM if verdict is None else verdict

    def _refusal_of_arguments(self, command: Command, requests: list[Args]) -> Invalid | NoRoom | None:
        is_large = not command.adds_data and sum(map(len, requests[0])) > LARGE_BYTES
        if is_large and not self.holds_copies([(command, requests[0])]):
            return MACHINE_IS_FULL
        if command.is_checked:
            unchecked_size = command.unchecked_size
            for args in requests:
                if len(args) != unchecked_size and (complaint := self.complaint(command, args)):
                    return Invalid(complaint)
        return None

    def _cost_of(self, command: Command, requests: list[Args]) -> Cost:
        """Return the charge for requests of one write. Short plain ones have no work, so they never wait."""
        count = len(requests)
        words = requests[0] if count == 1 else [*chain.from_iterable(requests)]
        longest = len(words) if count == 1 else max(map(len, requests))
        work = command.word_ns * len(words) if longest >= command.estimated_from else 0
        memory = 0
        if command.adds_data:
            memory = sum(map(len, words)) + WORD_BYTES * len(words) + command.key_bytes * count
        needs_trial = longest >= command.tried_from and any(map(command.needs_trial, requests))
        if needs_trial:
            work += count * self._trial_ns
        cost = Cost(work, memory, 0, needs_trial)
        for surcharge in self.surcharges:
            cost += surcharge.bound(command, requests)
        return cost

    def _has_credit(self, cost: Cost) -> bool:
        """Return whether a cost that exceeds the credit needs no memory, or fits after a new measurement."""
        if cost.memory and (self._proposals.credit < self._granted or not self._is_fresh):
            self._measure()
        return cost.memory <= max(self._proposals.credit, 0)

    def end_entry(self, owner: ReplyReceiver, command: Command, args: Args) -> None:
        """Close the batch that a command with the trait `ends_entry` has just joined."""
        assert owner.batch is not None
        self.entry_ended(owner.batch, command, args)
        self._proposals.close_batch()

    def holds_copies(self, requests: Sequence[tuple[Command, Args]]) -> bool:
        """Return whether the machine has room for the copies that logging makes of writes that add no data.

        No charge covers these, but each node needs them for an EXPIRE of a huge name, too. Deletes do not
        count, because they must work on a full node.
        """
        size = sum(
            sum(map(len, args))
            for command, args in requests
            if command.route is WRITE and not (command.adds_data or command.deletes)
        )
        return size <= LARGE_BYTES or self.machine_holds(Cost(0, 0, cost_of_size(size).scratch))

    def refusal_for_room(self, command: Command) -> NotAvailable | None:
        """Return the error for a command while the disk or the memory is full, or None."""
        no_room = self.confirmed_no_room() if command.adds_data else None
        return no_room if command.is_refused_for(no_room) else None

    def confirmed_no_room(self) -> NotAvailable | None:
        """Return `no_room` after checking that it still holds. There may be keys to evict again."""
        if self.no_room is not None:
            self.memory.current.recheck()
        return self.no_room

    def complaint(self, command: Command, args: Args) -> CommandError | None:
        """Return the error in the arguments of a write, or None."""
        if len(args) >= LONG_REQUEST and (refusal := self.refusal_for_length([(command, args)])) is not None:
            return refusal
        self.is_checking = True
        try:
            command.verify(args, self._keyspace)
        except CommandError as error:
            return error.as_reply()
        except Exception as error:
            return internal_error(command.lower_name, error)
        finally:
            self.is_checking = False
        return None

    def refusal_for_length(self, requests: Iterable[tuple[Command, Args]]) -> TooCostly | None:
        """Return the error if writes have too many arguments to be worth a check, or None."""
        return refusal_for_length(requests, self.limits.write_ns)

    def estimate(self, commands: Commands) -> Cost | ReplyError | None:
        """Return the charge for a write or a transaction that may join the open batch.

        Return the error if it is too costly already, and None if it must be tried alone.
        """
        cost = FREE
        needs_trial = False
        reads = []
        for command, args, index in commands:
            if command.route is WRITE:
                cost += cost_of_request(command, args)
                needs_trial = needs_trial or command.needs_trial(args)
                for surcharge in self.surcharges:
                    cost += surcharge.bound(command, [args])
            elif len(args) >= command.estimated_from:
                reads.append((command, args, index))
        if (
            cost.work > self.limits.write_ns
        ):  # a surcharge's bound may be far too high: a draft shows the cost
            return self.refusal_for_length((command, args) for command, args, _ in commands)
        reading = self._cost_of_reads(reads) if reads else FREE
        if reading.scratch > HELD_FREE and not self.machine_holds(reading):
            return MACHINE_IS_FULL
        if not self._has_room(cost):
            return None
        work = cost.work + min(reading.work, ENTRY_WORK_NS) + needs_trial * self._trial_ns
        return Cost(work, cost.memory, cost.scratch, needs_trial)

    def _cost_of_reads(self, reads: Commands) -> Cost:
        """Return the cost of a transaction's reads. All their replies stay in memory until it ends."""
        work = 0
        held = 0
        for command, args, index in reads:
            cost = cost_of_state(command, Sizes(self._keyspace.database(index), ENTRY_WORK_NS), args)
            work += cost.work
            held += cost.scratch
            if work > READS_ESTIMATED_NS:
                break
        return Cost(max(work, REPLY_BYTE_NS * held), 0, held)

    def _has_room(self, cost: Cost) -> bool:
        """Return whether there is room for a cost. This measures the memory if the credit is not enough."""
        if cost.memory + cost.scratch <= max(self._proposals.credit, 0):
            return True
        if self._proposals.credit < self._granted or not (self._is_fresh and self.fits(cost)):
            self._measure()
        return self.fits(cost)

    def estimate_deferred(self, command: Command, args: Args, index: int) -> int:
        """Return the nanoseconds with which a read is charged that joins a batch.

        The writes in front of it may enlarge its keys, so the read is checked against its limit when it runs.
        """
        cost = cost_of_state(command, Sizes(self._keyspace.database(index), ENTRY_WORK_NS), args)
        return max(cost.work, REPLY_BYTE_NS * cost.scratch)

    def charge_read(self, owner: ReplyReceiver, work_ns: int) -> None:
        """Charge the newest batch of `owner`, which a deferred read has just joined."""
        assert owner.batch is not None
        owner.batch.work += work_ns
        self.close_if_full()

    def close_if_full(self) -> None:
        """Close the open batch if it has been charged with enough work."""
        if self._proposals.open_batch.work >= ENTRY_WORK_NS:
            self._proposals.close_batch()

    @property
    def cost_on_draft(self) -> Cost:
        """Charge for a write that runs on a draft with a meter of its own. `after_run` adds its memory."""
        return Cost(ENTRY_WORK_NS // ALONE_MAX)

    def must_wait(self, owner: ReplyReceiver, work_ns: int = 0) -> bool:
        """Return whether a client's costly request waits for its earlier ones, so that others get turns."""
        if not owner.pending:
            return False
        # The newest batch is not enough: a cheap request behind a costly one begins another.
        batches = self._proposals.unresolved()
        total_ns = work_ns
        for batch in batches:
            total_ns += batch.work
        if total_ns < ENTRY_WORK_NS:
            return False
        own_ns = sum(batch.work for batch in batches if batch.work and owner in batch.owners)
        return work_ns + own_ns >= ENTRY_WORK_NS

    # -- effects of the leader itself

    def submit(
        self,
        owner: ReplyReceiver,
        effects: Effects,
        cost: Cost | None = None,
        *,
        need: Need = Need.ROOM,
        size_max: int | None = None,
    ) -> NoRoom | None:
        """Log effects, or return why they are not logged. `owner` gets a reply only in the first case.

        Without a `cost`, it follows from their size. `size_max` replaces `EFFECTS_MAX`.
        """
        size = effects.size
        if cost is None:
            cost = cost_of_size(size)
        if need is not Need.NOTHING:
            size_max = size_max or EFFECTS_MAX
            if size > size_max:
                return NoRoom(f"ERR an item of {size} bytes is too large for the log, which takes {size_max}")
            if (refusal := self._lack_of_room(cost, need)) is not None:
                return refusal
        self._group.submit_item(owner, effects, cost)
        self.close_if_full()
        return None

    def _lack_of_room(self, cost: Cost, need: Need) -> NoRoom | None:
        if need is Need.ROOM and (no_room := self.confirmed_no_room()) is not None:
            return NoRoom(str(no_room))
        if not self.machine_holds(cost):
            return MACHINE_IS_FULL
        # Beyond the credit, `machine_holds` has just measured the memory.
        if need is Need.ROOM and cost.memory > self._proposals.credit and not self.fits(cost):
            return OUT_OF_MEMORY
        return None

    # -- when it runs on a draft

    def new_meter(self, promised: int = 0, take_interruption: Callable[[], None] | None = None) -> WriteMeter:
        """Return a meter for writes on a draft. The leader has made room for `promised` bytes of data."""
        return WriteMeter(self.limits, self, promised, take_interruption=take_interruption)

    def note_trial(self, mean_ns: int) -> None:
        """Learn from the mean time of the requests in a trial how many of them a client may queue.

        Writes are logged in the order of their admission. If `TRIALS_MAX` writes of a second each were always
        admitted together, the writes of other clients would wait for minutes.
        """
        self._trial_ns = min(max(mean_ns, self._trial_ns // 2, ENTRY_WORK_NS // TRIALS_MAX), ENTRY_WORK_NS)

    def before_run(self) -> None:
        """Renew the measurement for `fits`, if it is old."""
        if self._proposals.credit < self._granted // 2 or not self._is_fresh:
            self._measure()

    def before_rerun(self, shortage: Shortage, spared: set[bytes], *, may_need_more: bool) -> bool | NoRoom:
        """Return whether a request that has lacked memory may begin again now, or its error.

        If not, an eviction of other keys than `spared` has gone ahead of it.
        """
        self._measure()
        needs = shortage.cost
        # A pause is better than an eviction or a refusal for memory that deleted data still holds.
        if not self.fits(needs) and self.memory.current.free_at_once():
            self._measure()
        if needs.memory + needs.scratch > self._room.machine:
            return MACHINE_IS_FULL
        room = shortage.promised = max(self._room.data, shortage.promised)
        possible = self._room.data + self._room.evictable
        wanted = min(needs.memory + may_need_more * max(needs.memory // 4, RESERVED_MIN), possible)
        if needs.memory <= wanted > room and (freed := self.memory.current.make_room(wanted - room, spared)):
            shortage.promised += freed
            return False
        return needs.memory <= room or OUT_OF_MEMORY

    def after_run(self, memory: int) -> None:
        """Charge the batch that is being prepared with the memory that a run on its draft has taken."""
        for batch in self._proposals.closed[:1]:  # none if this node has lost leadership meanwhile
            self._proposals.charge(batch, Cost(0, memory))
