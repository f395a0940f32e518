"""Counters: the statistics of a keyspace. They belong to one process, and are not part of the state."""

from collections.abc import Callable

from msgspec import Struct


class KeyspaceCounters(Struct):
    """Numbers of events since this process started."""

    changes: int = 0
    """Changes that commands have made to keys. A script compares it to learn whether a write did anything."""
    ttls_set: int = 0
    """Deadlines that the current entry has given to keys and hash fields, new or not.

    This decides how many expired keys the entry frees, so every way to set a deadline must count alike.
    """
    write_error: Exception | None = None
    """Unexpected exception of a write in the current entry, which may have left that write half done."""
    expired: int = 0
    """Expired keys that were removed."""
    expired_fields: int = 0
    """Expired fields of hashes that were removed."""
    evicted: int = 0
    hits: int = 0
    """Keys that reads have found."""
    misses: int = 0
    """Keys that reads have not found."""
    clears: int = 0
    """Number of flushes and of calls of `Keyspace.sweep`. After each, the memory must be measured again."""
    swept: int = 0
    """Large values, and keys of flushed databases, that `Keyspace.sweep` has freed."""
    unpacking_s: float = 0.0
    """CPU time for unpacking compressed values and compressing them again, if there is a `cpu_clock`."""
    built_bytes: int = 0
    """Memory of the structures that unpacking has built."""
    over_budget: int = 0
    """Unpacked collections that were compressed again, because they exceeded the budget."""
    cpu_clock: Callable[[], float] = float
    """Returns the CPU time in seconds. The state reads no clock itself, so it is 0 until `time_with`."""

    def time_with(self, cpu_clock: Callable[[], float]) -> None:
        """Set `cpu_clock`."""
        self.cpu_clock = cpu_clock

    def reset(self) -> None:
        """Reset the counters that INFO shows, for CONFIG RESETSTAT.

        `changes` and `clears` are not reset, because other code compares them with earlier values to detect
        that something has happened.
        """
        self.expired = 0
        self.expired_fields = 0
        self.evicted = 0
        self.hits = 0
        self.misses = 0
        self.swept = 0
        self.unpacking_s = 0.0
