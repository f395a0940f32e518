"""Admission: decides whether a write may join a batch, and so the log (docs/decisions/0062-dry-runs.md).

Every replica must apply a committed write, whatever the write costs. A write that takes a minute, or more
memory than there is, would stop all nodes, and would stop them again after a restart. So every refusal for
work or memory happens here or in a trial, before the log. Applying an entry depends on no such limit.

Four terms recur:

    draft    A view of the state on which the leader can run writes without changing the real state.
    trial    A run of writes on a draft, which measures their cost before they are logged (`server.dry_runs`).
    charge   The work and memory that a request adds to the account of its batch (`Cost`).
    credit   The bytes that writes may add before the memory must be measured again (`Proposals.credit`).

Admission estimates the cost of a write from the request, and never predicts what the write does. For example:

    SET k v            is `+plain`: the cost follows from the arguments. The write is charged and logged.
    SUNIONSTORE d a b  is short, but the sets may be huge. The write is charged, and its batch gets a trial.
    SETBIT k 7 1       may pad the string. It gets a trial if it adds much, or if a new string may not fit.
    SET k <100 MB>     may not fit into the memory. If so, the write is tried alone, and is then logged,
                       refused, or made to wait for an eviction.
    HSET h f v         is plain, but may unpack the hash for good. So the number in flight is limited.
    SADD s m           is plain, too, but gets a trial if a node has no room for the next hash table of `s`.
    MULTI ... EXEC     gets a trial if one of its writes needs one.
    EXPIRE k 60        is charged like SET. It works above `maxmemory`, but only within the margin.
    EVAL ...           runs on a draft, and the log gets only the effects of the script.

The request loop, the loop's shortcut and EXEC all ask `Admission`. A script's `redis.call` runs on a draft
already, and uses the same rules there: `Command.is_refused_for`, `Command.verify` and a meter from
`new_meter`. What the leader logs by itself, such as a step of a move or a new session, goes through
`Admission.submit`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from itertools import chain, repeat
from math import ceil
from typing import Any, Final, NamedTuple, Protocol

from ironkv.errors import (
    MACHINE_IS_FULL,
    OUT_OF_MEMORY,
    CommandError,
    NotAvailable,
    OutOfSpace,
    ReplyError,
    internal_error,
)
from ironkv.replication.batch import Batch, ReplyReceiver
from ironkv.replication.events import Event
from ironkv.replication.group import Group
from ironkv.replication.proposals import ENTRY_COMMANDS
from ironkv.resp.replies import LARGE
from ironkv.server.extension_point import ExtensionPoint
from ironkv.state.commands.costs.meter import Limits, TooCostly
from ironkv.state.commands.costs.model import (
    BYTE_NS,
    ELEMENT_NS,
    FREE,
    UNKNOWN,
    UNPACKED_BYTES,
    WORD_BYTES,
    Cost,
    cost_of_request,
    largest_enlarged,
    next_table_bytes,
)
from ironkv.state.commands.costs.write_meter import WriteMeter, refusal_for_length
from ironkv.state.commands.table import LONG_REQUEST, WRITE, Args, Command
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.items import Effects, cost_of_size
from ironkv.state.slots import slot_of

ENTRY_WORK_NS: Final = 100_000_000
"""Work of one entry. A batch with this charge is closed, and a client with this much in flight must wait."""
DRY_RUNS_MAX: Final = 256
"""Number of writes that one client may have waiting for a trial. Further costly requests wait for these."""
ALONE_MAX: Final = 16
"""The same limit for writes that run on a draft by themselves, each of which may need a whole entry."""
REPLY_BYTE_NS: Final = 8
"""Work that is charged for each byte of a deferred reply. So the replies of a batch take about 12 MB."""
GROWTH_MAX: Final = 2 << 20
"""Bytes of writes in flight up to which a value that is small now counts as small (`Command.small_form`)."""
CREDIT_MAX: Final = 32 << 20
"""Maximum bytes that are admitted between two measurements of the memory."""
RESERVED_MIN: Final = 8 << 20
"""Minimum bytes that are evicted for a script or a transaction beyond what the run has needed so far.

