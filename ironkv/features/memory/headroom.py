"""Calculates the *headroom*: how many more bytes writes may add before a memory limit is reached.

Writes may exceed `limits.maxmemory` by a *margin* (`margin_of`), but must always fit into the free memory of
every voting node.
"""

from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.server.admission import Headroom
from ironkv.state.import_limit import import_limit
from ironkv.state.keyspace.size_count import EMPTY_BYTES
from ironkv.system.fill import EXHAUSTED, FULL, NEARLY_FULL

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.features.memory.free_memory import FreeMemory
    from ironkv.state.keyspace.keyspace import Keyspace

MARGIN_MIN: Final = 48 << 20
MARGIN_SHARE: Final = 0.075
"""Margin by which writes may exceed `limits.maxmemory`: this fraction of it, but at least `MARGIN_MIN` bytes.

This is three quarters of the margin that the documentation promises. The last quarter covers errors in the
estimated sizes of writes.
"""
PROMISED_MARGIN: Final = 4 / 3
"""The documented margin, as a multiple of `margin_of`."""
AMPLE_MIN: Final = 256 << 20
"""Minimum bytes that writes may take from the machine for `Headroom.is_ample` to be true."""
UNNOTICED_MIN: Final = 1 << 20
"""Bytes of writes after which a leader that is close to `maxmemory` checks its memory again."""
UNNOTICED_SHARE: Final = 0.02
"""Fraction of a small `maxmemory` by which writes may enter its last tenth before the leader notices."""


def margin_of(limit: int) -> int:
    """Return the bytes by which writes may exceed this value of `limits.maxmemory`."""
    return max(MARGIN_MIN, int(limit * MARGIN_SHARE))


class WriteHeadroom:
    """The calculation of how much data commands may still add."""

    def __init__(self, settings: Settings, keyspace: Keyspace, free: FreeMemory) -> None:
        self._settings = settings
        self._keyspace = keyspace
        self._free = free
        self._limit: int | None = None
        self._base = 0
        """The last seen `limits.maxmemory`, and the memory use in bytes from which the margin is counted.

        The margin normally starts at the limit. If an operator sets the limit below the memory that is
        already in use, the margin starts at that memory instead. Redis also accepts some writes in this
        situation.
        """

    def headroom(self, *, evicts: bool, end: float = EXHAUSTED) -> Headroom:
        """Return the headroom up to the fill `end`. `evicts` says whether this node evicts keys when full."""
        limit = self._settings.limits.maxmemory
        machine = self._free.for_writes()
        table = self._free.for_table()
        if not limit:
            return Headroom(machine_memory.UNLIMITED, machine, table, machine_memory.UNLIMITED, 0)
        used = self._keyspace.settled_bytes()
        data = self._margin_begins(used) + int((end - FULL) * margin_of(limit)) - used
        # A dry run aborts a write once the process has grown by `machine` bytes. If that is less than `data`,
        # the write cannot exceed `maxmemory` and its margin either.
        is_ample = AMPLE_MIN <= machine <= data
        if evicts:
            return Headroom(data, machine, table, data, used - EMPTY_BYTES, is_ample)
        until_recheck = max(limit - used, UNNOTICED_MIN)
        if (until_short := int(limit * NEARLY_FULL) - used) > 0:
            until_recheck = max(until_short, min(UNNOTICED_MIN, int(limit * UNNOTICED_SHARE)))
        return Headroom(data, machine, table, until_recheck, 0, is_ample)

    def fill(self) -> float:
        """Return the data's size on the scale of `system.fill`; 0 without a limit."""
        limit = self._settings.limits.maxmemory
        used = self._keyspace.size_bytes()
        base = self._margin_begins(used)
        if not limit:
            return 0.0
        return used / limit if used <= limit else FULL + max(used - base, 0) / margin_of(limit)

    def forget_margin(self) -> None:
        """Decide anew where the margin begins. A follower's data grows regardless of its own limit."""
        self._limit = None

    def _margin_begins(self, used: int) -> int:
        """Update and return `_base`."""
        limit = self._settings.limits.maxmemory
        if limit != self._limit:
            used = self._keyspace.settled_bytes()
        if self._limit is None and used < limit + margin_of(limit) * PROMISED_MARGIN:
            self._base = limit  # workers may have used the margin, and a new leader gets no other
        elif limit != self._limit:
            self._base = max(limit, used)
        else:  # under the same limit, the base only falls
            self._base = max(limit, min(used, self._base))
        self._limit = limit
        return self._base

    def headroom_for_import(self, *, is_frozen: bool, unevictable: int | None) -> int:
        """Return how many bytes a slot move from another shard may still add. The result may be negative.

        `is_frozen` is True in the move's last phase, in which clients of the moving slots must wait. So that
        this phase can complete, the last keys may exceed `maxmemory` by 24 MB, which is half of the smallest
        margin (`MARGIN_MIN`).

        A cache evicts its own keys to make space, so only the `unevictable` bytes count there. On other
        nodes, the argument is None, and all data counts.
        """
        limit = self._settings.limits.maxmemory
        machine = self._free.for_writes()
        if not limit:
            return machine
        highest = limit + MARGIN_MIN // 2 if is_frozen else import_limit(limit, EMPTY_BYTES)
        used = self._keyspace.settled_bytes() if unevictable is None else EMPTY_BYTES + unevictable
        return min(highest - used, machine)
