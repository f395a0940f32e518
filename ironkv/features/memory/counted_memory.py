"""Counted memory: the memory that `limits.maxmemory` limits. It is that of the process without its buffers.

Measuring the whole process (`state.commands.admin.process_memory`) is slow, and the result varies by some 100
kB as small buffers come and go. That does not matter for a large data set. But a limit just above the memory
in use, as tests of applications set it, would be exceeded at random.

So while there are few keys, their estimated sizes are added up instead. This figure follows each write, as it
does in Redis. The rest of the process counts as constant, until a measurement differs from that constant by
`FLUCTUATION`.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from sys import getsizeof
from typing import TYPE_CHECKING, Final

from ironkv.state.commands.admin.memory import DEADLINE_BYTES, KEY_BYTES, SAMPLES, footprint
from ironkv.state.commands.admin.process_memory import USUAL, process_memory

if TYPE_CHECKING:
    from ironkv.state.keyspace.keyspace import Keyspace

KEYS_MAX: Final = 2_000
"""Maximum number of keys that are counted. That takes about 1 ms."""
FLUCTUATION: Final = 4 << 20
"""Bytes by which the memory outside the keys may change before the estimate follows."""


class CountedMemory:
    """Estimate of the memory in use. `log_bytes` and `client_bytes` are from `features.memory.buffers`."""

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
        self._rest = self.empty
        """Bytes that the process needs besides its keys and its buffers."""
        self._tolerance = 0
        """Bytes by which a measurement may differ without changing `_rest`; 0 before the first one."""
        self._clears = 0
        """Value of `KeyspaceCounters.clears` when a measurement was last forced."""
        self._has_guessed = False
        """Whether garbage was subtracted from the last measurement, which is thus only an estimate."""
        self.uncertain = 0
        """Bytes by which the last result may be too low, and that `free_at_once` would make certain.

        Garbage counts with its whole estimated size until its last slice, and a flushed database with its
        share of all keys, however small its values are. So both may be much smaller than what is subtracted.
        """

    def bytes(self, share: float = USUAL) -> int:
        """Return the bytes in use. They are measured again if that takes at most `share` of the time."""
        counted = self.of_few_keys(share)
        self.uncertain = 0
        return self.of_process(share) if counted is None else counted

    def free_at_once(self) -> bool:
        """Free what has made the last result uncertain, and return whether there was anything."""
        if not self.uncertain:
            return False
        self._keyspace.free_at_once()
        process_memory.forget()
        return True

    def notice_clears(self) -> None:
        """Make the next call measure if the last measurement is older than a FLUSHALL or met garbage."""
        if self._has_guessed and not self._keyspace.garbage.heaps:
            self._has_guessed = False
            process_memory.forget()
        if self._clears != self._keyspace.counters.clears:
            self._clears = self._keyspace.counters.clears
            process_memory.forget()

    def of_process(self, share: float) -> int:
        """Return the bytes in use by the size of the process. Cleared databases and garbage do not count."""
        before = self.measurements
        keyspace = self._keyspace
        whole = used = self.without_buffers(share)
        garbage = keyspace.garbage
        if garbage.heaps:
            used = max(used - garbage.pending_bytes, 0)
            self._has_guessed = self._has_guessed or self.measurements != before
        self.uncertain = whole - used
        if garbage.flushed:
            used = int(used * (1 - keyspace.cleared_share()))
            if keyspace.before_write is None:  # nothing can free what a snapshot in progress holds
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

    def of_few_keys(self, share: float = USUAL) -> int | None:
        """Return the bytes in use by the sizes of the keys, or None if the process must be measured."""
        keys = self._keys_bytes()
        if keys is None:
            return None
        if not self._tolerance:
            process_memory.forget()  # the last measurement may be older than the start
        keyspace = self._keyspace
        before = self.measurements
        rest = self.without_buffers(share) - keys
        if self.measurements != before:  # an older measurement may still include deleted keys
            # A snapshot in progress may hold deleted keys, and so do the garbage and cleared databases.
            is_freed = not (keyspace.cleared_share() or keyspace.garbage.heaps)
            is_exact = (keyspace.before_write is None or not self._tolerance) and is_freed
            if is_exact and abs(rest - self._rest) >= self._tolerance:
                self._rest = rest
                self._tolerance = FLUCTUATION
        # If the keys were overestimated, as by a sample that met the few long elements of a list, the rest is
        # negative. After their deletion it stays so until the next exact measurement.
        total = self._rest + keys
        return total if total > 0 else None

    def _keys_bytes(self) -> int | None:
        """Return the estimated size of all keys and their indexes, or None if there are too many."""
        databases = self._keyspace.used()
        if sum(map(len, databases)) > KEYS_MAX:
            return None
        total = 0
        for database in databases:
            slots = [*filter(None, database.values)]
            values = [*chain.from_iterable(map(dict.values, slots))]
            total += KEY_BYTES * len(values) + sum(map(getsizeof, chain.from_iterable(slots)))
            total += sum(
                getsizeof(each) if type(each) is bytes else footprint(each, SAMPLES) for each in values
            )
            total += DEADLINE_BYTES * sum(map(len, filter(None, database.deadlines)))
        for derived in self._keyspace.observers.derived:
            total += derived.size_bytes
        return total
