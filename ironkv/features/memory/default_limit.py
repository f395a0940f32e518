"""Default limit: keeps the default of `limits.maxmemory` from hurting data that is older than that default.

Without a setting, the limit is half of the machine's memory. Version 0.6.0 had no limit there, so a node may
hold 10 GB on a machine of 16 GB when it is upgraded. With a limit of 8 GB, it would evict 2 GB of keys, or
refuse every write. Such a node warns, and runs without the default until its next start.

But a cache that has filled its default limit is often slightly above it, and must not lose the limit at a
restart. So a node records in its data directory that its data has once fitted below the default. After that,
it drops the default only for data beyond the margin that writes may use. Such data has come from elsewhere,
for example from a leader with a larger machine.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.features.memory.headroom import PROMISED_MARGIN, margin_of
from ironkv.system import units

if TYPE_CHECKING:
    from ironkv.features.memory.counted_memory import CountedMemory
    from ironkv.features.memory.limit import ReachableLimit
    from ironkv.replication.group import Group

log = logging.getLogger(__name__)

FILE: Final = "default-maxmemory"
"""File with the default in bytes, as a decimal number. It exists once the data has fitted below it."""


class DefaultLimit:
    """Compares the data with the default when the node begins to serve, and when it becomes the leader."""

    def __init__(
        self, group: Group, memory: CountedMemory, limit: ReachableLimit, changed: Callable[[], None]
    ) -> None:
        """Read the record. `changed` is called after `limits.maxmemory` has changed."""
        self._group = group
        self._memory = memory
        self._limit = limit
        self._changed = changed
        self._file = group.persistence.directory.path / FILE
        self._has_compared = False
        self._fitted_below = 0
        """The default in bytes below which the data has once fitted; 0 if it never has."""
        try:
            self._fitted_below = int(self._file.read_bytes())
        except (OSError, ValueError):
            log.debug("the data has not been compared with the default of maxmemory yet")

    def check(self) -> None:
        """Drop the default if the data exceeds it, and cannot have grown to that size under it."""
        if not self._group.is_serving or not self._limit.is_default_of_machine:
            return
        # A follower may briefly hold its data twice, while it loads the leader's snapshot.
        if self._has_compared and not self._group.leading:
            return
        self._has_compared = True
        default = self._group.settings.limits.maxmemory
        margin = int(PROMISED_MARGIN * margin_of(default))
        # The total memory of a machine varies a little from one boot to the next.
        has_fitted = 0 < self._fitted_below <= default + margin // 8
        allowed = default + (margin if has_fitted else 0)
        if self._memory.bytes() > allowed:
            self._group.keyspace.free_at_once()  # the size of deleted data is only estimated
            self._memory.forget()  # the last measurement may be old
        if (used := self._memory.bytes()) <= allowed:
            if not has_fitted:
                self._fitted_below = default
                self._group.persistence.write_file(self._file, b"%d\n" % default, lambda error: None)
            return
        log.warning(
            "the data takes %s, which is more than the default maxmemory of %s (half of the machine's "
            "memory), so this node runs without that default. One write to a huge collection can now "
            "exhaust its memory: add memory or delete keys and then restart it, or set maxmemory",
            units.size(used),
            units.size(default),
        )
        self._limit.ignore_machine()
        self._changed()
