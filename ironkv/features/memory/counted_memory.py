"""Counted memory: the memory that `limits.maxmemory` limits. It is that of the process without its buffers.

It is always measured (`state.commands.admin.process_memory`), and varies by some 100 kB as small buffers come
and go. Adding up the sizes of the keys would need samples of large collections, and one long element in a
sample would make a nearly empty node look full.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.state.commands.admin.memory import SLOT_SAMPLES, footprint
from ironkv.state.commands.admin.process_memory import USUAL, process_memory

if TYPE_CHECKING:
    from ironkv.state.keyspace.keyspace import Keyspace
    from ironkv.state.types.values import Value

FLUSHED_SAMPLES: Final = 128
"""Maximum values from which the size of a flushed database is estimated."""


class CountedMemory:
    """The memory in use. `log_bytes` and `client_bytes` are from `features.memory.buffers`."""

    def __init__(
        self, keyspace: Keyspace, log_bytes: Callable[[], int], client_bytes: Callable[[], int]
    ) -> None:
        self._keyspace = keyspace
        self._log_bytes = log_bytes
        self._client_bytes = client_bytes
        self.empty = process_memory.bytes()
        """Bytes that the process needed before it had any keys."""
        self.buffers = 0
        """Bytes of the buffers at the last measurement."""
        self.measurements = 0
        """Number of measurements. It stays 0 where the allocators do not report."""
        self._clears = 0
        """Value of `KeyspaceCounters.clears` when a measurement was last forced."""
        self._has_guessed = False
        """Whether garbage was subtracted from the last measurement, which is thus only an estimate."""
        self.uncertain = 0
        """Bytes by which the last result may be too low, and that `free_at_once` would make certain.

        Garbage counts with its whole estimated size until its last slice, and a flushed database with at
        least its share of all keys. So both may be much smaller than what is subtracted.
        """

    def free_at_once(self) -> bool:
        """Free what has made the last result uncertain, and return whether there was anything."""
        if not self.uncertain:
            return False
        self._keyspace.free_at_once()
        process_memory.forget()
        return True

    def forget(self) -> None:
        """Make the next call measure, whatever the cost."""
        process_memory.forget()

    def notice_clears(self) -> None:
        """Make the next call measure if the last measurement is older than a FLUSHALL or met garbage."""
        if self._has_guessed and not self._keyspace.garbage.heaps:
            self._has_guessed = False
            process_memory.forget()
        if self._clears != self._keyspace.counters.clears:
            self._clears = self._keyspace.counters.clears
            process_memory.forget()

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
        if garbage.flushed:
            # The share of the keys covers their tables, too, but is far too low if the values were large.
            of_values = sum(_bytes_of_values(values) for values, _ in garbage.flushed)
            used = min(int(used * (1 - keyspace.cleared_share())), max(used - of_values, 0))
            if not keyspace.captures:  # nothing can free what a snapshot in progress holds
                self.uncertain = whole - used
        return used

    def without_buffers(self, share: float = USUAL) -> int:
        """Return the bytes of the process without its buffers."""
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
