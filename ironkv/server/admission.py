"""Admission: decides by its estimated cost whether a request may run (docs/decisions/0030-costs.md).

A write is estimated when it arrives, with upper bounds for what the writes in flight add to its keys. If that
estimate is within the limits, the write joins the open batch, and the batch is charged with it. Otherwise it
goes the way of scripts: it runs on a draft once all earlier entries are applied, where a `WriteMeter` sees
the exact sizes. There it is refused, or waits for an eviction, or is logged as it is.

The request loop, its shortcut and EXEC all ask `Admission`. A script's `redis.call` has a draft already, and
uses the same rules there: `Command.is_refused_for`, `Command.verify` and `fits`.

What the leader logs by itself, such as a step of a move or a session, goes through `Admission.submit`. By
default such effects must be small, and need room as a write does.

So every refusal happens before the log, and applying an entry depends on no limit.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from itertools import chain
from typing import Final, NamedTuple, Protocol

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
from ironkv.replication.group import Group
from ironkv.server.extension_point import ExtensionPoint
from ironkv.state.commands.costs.feed_estimates import bound_of_records, needs_room
from ironkv.state.commands.costs.meter import DELETING_NS, HELD_FREE, READS_ESTIMATED_NS, Limits, TooCostly
from ironkv.state.commands.costs.model import (
    FREE,
    REPLACED,
    UNCHANGED,
    WORD_BYTES,
    Cost,
    Growths,
    Sizes,
    cost_of_request,
    cost_of_state,
)
from ironkv.state.commands.scripting.effects import EVICTIONS
from ironkv.state.commands.streams.change_feeds import parse_rule
from ironkv.state.commands.table import LONG_REQUEST, SHORT_REQUEST, WRITE, Args, Command, command_named, find
from ironkv.state.machine.items import BatchItem, Deferred, Effects, commands_of, cost_of_size
from ironkv.state.tables.change_feeds import ChangeFeed, ChangeFeeds

ENTRY_WORK_NS: Final = 100_000_000
"""Estimated work at which a batch is closed, and at which a client's next costly request waits for it."""
TRIALS_MAX: Final = 16
"""Number of a client's requests with an unknown cost at which its next costly request waits for them."""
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

    def room_for_import(self, *, is_frozen: bool, transient: int = 0) -> int:
        """Return the bytes that the keys of a move may add (`RoomForWrites.room_for_import`)."""

    def free_at_once(self) -> bool:
        """Free deleted data now if `room` has held back bytes for that data. Return whether it has."""

    def make_room(self, size: int, spared: set[bytes]) -> int:
        """Evict about `size` bytes, but none of these keys, ahead of a run. Return the bytes, 0 if none."""


