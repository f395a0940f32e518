"""Counted memory: the memory that is compared with `limits.maxmemory`: the process minus its buffers.

The figure comes from the allocators (`state.commands.admin.process_memory`), and varies by a few 100 kB as
small buffers come and go. We do not add up the sizes of the keys instead. The size of a large collection
would have to be sampled, and one long element in the sample would make a nearly empty node look full.

The old values that a snapshot or a comparison of replicas keeps alive are subtracted, too. They are called
*held memory*, and have to be estimated (`held_memory`). While clients overwrite keys during a snapshot, the
process grows although the data does not. So during a snapshot the result changes only with each new estimate,
and not with the size of the process.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.features.memory.held_memory import HeldMemory
from ironkv.state.commands.admin.memory import SLOT_SAMPLES, footprint
from ironkv.state.commands.admin.process_memory import USUAL, process_memory
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.replication.group import Group
    from ironkv.state.types.values import Value

FLUSHED_SAMPLES: Final = 128
"""Maximum number of values that are sampled to estimate the size of a flushed database."""
HELD_FROM: Final = 0.25
"""Fraction of `limits.maxmemory` below which held memory is not estimated, because the limit is far away."""
HELD_TIME_SHARE: Final = 0.05
"""Fraction of the time that estimating held memory may take while the process exceeds `limits.maxmemory`."""
UNEXPLAINED_MIN: Final = 16 << 20
UNEXPLAINED_SHARE: Final = 1 / 64
"""Growth that forces a new estimate: this fraction of the limit, but at least `UNEXPLAINED_MIN` bytes."""


class CountedMemory:
    """The memory that counts against `maxmemory`. `log_bytes` and `client_bytes` come from `buffers`."""

    def __init__(self, group: Group, log_bytes: Callable[[], int], client_bytes: Callable[[], int]) -> None:
        self._keyspace = group.keyspace
        self._persistence = group.persistence
        self._limits = group.settings.limits
        self._log_bytes = log_bytes
        self._client_bytes = client_bytes
        self.empty = process_memory.bytes()
        """Bytes that the process needed before it had any keys."""
        self.buffers = 0
        """Bytes of the buffers of the log and of the clients at the last measurement."""
        self.held = 0
        """Bytes of held memory that were subtracted from the last result."""
        self._held_memory = HeldMemory(group.keyspace)
        self._data: int | None = None
        """Size in bytes without buffers and held memory at the last estimate; None if no memory is held."""
        self._estimated_at = 0
        """Size in bytes without buffers, but including held memory, at the last estimate."""
        self._estimated_s = -math.inf
        self._estimate_took_s = 0.0
        self.measurements = 0
        """Number of measurements so far. It stays 0 if the allocator has no statistics, as with jemalloc."""
        self._clears = 0
        """Value of `KeyspaceCounters.clears` when a measurement was last forced."""
        self._has_guessed = False
        """Whether the estimated size of garbage was subtracted from the last measurement."""
        self.uncertain = 0
        """Bytes by which the last result may be too low. `free_garbage_now` removes this uncertainty.

        A deleted value that is being freed lazily is subtracted with its full estimated size until it is
        completely gone. A flushed database is subtracted with at least its share of all keys. Both amounts
        may be too high. And during a snapshot, all growth since the last estimate is assumed to be held
        memory, although some of it may be new data.
        """

    def free_garbage_now(self) -> bool:
        """If the last result was uncertain, free all garbage now, force a new measurement and return True."""
        if not self.uncertain:
            return False
        self._keyspace.free_garbage_now()
        self.forget()
        return True

    def forget(self) -> None:
        """Force the next call of `bytes` to measure again, however recent the last measurement is."""
        process_memory.forget()
        self._estimated_s = -math.inf

    def notice_clears(self) -> None:
        """Force a new measurement if a flush has happened, or garbage was freed, since the last one."""
        if self._has_guessed and not self._keyspace.garbage.heaps:
            self._has_guessed = False
            self.forget()
        if self._clears != self._keyspace.counters.clears:
            self._clears = self._keyspace.counters.clears
            self.forget()

    def bytes(self, share: float = USUAL) -> int:
        """Return the bytes that count against `maxmemory`. Flushed databases and garbage do not count.

        Measuring is slow, so a recent result is reused. `share` is the fraction of the time that measurements
        may take: with 0.01, a measurement that took 5 ms is repeated after 500 ms at the earliest.
        """
        before = self.measurements
        keyspace = self._keyspace
        whole = used = self.without_buffers(share)
        garbage = keyspace.garbage
        if garbage.heaps:
            used = max(used - garbage.pending_bytes, 0)
            self._has_guessed = self._has_guessed or self.measurements != before
        self.uncertain = whole - used
        if self._data is not None:  # `held` already includes the flushed databases
            self.uncertain += max(self._data + self.held - self._estimated_at, 0)
        elif garbage.flushed:
            # The estimate by the number of keys includes their hash tables, but it is far too low if the
            # flushed values were large. So take the higher of two estimates.
            of_values = sum(_bytes_of_values(values) for values, _ in garbage.flushed)
            used = min(int(used * (1 - keyspace.cleared_share())), max(used - of_values, 0))
            if not keyspace.captures:  # a running snapshot keeps the flushed databases alive
                self.uncertain = whole - used
        return used

    def without_buffers(self, share: float = USUAL) -> int:
        """Return the bytes in use, minus buffers and held memory. `share` is as for `bytes`."""
        before = self.measurements
        whole = self._with_held(share)
        encoders = self._persistence.encoders()
        limit = self._limits.maxmemory
        if self._data is None:
            if not (encoders and 0 < HELD_FROM * limit <= whole):
                return whole
        elif not (encoders or self._keyspace.garbage.flushed):
            self._data = None
            self.held = 0
            self.forget()  # the last measurement still includes the held memory
            return self._with_held(share)
        if self._data is None or self._is_estimate_due(whole, share):
            began_s = clock.cpu_s()
            held = self._held_memory.estimate(encoders)
            process_memory.forget()
            whole = self._estimated_at = self._with_held(share)
            self._data = max(whole - held, 0)
            self._estimate_took_s = clock.cpu_s() - began_s
            self._estimated_s = clock.stopwatch_s()
        else:
            self.measurements = before  # without a new estimate, nothing is known about the data
        self.held = max(whole - self._data, 0)
        return self._data

    def present_held(self) -> int:
        """Update `held` and return it. This is free while no snapshot or comparison is running."""
        if self.held or self._keyspace.captures:
            self.without_buffers()
        return self.held

    def _is_estimate_due(self, whole: int, share: float) -> bool:
        limit = self._limits.maxmemory
        if whole - self._estimated_at >= max(UNEXPLAINED_MIN, UNEXPLAINED_SHARE * limit):
            return True
        if whole > limit:
            share = max(share, HELD_TIME_SHARE)
        return clock.stopwatch_s() - self._estimated_s >= self._estimate_took_s / share

    def _with_held(self, share: float) -> int:
        """Return the bytes in use, including held memory, minus the buffers of the log and of the clients."""
        # The journal's thread may free its buffers during the measurement, so read their size before and
        # after it.
        log_bytes = self._log_bytes()
        before = process_memory.measurements
        used = process_memory.bytes(share)
        if process_memory.measurements != before:
            self.measurements += 1
            self.buffers = max(log_bytes, self._log_bytes()) + self._client_bytes()
        return max(used - self.buffers, 0)


def _bytes_of_values(by_slot: list[dict[bytes, Value]]) -> int:
    """Estimate the total bytes of the values of a flushed database, by sampling one value per slot."""
    slots = [*filter(None, by_slot)]
    sample = [next(iter(slot.values())) for slot in slots[:: len(slots) // FLUSHED_SAMPLES + 1]]
    sizes = sorted(footprint(value, SLOT_SAMPLES) for value in sample)
    if len(sizes) < 2:
        return sum(sizes)
    largest = sizes.pop()  # it may be an outlier, so it is counted once and not extrapolated
    return largest + sum(sizes) * (sum(map(len, slots)) - 1) // len(sizes)
