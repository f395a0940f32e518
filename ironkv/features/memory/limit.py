"""Memory limit: fits `limits.maxmemory` to the container, and tells a cache how much of it to use.

Two measures can refuse a write: the memory in use, and the free memory of the voters. They differ by the
fragmentation. Python keeps objects of up to 512 bytes apart from larger ones, and hardly returns their pages.
So when the values of a cache grow from 200 bytes to 5 kB, the resident size nearly doubles while the memory
in use stays the same. A cache must evict for both measures, or it would refuse writes for ever (decision 69).
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.system import units
from ironkv.system.cgroups import DATA_SHARE, process_limit, ulimit_on_data

if TYPE_CHECKING:
    from ironkv.config.settings import Settings

log = logging.getLogger(__name__)

CACHE_SHARE: Final = 0.75
"""Share of a container's usable memory that a cache may fill. The rest is for values of other sizes."""
HEADROOM: Final = 16 << 20
"""Free bytes of the fullest voter at which a cache has shrunk to its floor."""
BUFFERS: Final = 16 << 20
"""Bytes that the caches of the log usually take beside the data."""
SLOPE: Final = 3
"""Bytes that a cache may hold above its floor for each further free byte."""


def cache_size(maxmemory: int, empty: int, free: int) -> int:
    """Return the bytes in use above which keys are evicted, if the fullest voter has `free` bytes left.

    A node without keys uses `empty` bytes. Evicting hardly lowers the resident size: it mostly makes room
    within it. So a cache that evicted until enough is free would end up empty. Instead, its size is a
    function of the free memory, with a floor. The floor is two thirds of `maxmemory`, or less if that would
    not fit into the container beside the pages of a whole former content.
    """
    return min(_floor(maxmemory, empty) + SLOPE * max(free - HEADROOM, 0), maxmemory)


def free_for_full_cache(maxmemory: int, empty: int) -> int:
    """Return the free bytes below which `cache_size` is less than `maxmemory`."""
    return HEADROOM + (maxmemory - _floor(maxmemory, empty)) // SLOPE


def _floor(maxmemory: int, empty: int) -> int:
    data = maxmemory - empty
    floor = min(maxmemory * 2 // 3, machine_memory.usable_in_container() - HEADROOM - BUFFERS - data)
    return max(floor, empty + data // 4)


class ReachableLimit:
    """Keeper of `limits.maxmemory`: the configured value, or the highest one that the container allows."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._configured = settings.limits.maxmemory
        """Bytes that the operator has asked for, or the default. They apply again if the container grows."""
        self._without_machine = int((process_limit() or 0) * DATA_SHARE)
        """The default if the size of the machine is ignored, as it was up to version 0.6.0."""
        self.is_default_of_machine = (
            settings.has_default_maxmemory and self._configured != self._without_machine
        )
        """Whether the limit is the default, and follows from the size of the machine."""

    def note_configured(self) -> None:
        """Remember the present value as that of the operator."""
        self._configured = self._settings.limits.maxmemory
        self.is_default_of_machine = False

    def ignore_machine(self) -> None:
        """Replace the default by that of the container alone, or by no limit outside of a container."""
        self._settings.change({"limits.maxmemory": self._without_machine})
        self.note_configured()

    def fit(self, *, is_cache: bool) -> None:
        """Read the container's limit, which can change while the node runs, and adapt the setting."""
        machine_memory.container_size.cache_clear()
        limit = self._configured
        container = machine_memory.container_size()
        if container is not None:
            highest = machine_memory.usable_in_container() * (CACHE_SHARE if is_cache else 1)
            limit = min(limit, int(max(highest, container * DATA_SHARE)))
        # Fragmentation counts in full against `ulimit -d`, so a cache gets no more there than by default.
        if is_cache and (ulimit := ulimit_on_data()) is not None:
            limit = min(limit, int(ulimit * DATA_SHARE))
        if limit == self._settings.limits.maxmemory:
            return
        self._settings.change({"limits.maxmemory": limit})
        if limit == self._configured:
            log.info("maxmemory is %s again, as configured", units.size(limit))
        else:
            log.warning(
                "maxmemory is lowered from %s to %s, because the node's memory limit allows no more: "
                "lower the setting, or give the node more memory",
                units.size(self._configured),
                units.size(limit),
            )
