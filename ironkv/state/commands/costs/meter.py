"""Meter: the limits of one request, and the estimates by which a read is refused before it runs.

Writes are measured instead (`write_meter`).
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from ironkv.errors import CommandError
from ironkv.resp.replies import SHORT, Reply, size_of
from ironkv.state.commands.costs.model import (
    UNKNOWN,
    Sizes,
    cost_of_state,
)
from ironkv.state.commands.table import LOCAL, Args, Command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.write_limits import WriteLimits

READS_ESTIMATED_NS: Final = 3_000_000_000
"""Work of reads beyond which they are not estimated, unless a limit asks for that.

An estimate may take a good part of that time itself, and not everywhere can it be interrupted.
"""
LOCAL_NS: Final = 100_000_000
"""Work that a LOCAL command may always take, so that no limit refuses the CONFIG SET that raises it."""
HELD_FREE: Final = 8 << 20
"""Bytes that the replies of a transaction may always hold."""
PLAIN_WRITE_NS: Final = 250_000
"""Most work that a plain write may take beyond its estimate, whatever is stored (`tests/rows/test_plain.py`).

SMOVE, for example, may unpack two values, for which two others must be packed.
"""


class Limits(Struct):
    """Limits of one request: its work in nanoseconds, and the replies to the reads of a transaction."""

    write_ns: int = UNKNOWN
    read_ns: int = UNKNOWN
    reply_bytes: int = UNKNOWN
    of_writes: WriteLimits | None = field(default_factory=WriteLimits)
    """Value of `Keyspace.limits` while a write runs on a draft."""

    def must_measure(self, writes: int) -> bool:
        """Return whether a request with so many writes needs a trial even if all of them are plain."""
        return writes > 1 and writes * PLAIN_WRITE_NS > self.write_ns


class TooCostly(CommandError):
    """A request was refused for its estimated work. Nothing was done."""

    def __init__(self, kind: str, work_ns: int, limit_ns: int) -> None:
        super().__init__(
            f"ERR this {kind} would take about {-(-work_ns // 1_000_000)} ms, and limits.max_{kind}_work_ms "
            f"allows {limit_ns // 1_000_000}: split it, or raise the setting"
        )


def check_read(limits: Limits, command: Command, db: Database, args: Args, spent_ns: int = 0) -> int:
    """Return the work of a read or a LOCAL command in ns.

    Raises TooCostly if the work exceeds the limit, together with `spent_ns`.
    """
    if len(args) < command.estimated_from:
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