A run that lacks memory begins again after the eviction. Without a reserve, a script that writes a thousand
keys could begin again for each key.
"""
EFFECTS_MAX: Final = 16 << 20
"""Default limit for the bytes of effects that the leader logs by itself (`Admission.submit`)."""

Commands = Sequence[tuple[Command, Args, int]]
"""Commands of one request, each with the index of its database."""


class Headroom(NamedTuple):
    """Bytes that writes may add to the memory of the leader."""

    below_maxmemory: int
    """Up to `maxmemory` and the margin above it."""
    below_host_limit: int
    """Up to what the machine or the container can hold, on the voter that has the least."""
    for_rehash: int
    """Bytes that one new hash table may take on every voter, or `UNKNOWN` if any table would fit."""
    until_recheck: int
    """Up to the point at which `Admission.space_error` must be checked again."""
    evictable: int
    """Further bytes of `below_maxmemory` if all keys were evicted; 0 without an eviction policy."""
    is_ample: bool = False
    """Whether `maxmemory` and the machine's limit are both so far away that a rough measure is enough."""


class MemoryGauge(Protocol):
    """What admission needs to know of the memory (`features.memory`)."""

    def refusal(self) -> NotAvailable | None:
        """Return the error for commands that add data if the disk or the memory is full, else None."""

    def recheck(self) -> None:
        """Renew `space_error` because a write is about to be refused. Some memory may have been freed."""

    def headroom(self, admitted: int) -> Headroom:
        """Measure the memory, and renew `space_error`.

        Writes of `admitted` bytes came since the last call.
        """

    def process_bytes(self) -> int:
        """Return the present size of the process, in some microseconds."""

    def headroom_for_import(self, *, is_frozen: bool) -> int:
        """Return the bytes that the keys of a move may add (`WriteHeadroom.headroom_for_import`)."""

    def free_at_once(self) -> bool:
        """Free deleted data now if `headroom` has held back bytes for that data. Return whether it has."""

    def make_room(self, size: int, spared: set[bytes]) -> int:
        """Evict about `size` bytes, but none of these keys, ahead of a run. Return the bytes, 0 if none."""


class Surcharge(Protocol):
    """Cost that a feature adds to the writes of other commands, and that no trial would show.

    For example, a change feed copies the value of each SET into a stream, but only when the entry is applied.
    Without a surcharge, a pipeline of small writes could take every replica far beyond `maxmemory`. A module
    calls `Admission.add_surcharge` only while it has such a cost, so that other clusters pay nothing.
    """

    def bound(self, command: Command, requests: Sequence[Args], database: int) -> Cost:
        """Return an upper bound for requests of one write, from their arguments and their database alone."""

    def on_draft(self, draft: Keyspace, effects: Sequence[Any]) -> Iterable[Cost]:
        """Yield the cost of writes that have run on a draft, in small steps. Any thread may call this.

        `effects` has the writes, and before them the indexes of their databases.
        """


class Undecided(Enum):
    """Verdict on a write that can be neither logged nor refused yet."""

    WAIT = "wait"
    """Ask again for this request alone, once the client's earlier writes are answered."""
    AS_SCRIPT = "as a script"
    """The leader must run the write on a draft, and log the effects in place of the request."""
    LACKS_ROOM = "lacks room"
    """The write may not fit into the memory, and must be tried alone (`server.dry_runs.AwaitingHeadroom`)."""


class Need(Enum):
    """What effects of the leader itself need before they are logged."""

    ROOM = "room"
    """Room for data, as a write that adds some: on the disk, below `maxmemory` and in the machine."""
    MACHINE = "machine"
    """Memory of the machine, whatever `maxmemory` says. This is for state that a full node must take, too."""
    NOTHING = "nothing"
    """For effects that free something, or end a wait. They are never refused, so they must be small."""


class Invalid(NamedTuple):
    """Verdict on a write with wrong arguments."""

    error: CommandError