class Undecided(Enum):
    """Verdict on a write that can be neither logged nor refused yet."""

    WAIT = "wait"
    """It must be admitted again, alone, after the earlier writes of its client."""
    ON_DRAFT = "on a draft"
    """It must run on a draft of the state."""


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
        self.is_checking = False
        """Whether a write is being checked or estimated. Either may take as long as the write itself."""
        self._granted = 0
        """Value of `Proposals.credit` at the last measurement."""
        self._is_fresh = False
        """Whether there was a measurement since the last call of `forget`."""
        self._room = MemoryRoom(0, 0, 0, 0)
        """Room at the last measurement, without what the writes in flight were charged with."""
        self._coming_rules: list[tuple[Batch, ChangeFeeds]] = []
        """The rule of each CHANGEFEED CREATE that may be in flight, with its batch."""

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
        # A write without an estimate needs three further copies of its request, and takes about 10 ns a byte.
        free = min(self._room.data, self._room.machine // 4, self.limits.write_ns // 10)
        self._proposals.credit = self._granted = max(0, min(free, room.unnoticed, CREDIT_MAX))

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
        is_large = not command.adds_data and sum(map(len, requests[0])) > LARGE_BYTES
        if is_large and not self.holds_copies([(command, requests[0])]):
            return MACHINE_IS_FULL
        count = len(requests)
        words = requests[0]
        if count == 1:
            longest = len(words)
            has_options = longest != command.unchecked_size
        else:
            lengths = [*map(len, requests)]
            longest = max(lengths)
            has_options = lengths.count(command.unchecked_size) != count
            words = [*chain.from_iterable(requests)]
        if has_options and command.is_checked:
            for args in requests:
                if complaint := self.complaint(command, args):
                    return Invalid(complaint)
        if command.runs_on_leader or command.uses_index:
            return Undecided.ON_DRAFT
        feeds = self._keyspace.tables.change_feeds
        records = bound_of_records(feeds, command, requests) if feeds.by_stream else FREE
        if self._coming_rules:
            records += self._bound_of_coming_records(command, requests)
        costs_when = command.costs_when
        is_cheap = (
            longest < command.estimated_from
            or (command.cost_bytes_max and longest <= SHORT_REQUEST)
            or (costs_when and not any(map(costs_when, requests)))
        )
        if records.work and self.must_wait(owner):
            return Undecided.WAIT
        if is_cheap and records.work < ENTRY_WORK_NS:
            if not (command.adds_data or command.cost_bytes_max or (records.memory and needs_room(command))):
                return records
            memory = sum(map(len, words)) + WORD_BYTES * len(words) + records.memory
            memory += (command.key_bytes + command.cost_bytes_max) * count
            if memory > self._proposals.credit and (
                self._proposals.credit < self._granted or not self._is_fresh
            ):
                self._measure()
            if memory <= self._proposals.credit:
                return Cost(records.work, memory)
        elif self.must_wait(owner):
            return Undecided.WAIT
        if count > 1:
            return Undecided.WAIT
        cost = self.estimate([(command, words, index)])
        return Undecided.ON_DRAFT if cost is None else cost

    def end_entry(self, owner: ReplyReceiver, command: Command, args: Args) -> None:
        """Close the batch that a command with the trait `ends_entry` has just joined."""
        if command.name == "CHANGEFEED|CREATE":
            assert owner.batch is not None
            self._coming_rules.append((owner.batch, ChangeFeeds([ChangeFeed(parse_rule(args), 0)])))
        self._proposals.close_batch()

    def _bound_of_coming_records(self, command: Command, requests: Sequence[Args]) -> Cost:
        """Return a bound for the records of rules that are in flight.

        The state does not have such a rule yet, but it will record the writes that are admitted now. One
        pipeline behind the CREATE could otherwise fill the stream, whatever memory there is.
        """
        unresolved = self._proposals.unresolved()
        self._coming_rules = [each for each in self._coming_rules if each[0] in unresolved]
        return sum((bound_of_records(feeds, command, requests) for _, feeds in self._coming_rules), FREE)

    def holds_copies(self, requests: Sequence[tuple[Command, Args]]) -> bool:
        """Return whether the machine has room for the copies that logging makes of writes that add no data.

        No estimate covers these, but each node needs them for an EXPIRE of a huge name, too. Deletes do not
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
        work = 0
        for command, args in requests:
            if command.route is WRITE and not (command.deletes or command.runs_lua):
                work += command.word_ns * len(args)
        if work > self.limits.write_ns:
            return TooCostly("write", work, self.limits.write_ns)
        return None

    def estimate(self, commands: Commands) -> Cost | TooCostly | None:
        """Return the cost of writes, or of a transaction, that may join the open batch.

        Return the error if they are certainly too costly, and None if they must run on a draft.
        """
        work = memory = scratch = unlimited_ns = 0
        copies = 0  # a reply may hold each copy of a string until the whole entry is applied
        limit_ns = self.limits.write_ns
        is_exact = True
        reads_ns = 0
        earlier: list[Growths] = []
        known = 0  # the commands before this position are in the last of `earlier`
        feeds = self._keyspace.tables.change_feeds
        for position, (command, args, index) in enumerate(commands):
            if (feeds.by_stream or self._coming_rules) and command.route is WRITE:
                records = bound_of_records(feeds, command, [args])
                if self._coming_rules:
                    records += self._bound_of_coming_records(command, [args])
                if not needs_room(command):
                    unlimited_ns += min(records.work, ENTRY_WORK_NS)
                elif records.work:
                    work += records.work
                    memory += records.memory
                    is_exact = False  # a draft shows how large the values are
            if command.adds_data:
                cost = cost_of_request(command, args)
                work += cost.work
                memory += cost.memory
                if cost.scratch > scratch:  # `max` takes five times as long
                    scratch = cost.scratch
            elif command.route is WRITE and not command.deletes:
                work += command.word_ns * min(len(args), command.estimated_from)  # the estimate counts more
            if len(args) >= command.estimated_from and command.has_estimate(args):
                is_read = command.route is not WRITE
                if is_read and reads_ns > READS_ESTIMATED_NS:
                    continue
                if not earlier:
                    earlier = self._in_flight()
                    if len(commands) > 1:
                        earlier.append(Growths())
                while known < position:
                    write, its_args, _ = commands[known]
                    if write.route is WRITE:
                        earlier[-1].add(write, its_args)
                    known += 1
                work_max = READS_ESTIMATED_NS if is_read else limit_ns
                sizes = Sizes(self._keyspace.database(index), work_max, earlier)
                self.is_checking = not is_read
                try:
                    cost = cost_of_state(command, sizes, args)
                finally:
                    self.is_checking = False
                copies += cost.scratch
                if is_read:  # it is checked when it runs
                    reads_ns += cost.work
                    unlimited_ns += min(cost.work, ENTRY_WORK_NS)
                elif command.deletes:
                    unlimited_ns += cost.work
                    scratch = max(scratch, cost.scratch - HELD_FREE)  # a full node must take small pops
                elif cost.memory and self._proposals.open_batch.unprepared:
                    return None  # the batch may be split, and only a run is charged in the right part then
                else:
                    work += cost.work
                    memory += cost.memory
                    if cost.scratch > scratch:
                        scratch = cost.scratch
                    is_exact = is_exact and sizes.is_exact
            if work > limit_ns:
                return TooCostly("write", work, limit_ns) if is_exact else None
        if len(commands) > 1:
            if unlimited_ns > limit_ns and unlimited_ns > DELETING_NS:
                return None
            scratch = max(scratch, copies)
        if memory + scratch > self._proposals.credit:
            total = Cost(work, memory, scratch)
            if self._proposals.credit < self._granted or not (self._is_fresh and self.fits(total)):
                self._measure()
            if not self.fits(total):
                return None
        if unlimited_ns or copies:
            # A byte of the copies counts as a nanosecond, so that they also close the batch.
            further_ns = copies - work if copies - work > unlimited_ns else unlimited_ns
            work += further_ns if further_ns < ENTRY_WORK_NS else ENTRY_WORK_NS
        return Cost(work, memory, scratch)

    def estimate_deferred(self, command: Command, args: Args, index: int) -> tuple[int, bool]:
        """Return the nanoseconds that a read may take behind the writes in flight, and whether that is final.

        It is final if the read is within its limit, and no write in flight adds to its key. Any other read is
        estimated again when it runs, because only then the elements are known that a pattern must match.
        """
        if not command.has_estimate(args):
            return 0, True
        sizes = Sizes(self._keyspace.database(index), ENTRY_WORK_NS, self._in_flight())
        cost = cost_of_state(command, sizes, args)
        # Beyond `ENTRY_WORK_NS`, the estimate may have stopped counting.
        is_small = cost.work < ENTRY_WORK_NS and cost.work <= self.limits.read_ns
        is_final = is_small and command.has_one_key and sizes.growth(args[1]) is UNCHANGED
        return max(cost.work, REPLY_BYTE_NS * cost.scratch), is_final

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
    def cost_of_trial(self) -> Cost:
        """Charge for a request whose cost only a draft will show. `after_run` adds its memory."""
        return Cost(ENTRY_WORK_NS // TRIALS_MAX)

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

    def _in_flight(self) -> list[Growths]:
        """Return what each batch may add. Each item is examined once, and only if an estimate asks."""
        found = []
        driver = self._group.driver
        if driver.applied_term < driver.core.term:
            # A new leader has not applied the last entries of the previous one, and they may hold anything.
            inherited = Growths()
            inherited.is_unknown = True
            found.append(inherited)
        for batch in self._proposals.unresolved():
            count = len(batch.items)
            if not count:
                continue
            growths = batch.growths = batch.growths or Growths()
            if batch.examined < count:
                for item in batch.items[batch.examined :]:
                    if type(item) is list:
                        command = command_named(item[0])
                        growths.add(find(item) if command is None or command.subcommands else command, item)
                    elif not isinstance(item, Deferred):
                        _add(growths, item)
            batch.examined = count
            found.append(growths)
        if self._keyspace.tables.change_feeds.by_stream or self._coming_rules:
            found.append(self._records_in_flight())
        return found

    def _records_in_flight(self) -> Growths:
        """Return what the batches may add to the streams of change feeds, which none of their commands names.

        Even an entry without commands may add many megabytes, for the keys that it purges. Each COPY of the
        stream behind that entry would otherwise be charged with the size that the stream has now.
        """
        growths = Growths()
        if not self._proposals.idle:
            for feeds in (self._keyspace.tables.change_feeds, *(feeds for _, feeds in self._coming_rules)):
                growths.by_key |= {feed.rule.stream: REPLACED for feed in feeds}
        return growths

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

    def before_run(self) -> None:
        """Renew the measurement for `fits`, if it is old."""
        if self._proposals.credit < self._granted // 2 or not self._is_fresh:
            self._measure()

    def before_rerun(self, shortage: Shortage, spared: set[bytes], *, may_need_more: bool) -> bool | NoRoom:
        """Return whether a script call that has lacked memory may begin again now, or its error.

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
        """Charge the batch that is being prepared with the memory of a script call."""
        for batch in self._proposals.closed[:1]:  # none if this node has lost leadership meanwhile
            self._proposals.charge(batch, Cost(0, memory))


def _add(growths: Growths, item: BatchItem) -> None:
    for args in commands_of(item):
        if isinstance(args, int) or growths.is_unknown:
            continue
        if isinstance(item, Effects):
            growths.is_unknown = args[0] not in EVICTIONS
        else:
            growths.add(find(args), args)
