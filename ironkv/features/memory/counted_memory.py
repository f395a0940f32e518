"""Counted memory: the memory that `limits.maxmemory` limits. It is that of the process without its buffers.

It is always measured (`state.commands.admin.process_memory`), and varies by some 100 kB as small buffers come
and go. Adding up the sizes of the keys would need samples of large collections, and one long element in a
sample would make a nearly empty node look full.

What a snapshot or a comparison of replicas holds is a buffer, too (`held_memory`). While one runs, the size
of the process says little about the data. So the result then stays the same from one measurement to the next.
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
"""Maximum values from which the size of a flushed database is estimated."""
HELD_FROM: Final = 0.25
"""Share of `limits.maxmemory` below which held memory is not estimated, because no decision depends on it."""
HELD_TIME_SHARE: Final = 0.05
"""Share of the time that these estimates may take while the whole process exceeds `limits.maxmemory`."""
UNEXPLAINED_MIN: Final = 16 << 20
UNEXPLAINED_SHARE: Final = 1 / 64
"""Growth of the process that makes an estimate due: the larger of these bytes and this share of the limit."""


class CountedMemory:
    """The memory in use. `log_bytes` and `client_bytes` are from `features.memory.buffers`."""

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
        """Bytes that the last result has left out because a snapshot or a comparison holds them."""
        self._held_memory = HeldMemory(group.keyspace)
        self._data: int | None = None
        """Bytes without buffers and held memory at the last estimate; None while nothing is estimated."""
        self._estimated_at = 0
        """Bytes without buffers, but with the held memory, at the last estimate."""
        self._estimated_s = -math.inf
        self._estimate_took_s = 0.0
        self.measurements = 0
        """Number of measurements. It stays 0 where the allocators do not report."""
        self._clears = 0
        """Value of `KeyspaceCounters.clears` when a measurement was last forced."""
        self._has_guessed = False
        """Whether garbage was subtracted from the last measurement, which is thus only an estimate."""
        self.uncertain = 0
        """Bytes by which the last result may be too low, and that `free_at_once` would make certain.

        Garbage counts with its whole estimated size until its last slice, and a flushed database with at
        least its share of all keys. So both may be much smaller than what is subtracted. And during a
        snapshot, all growth since the last estimate counts as held memory, although it may be data.
        """

    def free_at_once(self) -> bool:
        """Free what has made the last result uncertain, and return whether there was anything."""
        if not self.uncertain:
            return False
        self._keyspace.free_at_once()
        self.forget()
        return True

    def forget(self) -> None:
        """Make the next call measure, whatever the cost."""
        process_memory.forget()
        self._estimated_s = -math.inf

    def notice_clears(self) -> None:
        """Make the next call measure if the last measurement is older than a FLUSHALL or met garbage."""
        if self._has_guessed and not self._keyspace.garbage.heaps:
            self._has_guessed = False
            self.forget()
        if self._clears != self._keyspace.counters.clears:
            self._clears = self._keyspace.counters.clears
            self.forget()

    def bytes(self, share: float = USUAL) -> int:
        """Return the bytes in use. They are measured again if that takes at most `share` of the time.

        Cleared databases and garbage do not count.
        """
        before = self.measurements
        keyspace = self._keyspace
        whole = used = self.without_buffers(share)
        garbage = keyspace.garbage
        if garbage.heaps:
            used = max(used - garbage.pending_bytes, 0)
            self._has_guessed = self._has_guessed or self.measurements != before
        self.uncertain = whole - used
        if self._data is not None:  # `held` includes the flushed databases
            self.uncertain += max(self._data + self.held - self._estimated_at, 0)
        elif garbage.flushed:
            # The share of the keys covers their tables, too, but is far too low if the values were large.
            of_values = sum(_bytes_of_values(values) for values, _ in garbage.flushed)
            used = min(int(used * (1 - keyspace.cleared_share())), max(used - of_values, 0))
            if not keyspace.captures:  # nothing can free what a snapshot in progress holds
                self.uncertain = whole - used
        return used

    def without_buffers(self, share: float = USUAL) -> int:
        """Return the bytes of the process without its buffers, and without what snapshots hold."""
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
            self.forget()  # the last measurement has counted the held memory as in use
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
            self.measurements = before  # a measurement of the process alone says nothing about the data
        self.held = max(whole - self._data, 0)
        return self._data

    def present_held(self) -> int:
        """Bring `held` up to date, and return it. This costs nothing while no snapshot or comparison runs."""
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
        """Return the bytes of the process without the buffers of the log and of the clients."""
        # The journal's thread may free its buffers during a measurement, so they are also read before it.
        log_bytes = self._log_bytes()
        before = process_memory.measurements
        used = process_memory.bytes(share)
        if process_memory.measurements != before:
            self.measurements += 1
            self.buffers = max(log_bytes, self._log_bytes()) + self._client_bytes()
        return max(used - self.buffers, 0)


def _bytes_of_values(by_slot: list[dict[bytes, Value]]) -> int:
    """Estimate the bytes of the values of a flushed database, from one value each of some slots."""
    slots = [*filter(None, by_slot)]
    sample = [next(iter(slot.values())) for slot in slots[:: len(slots) // FLUSHED_SAMPLES + 1]]
    sizes = sorted(footprint(value, SLOT_SAMPLES) for value in sample)
    if len(sizes) < 2:
        return sum(sizes)
    largest = sizes.pop()  # it may be the only one of its kind, so it stands for no other value
    return largest + sum(sizes) * (sum(map(len, slots)) - 1) // len(sizes)