class Shortage:
    """Memory that a run on a draft has needed and not found. The run begins again (`before_rerun`)."""

    __slots__ = ("cost", "promised")

    def __init__(self, cost: Cost, promised: int) -> None:
        self.cost = cost
        self.promised = promised
        """Bytes that the next run may add in any case, because the leader has made room for them."""


class Admission:
    """Limits of work and memory for the requests of this node's clients."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._proposals = group.proposals
        self._keyspace = group.keyspace
        self.space_error: NotAvailable | None = None
        """Error for commands that add data while the disk or the leader's memory is full, otherwise None."""
        self.memory = ExtensionPoint[MemoryGauge]("Admission.memory")
        self.limits = Limits()
        self.is_checking = False
        """Whether the arguments of a write are being checked, which can take as long as the write.

        `node.busy_signal` then keeps sending heartbeats, so that a long check causes no election.
        """
        self._dry_run_ns = ENTRY_WORK_NS // DRY_RUNS_MAX
        """Work that each write is charged for its coming trial. `note_dry_run` adapts the value."""
        self._granted = 0
        """Credit at the last measurement. The difference to `Proposals.credit` was spent since then."""
        self._is_fresh = False
        """Whether there was a measurement since the last call of `forget`."""
        self._headroom = Headroom(0, 0, 0, 0, 0)
        """Room at the last measurement, minus the charges of the writes that were not yet applied then."""
        self._unpack_count = 0
        """Sum of `Cost.unpack_count` for the writes that the last measurement has not seen."""
        self.surcharges: tuple[Surcharge, ...] = ()
        self.entry_ended: Event[[Batch, Command, Args]] = Event()
        """Fires when a command with the trait `ends_entry`, such as CHANGEFEED CREATE, has joined a batch.

        The command is not applied yet, but every write that is admitted from now on will run under the new
        rules. So this is the moment at which a module must add its surcharge.
        """

    def add_surcharge(self, surcharge: Surcharge) -> None:
        """Begin to ask a surcharge about every write, unless it is asked already."""
        if surcharge not in self.surcharges:
            self.surcharges += (surcharge,)

    def remove_surcharge(self, surcharge: Surcharge) -> None:
        """Stop asking a surcharge. A surcharge may remove itself while it is being asked."""
        self.surcharges = tuple(each for each in self.surcharges if each is not surcharge)

    def forget(self) -> None:
        """Withdraw the credit, so that the next write measures the memory.

        The bytes spent since the last measurement stay the same. So `fits` still gives the same answers to a
        script that is running in a thread.
        """
        self._granted -= self._proposals.credit
        self._proposals.credit = 0
        self._is_fresh = False

    def refresh_space_error(self) -> None:
        """Refuse commands that add data while the disk or the memory is full, or accept them again."""
        self.space_error = self.memory.current.refusal()

    def limit_replies(self, size: int) -> None:
        """Refuse reads whose reply would exceed `size` bytes."""
        self.limits.reply_bytes = size

    def count_as_used(self, size: int) -> None:
        """Take `size` bytes from the credit for memory that no batch is charged with."""
        self._proposals.credit -= size

    def _measure(self) -> None:
        """Measure the memory, and grant a new credit.

        A measurement is too slow to make for each SET. With a credit of 32 MB, for example, the next 32 MB of
        writes only subtract their sizes from a counter.
        """
        headroom = self.memory.current.headroom(self._granted - self._proposals.credit)
        self._is_fresh = True
        # Writes in flight are not in the memory yet, but they will be. Without this subtraction, two writes
        # of 60 MB could both be admitted into 100 MB of room.
        in_flight = self._proposals.unresolved()
        charged = sum(batch.memory for batch in in_flight)
        self._unpack_count = sum(batch.unpack_count for batch in in_flight)
        table = headroom.for_rehash if headroom.for_rehash == UNKNOWN else headroom.for_rehash - charged
        self._headroom = headroom._replace(
            below_maxmemory=headroom.below_maxmemory - charged,
            below_host_limit=headroom.below_host_limit - charged,
            for_rehash=table,
        )
        # A write within the credit skips the exact checks, so the credit must be safe for a single write of
        # that size. Such a write needs three further copies of the request, and takes about 10 ns a byte.
        free = min(
            self._headroom.below_maxmemory, self._headroom.below_host_limit // 4, self.limits.write_ns // 10
        )
        self._proposals.credit = self._granted = max(0, min(free, headroom.until_recheck, CREDIT_MAX))

    @property
    def limits_data(self) -> bool:
        """Whether a meter must add up the values that a write stores. If not, the process size is enough."""
        return self._group.settings.limits.maxmemory > 0 and not self._headroom.is_ample

    @property
    def table_bytes(self) -> int:
        """Bytes that one new hash table may take; `UNKNOWN` if any table would fit."""
        table = self._headroom.for_rehash
        return table if table == UNKNOWN else table - (self._granted - self._proposals.credit)

    def process_bytes(self) -> int:
        """Return the present size of the process."""
        return self.memory.current.process_bytes()

    def fits(self, cost: Cost, promised: int = 0) -> bool:
        """Return whether the last measurement leaves room for a cost.

        Up to `promised` bytes fit below `maxmemory` in any case (`Shortage`). The machine must always hold
        the cost.
        """
        spent = self._granted - self._proposals.credit
        return (
            cost.memory <= max(self._headroom.below_maxmemory - spent, promised)
            and cost.memory + cost.scratch <= self._headroom.below_host_limit - spent
        )

    def machine_holds(self, cost: Cost) -> bool:
        """Return whether the machine has the memory for a cost, whatever `limits.maxmemory` says."""
        needed = cost.memory + cost.scratch
        if needed <= max(self._proposals.credit, 0):
            return True
        self._measure()
        return needed <= self._headroom.below_host_limit

    # -- when a request arrives

    def admit(
        self, owner: ReplyReceiver, command: Command, requests: list[Args], index: int
    ) -> Cost | Undecided | Invalid | ReplyError:
        """Decide about consecutive requests of one write command, such as 100 SETs of a pipeline.

        `index` is their database. The result is one of these:

            Cost        The requests may join the open batch now, with this charge.
            Undecided   The caller must wait, or use a draft.
            Invalid     A request has wrong arguments.
            ReplyError  The requests are refused, for example with OOM.
        """
        if self.space_error is not None and command.adds_data:
            # After DEL big, SET k v in one pipeline, the DEL may free the memory that the SET needs.
            if owner.pending:
                return Undecided.WAIT
            if (error := self.space_error_for(command)) is not None:
                return error
        if (refusal := self._refusal_of_arguments(command, requests)) is not None:
            return refusal
        if command.runs_on_leader or command.uses_index:
            return Undecided.AS_SCRIPT
        cost = self._cost_of(command, requests, index)
        if cost.work and self.must_wait(owner):
            return Undecided.WAIT
        if cost.work < ENTRY_WORK_NS and (cost.memory <= self._proposals.credit or self._has_credit(cost)):
            if command.enlarges and not cost.needs_dry_run:
                if self._headroom.for_rehash != UNKNOWN and self._lacks_table(command, requests, index):
                    cost += Cost(self._dry_run_ns, needs_dry_run=True)
                cost = self._with_unpack_growth(cost, len(requests))
                # A pipeline waits instead. That is cheaper than a trial, and if the memory does fill up, its
                # other writes are refused here, and not one by one with a draft each.
                if cost.needs_dry_run and (owner.pending or len(requests) > 1):
                    return Undecided.WAIT
            elif cost.unpack_count:
                cost = self._with_unpack_growth(cost, cost.unpack_count)
            return cost
        # The requests are too large together. One by one, each gets its own verdict.
        if len(requests) > 1:
            return Undecided.WAIT
        verdict = self.estimate([(command, requests[0], index)])
        return Undecided.LACKS_ROOM if verdict is None else verdict

    def _refusal_of_arguments(self, command: Command, requests: list[Args]) -> Invalid | None:
        """Return the verdict if an argument is wrong. Otherwise return None."""
        if command.is_checked:
            unchecked_size = command.unchecked_size
            for args in requests:
                if len(args) != unchecked_size and (complaint := self.complaint(command, args)):
                    return Invalid(complaint)
        return None

    def _cost_of(self, command: Command, requests: list[Args], index: int) -> Cost:
        """Return the charge for requests of one write command.

        A short plain write, such as SET k v, is charged no work. So `must_wait` never holds up a pipeline of
        such writes.
        """
        count = len(requests)
        words = requests[0] if count == 1 else [*chain.from_iterable(requests)]
        longest = len(words) if count == 1 else max(map(len, requests))
        work = command.word_ns * len(words) if longest >= command.estimated_from else 0
        if command.holds_strings:
            for args in requests:
                work += self.work_of_strings(command, args, index)
        memory = 0
        if command.takes_memory:
            memory = sum(map(len, words)) + WORD_BYTES * len(words) + command.key_bytes * count
        needs_dry_run = longest >= command.dry_run_from and any(map(command.needs_dry_run, requests))
        unpack_count = 0
        if needs_dry_run:
            extra = self._cost_if_small(zip(repeat(command), requests, repeat(index)), memory)
            if extra is None:
                work += count * self._dry_run_ns
            else:
                memory += extra.memory
                unpack_count = extra.unpack_count
                needs_dry_run = False
        cost = Cost(work, memory, 0, needs_dry_run, unpack_count)
        for surcharge in self.surcharges:
            cost += surcharge.bound(command, requests, index)
        return cost

    def _cost_if_small(
        self, writes: Iterable[tuple[Command, Args, int]], memory: int, others: int = 0
    ) -> Cost | None:
        """Return what tried writes need beyond their charge `memory`, if all have a small form.

        Return None if they need their trial. A small form sees only the applied value, so it does not count
        behind writes that add much. In a transaction of 100,000 LINSERTs into a short list, for example, the
        last ones would search a long one.

        Nor does a small form see that an earlier write takes its string away. In a pipeline of SETBIT and
        RENAME in turns, each SETBIT builds a whole bitmap. So there must be time for that, and the caller
        must check the room for it (`_with_unpack_growth`). It can happen to each key once, and again after
        each of the `others`, which are the further commands between these writes.
        """
        unpack_count = 0
        for batch in self._proposals.unresolved():
            memory += batch.memory
            unpack_count += batch.unpack_count
        extra = 0
        worst = 0
        sizes: dict[tuple[int, bytes], int] = {}
        for command, args, index in writes:
            if command.small_form is None or len(args) >= LONG_REQUEST:
                return None
            try:
                cost = command.small_form(self._keyspace.database(index), args)
            except CommandError:
                return None
            if cost is None or memory + extra + cost.memory > GROWTH_MAX:
                return None
            extra += cost.memory
            worst += cost.scratch
            key = index, args[1]
            if key not in sizes or cost.scratch > sizes[key]:
                sizes[key] = cost.scratch
        if worst > sizes[key]:
            worst = min(worst, (1 + others) * sum(sizes.values()))
        # Round up, or a pipeline would lose up to a whole unit for each of its requests.
        count = ceil(worst / UNPACKED_BYTES) if worst > LARGE else 0
        if count and BYTE_NS * UNPACKED_BYTES * (unpack_count + count) > self.limits.write_ns:
            return None
        return Cost(0, extra, unpack_count=count)

    def _has_credit(self, cost: Cost) -> bool:
        """Return whether a cost that exceeds the credit needs no memory, or fits into a new credit."""
        # If nothing was spent since the last measurement, another one would grant no more.
        if cost.memory and (self._proposals.credit < self._granted or not self._is_fresh):
            self._measure()
        return cost.memory <= max(self._proposals.credit, 0)

    def _with_unpack_growth(self, cost: Cost, count: int) -> Cost:
        """Return the charge for writes of which `count` may each take `UNPACKED_BYTES` beyond `cost`.

        Hardly any of them does. Charging these bytes would therefore evict keys, or refuse writes, without
        need. So the writes get a trial instead if the room would not suffice for the worst case.
        """
        if cost.needs_dry_run or not count:
            return cost
        worst = cost.memory + (self._unpack_count + count) * UNPACKED_BYTES
        if worst > self._proposals.credit and not self.fits(Cost(0, worst)):
            # If the batch has a trial anyway, a measurement for each of its writes would gain nothing.
            if not self._proposals.open_batch.needs_dry_run:
                self._measure()
            if not self._holds_unpacked(self._unpack_count + count, cost.memory):
                return Cost(cost.work + self._dry_run_ns, cost.memory, cost.scratch, needs_dry_run=True)
        self._unpack_count += count
        return Cost(cost.work, cost.memory, cost.scratch, False, count)

    def _lacks_table(self, command: Command, requests: list[Args], index: int) -> bool:
        """Return whether writes may add to a collection for whose next hash table a voter has no room."""
        db = self._keyspace.database(index)
        elements = max([largest_enlarged(command, db, args) for args in requests])
        if not elements:
            return False
        # These requests and all writes in flight may add to it. If that is too cautious, the trial passes.
        in_flight = sum(batch.memory for batch in self._proposals.unresolved())
        elements += sum(map(len, requests)) + in_flight // WORD_BYTES
        return next_table_bytes(elements) > self.table_bytes

    def _holds_unpacked(self, count: int, memory: int = 0) -> bool:
        """Return whether there is room for `count` values that are no longer packed, and for `memory`."""
        return self.fits(Cost(0, memory + count * UNPACKED_BYTES))

    def end_entry(self, owner: ReplyReceiver, command: Command, args: Args) -> None:
        """Close the batch that a command with the trait `ends_entry` has just joined."""
        assert owner.batch is not None
        self.entry_ended(owner.batch, command, args)
        self._proposals.close_batch()

    def space_error_for(self, command: Command) -> NotAvailable | None:
        """Return the error for a command while the disk or the memory is full, or None."""
        space_error = self.recheck_space_error() if command.adds_data else None
        return space_error if command.is_refused_for(space_error) else None

    def recheck_space_error(self) -> NotAvailable | None:
        """Return `space_error` after checking that it still holds: memory may be free or evictable by now."""
        if self.space_error is not None:
            self.memory.current.recheck()
        return self.space_error

    def complaint(self, command: Command, args: Args) -> CommandError | None:
        """Return the error in the arguments of a write, or None. So an invalid request is never logged."""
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
        """Return the error if writes have so many arguments that these alone exceed the limit of work."""
        return refusal_for_length(requests, self.limits.write_ns)

    def estimate(self, commands: Commands) -> Cost | ReplyError | None:
        """Return the charge for one write, or for the commands of one transaction.

        Return an error if the arguments alone show that the request costs too much. Return None if only a
        trial of this request alone can decide, usually because the request may not fit into the memory.
        """
        cost = FREE
        tried = []
        writes = 0
        unpack_count = 0
        reads = []
        for command, args, index in commands:
            if command.route is WRITE:
                writes += 1
                unpack_count += command.enlarges
                cost += cost_of_request(command, args)
                if command.needs_dry_run(args):
                    tried.append((command, args, index))
                for surcharge in self.surcharges:
                    cost += surcharge.bound(command, [args], index)
            if command.route is not WRITE or command.holds_strings:
                reads.append((command, args, index))
        # The bound of a surcharge may be far too high, so exceeding the limit proves nothing yet. The request
        # is refused only if the arguments alone exceed the limit. Otherwise a trial shows the cost.
        if cost.work > self.limits.write_ns:
            return self.refusal_for_length((command, args) for command, args, _ in commands)
        extra = self._cost_if_small(tried, cost.memory, len(commands) - len(tried)) if tried else FREE
        needs_dry_run = extra is None
        if tried and extra is not None:
            cost += extra
        if not self._has_room(cost):
            return None
        if unpack_count and self._headroom.for_rehash != UNKNOWN and not needs_dry_run:
            adding = (each for each in commands if each[0].route is WRITE and each[0].enlarges)
            needs_dry_run = any(self._lacks_table(command, [args], index) for command, args, index in adding)
        # Any plain write may take longer than its estimate. So transactions fill an entry with no more writes
        # than a pipeline does.
        work = max(cost.work, writes * ENTRY_WORK_NS // ENTRY_COMMANDS)
        work += needs_dry_run * self._dry_run_ns
        if reads:
            work += self.work_of_reads(reads)
        unpack_count += cost.unpack_count
        return self._with_unpack_growth(Cost(work, cost.memory, cost.scratch, needs_dry_run), unpack_count)

    def _has_room(self, cost: Cost) -> bool:
        """Return whether there is room for a cost. This measures the memory if the credit is not enough."""
        if cost.memory + cost.scratch <= max(self._proposals.credit, 0):
            return True
        if self._proposals.credit < self._granted or not (self._is_fresh and self.fits(cost)):
            self._measure()
        return self.fits(cost)

    def work_of_reads(self, reads: Iterable[tuple[Command, Args, int]]) -> int:
        """Return the nanoseconds that reads in a batch are charged, at most those of a whole entry.

        The charge only decides how many reads share an entry (`costs.size_hints`).
        """
        work = 0
        for command, args, index in reads:
            if len(args) >= LONG_REQUEST:
                work += ELEMENT_NS * len(args)
            if command.holds_strings:
                work += self.work_of_strings(command, args, index)
            elif command.size_hint is not None:
                try:
                    work += ELEMENT_NS * command.size_hint(self._keyspace.database(index), args)
                except CommandError:  # the handler fails in the same way
                    continue
            if work >= ENTRY_WORK_NS:
                return ENTRY_WORK_NS
        return work

    def work_of_strings(self, command: Command, args: Args, index: int) -> int:
        """Return the nanoseconds that a command with the trait `holds_strings` is charged for long strings.

        Its reply stays in memory until the entry ends. Without this charge, a pipeline of SETBIT and GET in
        turns would put any number of copies of one bitmap into an entry.
        """
        database = self._keyspace.databases[index]
        if database is None:
            return 0
        work = 0
        for key in args[1:2] if command.has_one_key else command.key_args(args):
            value = database.values[slot_of(key)].get(key)
            if type(value) is bytes and len(value) > LARGE:
                work += REPLY_BYTE_NS * len(value)
        return work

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
        """Charge for a write that runs on a draft with its own meter. `after_run` adds the memory later."""
        return Cost(ENTRY_WORK_NS // ALONE_MAX)

    def must_wait(self, owner: ReplyReceiver, work_ns: int = 0) -> bool:
        """Return whether a costly request must wait until the client's earlier requests are answered.

        Writes are logged in the order of their admission. If one client could queue a thousand writes of 50
        ms each, a SET of another client would wait for 50 seconds. So a client has only about `ENTRY_WORK_NS`
        in flight. `work_ns` is the work of the new request, if that counts, too.
        """
        if not owner.pending:
            return False
        # Count all batches of the client, and not only the newest. A costly write fills its batch, and a
        # cheap one behind it begins another, in which the client would seem to have no work in flight.
        batches = self._proposals.unresolved()
        total_ns = work_ns
        for batch in batches:
            total_ns += batch.work
        # The sum for all clients is quicker to compute, and usually settles the question.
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
    ) -> OutOfSpace | None:
        """Log effects that the leader itself has made, such as the opening of a session.

        Return None if the effects have joined a batch: `owner` then gets a reply later. Otherwise return the
        error, and `owner` gets nothing. The default `cost` follows from the size of the effects, and the
        default `size_max` is `EFFECTS_MAX`.
        """
        size = effects.size
        if cost is None:
            cost = cost_of_size(size)
        if need is not Need.NOTHING:
            size_max = size_max or EFFECTS_MAX
            if size > size_max:
                return OutOfSpace(
                    f"ERR an item of {size} bytes is too large for the log, which takes {size_max}"
                )
            if (refusal := self._lack_of_room(cost, need)) is not None:
                return refusal
        self._group.submit_item(owner, effects, cost)
        self.close_if_full()
        return None

    def _lack_of_room(self, cost: Cost, need: Need) -> OutOfSpace | None:
        if need is Need.ROOM and (space_error := self.recheck_space_error()) is not None:
            return OutOfSpace(str(space_error))
        if not self.machine_holds(cost):
            return MACHINE_IS_FULL
        # `fits` needs a fresh measurement. If the cost exceeds the credit, `machine_holds` has just made one.
        if need is Need.ROOM and cost.memory > self._proposals.credit and not self.fits(cost):
            return OUT_OF_MEMORY
        return None

    # -- when it runs on a draft

    def new_meter(self, promised: int = 0, take_interruption: Callable[[], None] | None = None) -> WriteMeter:
        """Return a meter for writes on a draft. The leader has made room for `promised` bytes of data."""
        return WriteMeter(self.limits, self, promised, take_interruption=take_interruption)

    def note_dry_run(self, mean_ns: int) -> None:
        """Adapt the charge for a trial to the mean time that the requests of the last trial have taken.

        The charge decides how many writes a client may queue (`must_wait`): `DRY_RUNS_MAX` quick ones, ten
        that take 10 ms each, or one that takes a second. With a fixed charge, `DRY_RUNS_MAX` writes of a
        second each would be admitted together, and other clients would wait for minutes. The charge falls by
        at most half with each trial, so that one quick trial does not undo what slow ones have shown.
        """
        self._dry_run_ns = min(
            max(mean_ns, self._dry_run_ns // 2, ENTRY_WORK_NS // DRY_RUNS_MAX), ENTRY_WORK_NS
        )

    def before_run(self) -> None:
        """Prepare `fits` for a run on a draft: measure again if the last measurement may be far off.

        That is so if half of the credit is spent or withdrawn, or if values that are no longer packed may
        have taken a quarter of the room.
        """
        may_have_grown = self._unpack_count and not self._holds_unpacked(4 * self._unpack_count)
        if self._proposals.credit < self._granted // 2 or not self._is_fresh or may_have_grown:
            self._measure()

    def before_rerun(
        self, shortage: Shortage, spared: set[bytes], *, may_need_more: bool
    ) -> bool | OutOfSpace:
        """Make room for a request whose run on a draft has lacked memory.

        Return True if the request may begin again now. Return False if an eviction was started, for which the
        request must wait. Return the error if no room can be made.

        The keys in `spared` are not evicted: the request names or watches them. `may_need_more` is for
        scripts and transactions, which were stopped before their end. For example, a script has needed 10 MB
        so far, and 4 MB are free. The leader then evicts 14 MB: the missing 6 MB, and `RESERVED_MIN`.
        """
        self._measure()
        needs = shortage.cost
        # Deleted data is normally freed in small steps. Freeing all of it now pauses the node, but that is
        # better than evicting live keys or refusing the request.
        if not self.fits(needs) and self.memory.current.free_at_once():
            self._measure()
        if needs.memory + needs.scratch > self._headroom.below_host_limit:
            return MACHINE_IS_FULL
        headroom = shortage.promised = max(self._headroom.below_maxmemory, shortage.promised)
        possible = self._headroom.below_maxmemory + self._headroom.evictable
        wanted = min(needs.memory + may_need_more * max(needs.memory // 4, RESERVED_MIN), possible)
        # Evict only if that can satisfy the request. Otherwise keys would be lost for a write that fails
        # anyway.
        if needs.memory <= wanted > headroom and (
            freed := self.memory.current.make_room(wanted - headroom, spared)
        ):
            shortage.promised += freed
            return False
        return needs.memory <= headroom or OUT_OF_MEMORY

    def after_run(self, memory: int) -> None:
        """Charge the batch that is being prepared with the memory that a run on its draft has taken."""
        for batch in self._proposals.closed[:1]:  # none if this node has lost leadership meanwhile
            self._proposals.charge(batch, Cost(0, memory))
        if memory > GROWTH_MAX:  # the writes behind that run may have been admitted for a small value
            for batch in (*self._proposals.closed, self._proposals.open_batch):
                self._proposals.charge(batch, Cost(needs_dry_run=batch.memory > 0))
