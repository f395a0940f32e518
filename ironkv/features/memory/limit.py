"""Adapts the memory limit: lowers `limits.maxmemory` to fit the container, and shrinks a fragmented cache.

A write can be rejected because the data exceeds `maxmemory`, or because a voting node has too little free
memory. Fragmentation can use up the free memory while the data is still below `maxmemory`. Python keeps
objects of up to 512 bytes in separate pages, and rarely returns those pages. Suppose that values of 200 bytes
are gradually replaced by fewer values of 5 kB. The new values cannot use the pages of the old ones, so the
resident size nearly doubles, while the size of the data stays the same.

A *cache* (a node with an eviction policy) that evicted only at `maxmemory` would then reject writes forever.
So it also evicts when free memory is low (design/costs-and-memory.md).
"""

import logging
from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.system import units
from ironkv.system.cgroups import PROCESS_BYTES, process_limit, safe_maxmemory, ulimit_on_data

if TYPE_CHECKING:
    from ironkv.config.settings import Settings

log = logging.getLogger(__name__)

CACHE_SHARE: Final = 0.75
"""Fraction of a container's usable memory that a cache's process may fill. The rest is for fragmentation."""
HEADROOM: Final = 16 << 20
"""Free bytes on the fullest voting node at which a cache has shrunk to its minimum size, the *floor*."""
BUFFERS: Final = 16 << 20
"""Bytes that the caches of the Raft log usually take."""
SLOPE: Final = 3
"""Bytes that a cache may hold above its floor for each free byte above `HEADROOM`."""


def cache_size(maxmemory: int, free: int) -> int:
    """Return the size of the data in bytes above which keys are evicted. It is at most `maxmemory`.

    `free` is the free memory in bytes of the voting node that has the least.

    Simply evicting until enough memory is free would empty the cache, because eviction mostly frees blocks
    inside pages that stay resident. Instead, the result shrinks linearly as `free` shrinks, but never below a
    floor.

    The floor is normally two thirds of `maxmemory`. In the worst case, the container must hold that much data
    in addition to `maxmemory` bytes of old, fragmented pages. If the container is too small for both, the
    floor is lower, down to a quarter of `maxmemory`.
    """
    return min(_floor(maxmemory) + SLOPE * max(free - HEADROOM, 0), maxmemory)


def free_for_full_cache(maxmemory: int) -> int:
    """Return the free bytes below which `cache_size` is less than `maxmemory`."""
    return HEADROOM + (maxmemory - _floor(maxmemory)) // SLOPE


def process_of_full_cache(maxmemory: int) -> int:
    """Return the bytes that the process of a full cache allocates if the count of its data is right."""
    return PROCESS_BYTES + BUFFERS + maxmemory


def smallest_cache(maxmemory: int) -> int:
    """Return the size of the data in bytes below which a lack of free memory evicts no key."""
    return maxmemory // 4


def _floor(maxmemory: int) -> int:
    beside_old_pages = machine_memory.usable_in_container() - PROCESS_BYTES - HEADROOM - BUFFERS - maxmemory
    return max(min(maxmemory * 2 // 3, beside_old_pages), smallest_cache(maxmemory))


class ReachableLimit:
    """The owner of `limits.maxmemory`, which is the configured value unless the container is too small."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._configured = settings.limits.maxmemory
        """The configured or default limit in bytes. It applies again if the container grows."""
        self._without_machine = safe_maxmemory(process_limit() or 0)
        """The default that follows from the container or `ulimit` alone; 0 (no limit) without either."""
        self.is_default_of_machine = (
            settings.has_default_maxmemory and self._configured != self._without_machine
        )
        """Whether the limit is the default, and was derived from the machine's total memory."""

    def note_configured(self) -> None:
        """Record the current value of `limits.maxmemory` as the one that the operator has configured."""
        self._configured = self._settings.limits.maxmemory
        self.is_default_of_machine = (
            self._settings.has_default_maxmemory and self._configured != self._without_machine
        )

    def ignore_machine(self) -> None:
        """Replace the default by that for the container or `ulimit`, or by no limit if there is neither."""
        self._settings.change({"limits.maxmemory": self._without_machine})
        self.note_configured()

    def fit(self, *, is_cache: bool) -> None:
        """Read the container's limit again, since it can change at run time, and adjust `maxmemory` to it."""
        machine_memory.container_size.cache_clear()
        limit = self._configured
        container = machine_memory.container_size()
        if container is not None:
            highest = machine_memory.usable_in_container() * (CACHE_SHARE if is_cache else 1)
            limit = min(limit, max(int(highest) - PROCESS_BYTES, safe_maxmemory(container)))
        # All fragmented address space counts against `ulimit -d`, so a cache may use only the default share
        # of that limit.
        if is_cache and (ulimit := ulimit_on_data()) is not None:
            limit = min(limit, safe_maxmemory(ulimit))
        if limit == self._settings.limits.maxmemory:
            return
        self._settings.change({"limits.maxmemory": limit})
        if limit == self._configured:
            log.info("maxmemory is back at the configured value of %s", units.size(limit))
        else:
            log.warning(
                "maxmemory is lowered from %s to %s, because the node's container or ulimit is too small "
                "for the configured value. Lower maxmemory, or give the node more memory",
                units.size(self._configured),
                units.size(limit),
            )
