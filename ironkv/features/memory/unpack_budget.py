"""Decides how much memory the unpacked collections of a node may take (design/costs-and-memory.md).

A collection of some hundred elements is small while it is compressed. A command unpacks the collection, which
takes up to a millisecond and about ten times the memory (`state.types.packing`). So a node keeps collections
unpacked for as long as it can afford to. If an application goes round more collections than the budget holds,
every command must unpack its value, and takes many times as long.

The budget is the part of `maxmemory` that the data does not use, but at most half of the spare memory. On a
node that is nearly full, it is an eighth of the spare memory. For example, with 800 MB to spare and a
`maxmemory` of 500 MB, unpacked collections may take 400 MB beside 50 MB of data, and 100 MB beside 450 MB. As
the data grows, or a snapshot holds old values, the budget shrinks. The rest of the spare memory is for
snapshots and growing hash tables (design/costs-and-memory.md).

The keyspace enforces the budget between any two commands. This file only sets it.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.types.packing import UNPACKED_BUDGET_MIN
from ironkv.system import clock
from ironkv.system.cgroups import PROCESS_BYTES

if TYPE_CHECKING:
    from ironkv.replication.group import Group

SPARE_SHARE: Final = 0.125
"""Fraction of the spare memory that unpacked collections may take, however full `maxmemory` is."""
SPARE_SHARE_MAX: Final = 0.5
"""Fraction of the spare memory that they may take while `maxmemory` has that much left."""
COMPRESSED_AT_ONCE: Final = 4 << 20
"""Bytes of unpacked collections that are compressed without a pause. That takes about 10 ms."""
COMPRESSED_AT_ONCE_IF_SHORT: Final = 32 << 20
"""The same limit while the node has hardly any free memory."""
UNMEASURED_GROWTH: Final = 1 << 20
"""Bytes by which the process may grow before the spare memory is measured again."""


class UnpackBudget:
    """The owner of `Keyspace.unpacked_budget`. Call its methods only while no command handler is running."""

    def __init__(self, group: Group) -> None:
        self._keyspace = group.keyspace
        self._limits = group.settings.limits
        self._scheduler = group.scheduler
        self._measured_size = 0
        """Size of the process at the last measurement, or 0 if the next call of `follow` must measure."""
        group.keyspace.counters.time_with(lambda: clock.cpu_s())

    def follow(self) -> None:
        """Call `fit` if the process has grown, or if the last call has left collections to compress."""
        if process_memory.own_bytes() - self._measured_size >= UNMEASURED_GROWTH:
            self.fit()

    def fit(self) -> None:
        """Measure the spare memory, set the budget, and compress some of what exceeds the budget."""
        keyspace = self._keyspace
        keyspace.settle()
        unpacked = keyspace.unpacked_bytes()
        free = machine_memory.until_full(process_memory.unused)
        spare = free + unpacked
        # An operator who sets a low `maxmemory` expects a small process, even on a large machine.
        maxmemory = self._limits.maxmemory or machine_memory.UNLIMITED
        when_full = min(int(SPARE_SHARE * spare), maxmemory)
        when_empty = min(int(SPARE_SHARE_MAX * spare), maxmemory - self._data_bytes(unpacked))
        budget = max(when_full, when_empty, UNPACKED_BUDGET_MIN)
        # Compressing hundreds of megabytes at once would block the node, so the budget falls in steps.
        step = COMPRESSED_AT_ONCE_IF_SHORT if free < machine_memory.RESERVE else COMPRESSED_AT_ONCE
        keyspace.limit_unpacked(max(budget, unpacked - step))
        self._measured_size = process_memory.own_bytes() if keyspace.unpacked_budget == budget else 0

    def _data_bytes(self, unpacked: int) -> int:
        """Return the memory that the data takes beside the `unpacked` bytes of unpacked collections.

        The counted size can be far too high for that, because it includes the strings of every collection
        without compression, whether the collection is compressed or unpacked. For example, 1,100 lists of 500
        JSON events count as 110 MB, and take 135 MB when all are unpacked. They fit into a `maxmemory` of
        192 MB, but not into the 82 MB that the count leaves. So the process's size is a second upper bound.
        """
        allocated = process_memory.own_bytes() - process_memory.unused - PROCESS_BYTES - unpacked
        return min(self._keyspace.size_bytes(), max(allocated, 0))

    def compress_all(self, done: Callable[[], None]) -> None:
        """Compress all unpacked collections, and then call `done`. Clients are served in between."""
        self._keyspace.settle()
        self._compress(self._keyspace.unpacked_bytes(), done)

    def _compress(self, left: int, done: Callable[[], None]) -> None:
        """Compress another `left` bytes. Clients may unpack values faster, so this does not wait for 0."""
        self._keyspace.compress_down_to(self._keyspace.unpacked_bytes() - min(left, COMPRESSED_AT_ONCE))
        if left > COMPRESSED_AT_ONCE:
            self._scheduler.call_later(0.0, lambda: self._compress(left - COMPRESSED_AT_ONCE, done))
        else:
            done()
