"""Meter: adds up the costs of the commands of one request, and refuses those that exceed a limit.

It sees the exact state: the keyspace itself for a read, and the draft of a run for a write.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct, field

from ironkv.errors import CommandError
from ironkv.resp.replies import SHORT, Reply, size_of
from ironkv.state.commands.costs.model import (
    BYTE_NS,
    REPLACED,
    UNKNOWN,
    WORD_BYTES,
    Cost,
    Sizes,
    cost_of_state,
)
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import LOCAL, Args, Command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.write_limits import WriteLimits

DELETING_NS: Final = 10_000_000_000
"""Work that the deletes of one request may always take, whatever the limit for writes is."""
READS_ESTIMATED_NS: Final = 3_000_000_000
"""Work of reads beyond which they are not estimated, unless a limit asks for that.

An estimate may take a good part of that time itself, and not everywhere can it be interrupted.
"""
LOCAL_NS: Final = 100_000_000
"""Work that a LOCAL command may always take, so that no limit refuses the CONFIG SET that raises it."""
HELD_FREE: Final = 8 << 20
"""Bytes that the replies of a transaction may always hold."""


class Limits(Struct):
    """Limits of one request: its work in nanoseconds, and the replies to the reads of a transaction."""

    write_ns: int = UNKNOWN
    read_ns: int = UNKNOWN
    reply_bytes: int = UNKNOWN
    of_writes: WriteLimits = field(default_factory=WriteLimits)
    """Value of `Keyspace.limits` while a write runs on a draft."""


class TooCostly(CommandError):
    """A request was refused for its estimated work. Nothing was done."""

    def __init__(self, kind: str, work_ns: int, limit_ns: int) -> None:
        super().__init__(
            f"ERR this {kind} would take about {-(-work_ns // 1_000_000)} ms, and limits.max_{kind}_work_ms "
            f"allows {limit_ns // 1_000_000}: split it, or raise the setting"
        )


class LacksMemory(BaseException):
    """Ends a run whose writes need more memory than there is room for. No handler takes it for an error."""

    def __init__(self, cost: Cost) -> None:
        super().__init__()
        self.cost = cost


def check_read(limits: Limits, command: Command, db: Database, args: Args, spent_ns: int = 0) -> int:
    """Return the work of a read or a LOCAL command in ns.

    Raises TooCostly if the work exceeds the limit, together with `spent_ns`.
    """
    if len(args) < command.estimated_from or (command.costs_when and not command.costs_when(args)):
        return 0
    # Without a limit, an exact estimate has no use, and may take as long as the read.
    work_max = READS_ESTIMATED_NS if limits.read_ns == UNKNOWN else limits.read_ns
    work = cost_of_state(command, Sizes(db, work_max), args).work
    if spent_ns + work > limits.read_ns and (command.route is not LOCAL or spent_ns + work > LOCAL_NS):
        raise TooCostly("read", spent_ns + work, limits.read_ns)
    return work


def check_local(work_ns: int, limit_ms: int) -> None:
    """Raise TooCostly if a LOCAL command would hold this node for longer than a read may."""
    if limit_ms and work_ns > limit_ms * 1_000_000:
        raise TooCostly("read", work_ns, limit_ms * 1_000_000)


class ReadMeter:
    """Sum of the reads of one transaction."""

    __slots__ = ("_counted", "_held", "_held_bytes", "_limits", "_spent_ns")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._spent_ns = 0
        self._counted: dict[int, int] = {}
        """Nanoseconds by the `id` of a read. A transaction begins again if it meets an expired key.

        A read refers to this meter, so the read itself as the key would form a cycle.
        """
        self._held_bytes = 0
        self._held: dict[int, int] = {}
        """Bytes of each reply. All of them stay in memory until the transaction ends."""

    def add(self, read: object, command: Command, db: Database, args: Args) -> int:
        """Add a read before it runs, and return its estimated nanoseconds.

        Raises TooCostly, and CommandError if the replies are too large.
        """
        self._spent_ns -= self._counted.pop(id(read), 0)
        self._held_bytes -= self._held.pop(id(read), 0)
        if self._held_bytes > max(self._limits.reply_bytes, HELD_FREE):
            raise CommandError("OOM the replies of this transaction exceed maxmemory-clients: split it")
        self._counted[id(read)] = work = check_read(self._limits, command, db, args, self._spent_ns)
        self._spent_ns += work
        return work

    def hold(self, read: object, reply: Reply) -> None:
        """Add the reply to a read of `add`."""
        if (size := size_of(reply)) >= SHORT:
            self._held[id(read)] = size
            self._held_bytes += size


class WriteMeter(Struct):
    """Sum of the writes of one run on a draft."""

    limits: Limits
    fits: Callable[[Cost, int], bool]
    """Returns whether the leader has room for the memory of a cost, given `promised`."""
    promised: int = 0
    """Bytes for which the leader has made room."""
    work: int = 0
    memory: int = 0
    """Bytes that the data has grown by at its peak."""
    freed: int = 0
    """Bytes of `memory` that the run has freed again, and that later writes use first."""
    stored: dict[tuple[int, bytes], int] | None = None
    """Bytes that estimates have charged for the present values of keys, by database and key."""
    took_ns: int = 0
    """Measured time of the writes with an estimate. It alone counts for deletes, which mostly end early."""
    keys: set[bytes] | None = None
    """Keys whose creation is already counted."""
    held: dict[int, bytes] = field(default_factory=dict)
    held_bytes: int = 0
    """Long strings in the replies of a transaction by identity, and their bytes."""
    popped_bytes: int = 0
    """Memory for the replies of pops."""

    def add(self, cost: Cost) -> None:
        """Add a cost before it arises. Raises TooCostly or LacksMemory."""
        if self.work + cost.work > self.limits.write_ns:
            raise TooCostly("write", self.work + cost.work, self.limits.write_ns)
        reused = min(self.freed, cost.memory)
        scratch = cost.scratch + max(0, self.held_bytes - HELD_FREE)
        total = Cost(0, self.memory + cost.memory - reused, scratch)
        if (cost.memory or cost.scratch) and not self.fits(total, self.promised):
            raise LacksMemory(total)
        self.work = self.work + cost.work
        self.memory = total.memory
        self.freed -= reused

    def add_delete(self, cost: Cost) -> None:
        """Add the memory for the reply of a delete. Its work has no limit. Raises LacksMemory."""
        self.popped_bytes += cost.scratch
        if cost.scratch and self.popped_bytes > HELD_FREE:
            self.add(Cost(0, 0, self.popped_bytes - HELD_FREE))

    def store(self, command: Command, db: Database, args: Args, now_ms: int, memory: int) -> Reply:
        """Run a write that was charged `memory` bytes, and record them for its destination."""
        keys = keys_of(command, args)[command.grown_keys]
        if command.grows is None or len(keys) != 1:
            return command.handler(db, args, now_ms)
        value = Sizes(db, 0).stored
        index = (db.index, keys[0])
        old = value(keys[0])
        reply = command.handler(db, args, now_ms)
        if value(keys[0]) is not old:
            stored = self.stored = self.stored or {}
            if command.grows(args) is REPLACED:
                self.freed += stored.pop(index, 0)
            stored[index] = stored.get(index, 0) + memory
        return reply

    def release(self, command: Command, db: Database, args: Args) -> None:
        """Give credit for the keys in `stored` that a write has deleted, unless their data may live on."""
        if not self.stored:
            return
        keys = keys_of(command, args)
        if not keys:  # SWAPDB moves values, and FLUSHDB frees them later
            self.stored.clear()
        for key in keys:
            if command.grows is not None:  # RENAME or LMOVE, for example
                self.stored.pop((db.index, key), None)
            elif Sizes(db, 0).stored(key) is None:
                self.freed += self.stored.pop((db.index, key), 0)

    def add_requests(self, requests: list[tuple[Command, Args]], size: int) -> None:
        """Add what follows from the `size` bytes of writes that add data. Raises TooCostly or LacksMemory."""
        keys = self.keys = self.keys or set()
        work = BYTE_NS * size
        words = memory = 0
        for command, args in requests:
            words += len(args)
            work += command.word_ns * len(args)
            if args[1] not in keys:
                keys.add(args[1])
                memory += command.key_bytes + WORD_BYTES
        memory += size + WORD_BYTES * (words - 2 * len(requests))
        self.add(Cost(work, memory, size))

    def hold(self, reply: Reply) -> None:
        """Add a reply, whose strings stay in memory until the transaction ends. Raises LacksMemory."""
        before = self.held_bytes
        for each in reply if type(reply) is list else (reply,):
            if type(each) is bytes and len(each) >= SHORT and id(each) not in self.held:
                self.held[id(each)] = each
                self.held_bytes += len(each)
            elif type(each) not in (bytes, int):
                self.held_bytes += size_of(each)
        if self.held_bytes > max(before, HELD_FREE):
            total = Cost(0, self.memory, self.held_bytes - HELD_FREE)
            if not self.fits(total, self.promised):
                raise LacksMemory(total)

    def check_time(self) -> None:
        """Raise TooCostly if the writes so far have taken too long for another one."""
        limit_ns = max(self.limits.write_ns, DELETING_NS)
        if self.took_ns > limit_ns:
            raise TooCostly("write", self.took_ns, limit_ns)
