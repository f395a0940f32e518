"""Measures the leader's `Scarcity`: how close `maxmemory`, the machine, the quota and the disk are."""

from typing import TYPE_CHECKING, Final

from ironkv.features.memory.headroom import UNNOTICED_MIN, margin_of
from ironkv.features.memory.machine_memory import UNLIMITED
from ironkv.server.scarcity import RecentPeak, Scarcity
from ironkv.system.fill import FULL, NEARLY_FULL, SpaceLimit

if TYPE_CHECKING:
    from ironkv.features.memory.eviction import Eviction
    from ironkv.features.memory.free_memory import FreeMemory
    from ironkv.features.memory.headroom import WriteHeadroom
    from ironkv.replication.group import Group

NODES_OF_MACHINE: Final = 3
"""Nodes that may share a machine, so that each byte of data takes this many bytes of its memory."""
UNNOTICED_FILL: Final = 0.03
"""Part of a margin that writes may use before the leader measures again."""


class _Growth:
    """The soft fill of a limit that does not count the data itself."""

    def __init__(self) -> None:
        self._peak = RecentPeak()
        self._base: float | None = None
        """Smallest lasting size since the limit was reached; None while it is not."""

    def fill(self, used: int, margin: int, hard_fill: float, *, is_full: bool) -> float:
        if not is_full:
            self._base = None
            return hard_fill
        peak = self._peak.update(used)
        self._base = used if self._base is None else min(self._base, peak)
        return FULL + max(used - self._base, 0) / margin


class ScarcityMeter:
    """The measurements of one node. A follower measures only its disk."""

    def __init__(self, group: Group, headroom: WriteHeadroom, free: FreeMemory, eviction: Eviction) -> None:
        self._group = group
        self._headroom = headroom
        self._free = free
        self._eviction = eviction
        self._machine_free = UNLIMITED
        """Bytes by which the fullest voter could grow at the last `read_machine`."""
        self._has_outgrown_eviction = False
        """Whether eviction has run out of keys since the data was last within `maxmemory`.

        Otherwise a job's lock with a TTL would make a full node look like a cache, until the lock is evicted.
        """
        self._machine_growth = _Growth()
        self._disk_growth = _Growth()
        self._journal_growth = _Growth()
        self._disk_margin = 1
        """The largest margin since the disk has become full. It would otherwise shrink with each snapshot."""

    @property
    def _leads(self) -> bool:
        return self._group.leading and self._group.is_serving

    def read_machine(self) -> None:
        """Read the machine's free memory, which takes too long for each request. A cache evicts instead."""
        is_needed = self._leads and not self._eviction.has_policy
        self._machine_free = self._free.steady() if is_needed else UNLIMITED

    def measure(self, ordinary_bytes: int, *, is_over_limit: bool) -> Scarcity:
        """Measure all limits.

        `ordinary_bytes` is that of `Triage`. `is_over_limit` says that there is more data than the leader may
        have or evict.
        """
        used = self._group.keyspace.size_bytes()
        memory = self._of_maxmemory(used, is_over_limit=is_over_limit)
        machine = self._of_machine(used)
        disk = self._of_disk(used, ordinary_bytes)
        return max(memory, machine, disk, key=lambda each: each.fill)._replace(
            soft_fill=max(memory.soft_fill, machine.soft_fill, disk.soft_fill),
            hard_fill=max(machine.hard_fill, disk.hard_fill),
            is_evicting=memory.is_evicting,
        )

    def until_next(self, scarcity: Scarcity) -> int:
        """Return the bytes that writes may add until the next measurement is due."""
        if scarcity.fill >= NEARLY_FULL:
            return int(scarcity.margin * UNNOTICED_FILL)
        used = self._group.keyspace.size_bytes()
        until_short = self._machine_free - margin_of(used) - int(used * (FULL / NEARLY_FULL - 1))
        return max(until_short // NODES_OF_MACHINE, UNNOTICED_MIN)

    def _of_maxmemory(self, used: int, *, is_over_limit: bool) -> Scarcity:
        group = self._group
        limit = group.settings.limits.maxmemory
        fill = 0.0
        is_evicting = False
        self._has_outgrown_eviction = is_over_limit or (self._has_outgrown_eviction and used > limit)
        if self._leads and (self._has_outgrown_eviction or not self._eviction.has_policy):
            fill = self._headroom.fill()
        elif self._leads and limit:  # a cache is meant to be full
            fill = min(self._eviction.bytes_without_policy() / limit, FULL)
            is_evicting = used >= NEARLY_FULL * limit
        if not (self._leads and group.driver.applied_term == group.driver.core.hard.term):
            self._headroom.forget_margin()  # entries of other leaders may still add any amount
        return Scarcity(fill, 0.0, SpaceLimit.MAXMEMORY, limit, margin_of(limit), is_evicting)

    def _of_machine(self, used: int) -> Scarcity:
        margin = margin_of(used)
        spare = self._machine_free - margin
        hard_fill = used / (used + spare) if spare > 0 else FULL - spare / margin
        soft_fill = self._machine_growth.fill(used, margin, hard_fill, is_full=spare <= 0)
        return Scarcity(soft_fill, hard_fill, SpaceLimit.MACHINE, used, margin)

    def _of_disk(self, used: int, ordinary_bytes: int) -> Scarcity:
        disk = self._group.persistence.disk
        disks = self._group.full_disks
        # A follower's report that it is full counts for a second, even if a lower fill has followed it.
        hard_fill = max(disks.fill, 0.0 if disks.lacking is None else FULL)
        is_full = self._leads and hard_fill >= FULL
        margin = self._disk_margin = max(disk.margin, self._disk_margin if is_full else 1)
        # While no snapshot fits, nothing trims the journal, so even overwriting a value takes space.
        is_untrimmed = is_full and disk.has_refused_snapshot
        soft_fill = max(
            self._disk_growth.fill(used, margin, hard_fill, is_full=is_full),
            self._journal_growth.fill(ordinary_bytes, margin, 0.0, is_full=is_untrimmed),
        )
        limit = SpaceLimit.QUOTA if disk.is_quota_scarcer else SpaceLimit.DISK
        return Scarcity(soft_fill, hard_fill, limit, used, margin)
