"""Pacing: hands a large stream entry to its waiting readers in portions.

Each reader gets its own copy. All copies at once could exhaust the memory, and `maxmemory-clients` would then
close clients that had no chance to read. So the next readers are served when earlier ones have read.
"""

from __future__ import annotations

from typing import Final

from ironkv.features.blocking.waiter import Waiter
from ironkv.features.limits.client_memory import ClientMemory

SMALL: Final = 4 << 10
"""Size in bytes up to which a reply is too small to need pacing."""
PORTION_MAX: Final = 64 << 20
PORTIONS: Final = 4
"""Number of portions that fit into `maxmemory-clients`."""
CHECK_MS: Final = 5
PATIENCE_MS: Final = 3_000
"""Milliseconds after which the next portion is served, even if earlier readers have not finished."""
SHORT_PATIENCE_MS: Final = 250
"""Replaces `PATIENCE_MS` after such a timeout, until a reader finishes again.

Many readers may have stalled together, and a full wait for each portion would hold up the healthy ones.
"""


class Pacing:
    """Large replies to blocked readers, from their attempt until their clients have read them."""

    def __init__(self, memory: ClientMemory) -> None:
        self._memory = memory
        self._group = memory.group
        self._unread: dict[Waiter, int] = {}
        """Approximate bytes of the reply, by reader."""
        self._bytes = 0
        """Sum of the sizes in `_unread`."""
        self._keys: set[bytes] = set()
        """Keys that the readers in `_unread` wait for. Readers of other streams need not wait."""
        self._added_ms = 0.0
        """Monotonic time of the newest reply."""
        self._patience_ms = PATIENCE_MS

    def holds_back(self, waiter: Waiter) -> bool:
        """Return whether a reader must wait for the next portion. The Raft group is woken for it."""
        return bool(self._keys) and self._is_full and not self._keys.isdisjoint(waiter.keys)

    @property
    def _is_full(self) -> bool:
        return self._bytes >= min(self._memory.maximum // PORTIONS, PORTION_MAX)

    def add(self, waiter: Waiter, size: int) -> None:
        """Count a reply of about `size` bytes, which may still be in a batch."""
        if size <= SMALL:
            return
        if not self._unread:
            self._group.scheduler.call_later(CHECK_MS / 1000, self._check)
        self._bytes += size - self._unread.get(waiter, 0)
        self._unread[waiter] = size
        self._keys.update(waiter.keys)
        self._added_ms = self._group.scheduler.monotonic_ms()

    def _check(self) -> None:
        was_full = self._is_full
        now_ms = self._group.scheduler.monotonic_ms()
        for waiter in [each for each in self._unread if not (each.pending or each.client.buffer_sizes()[1])]:
            del self._unread[waiter]
            if not waiter.client.lost:
                self._patience_ms = PATIENCE_MS
        if self._unread and now_ms >= self._added_ms + self._patience_ms:
            self._unread.clear()
            # Close the stalled readers now. After the next portion, the largest buffers would belong to
            # healthy clients that have only begun to read.
            if was_full:
                self._memory.reduce_to(self._memory.maximum // 2)
                self._patience_ms = SHORT_PATIENCE_MS
        self._bytes = sum(self._unread.values())
        self._keys = {key for waiter in self._unread for key in waiter.keys}
        if self._unread:
            self._group.scheduler.call_later(CHECK_MS / 1000, self._check)
        if was_full:
            self._group.wake()
