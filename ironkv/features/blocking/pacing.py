"""Serves the clients that are blocked on a stream in portions, when a new entry wakes very many of them.

Each reader gets its own copy of the new entries, which costs CPU time and memory:

- Building the replies for 8,000 readers with 100 entries each takes seconds, in which the node would serve
  nobody else. So after `TURN_S` seconds, the remaining readers wait for a later iteration of the event loop.
- The copies of a large entry could together exhaust the memory, and `maxmemory-clients` would then close
  clients that have had no chance to read. So a *portion* of replies is limited to a fraction of that setting,
  and the remaining readers wait until the earlier ones have read their replies.
"""

from math import inf
from typing import Final

from ironkv.features.blocking.waiter import Waiter
from ironkv.features.limits.client_memory import ClientMemory
from ironkv.system import clock

SMALL: Final = 128
"""Size in bytes up to which a reply is not paced, because it costs less than waking its reader does."""
TURN_S: Final = 0.1
"""Seconds for which readers are served between two checks. Encoding their replies may take as long again."""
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
    """Tracks the unread replies of stream readers, and decides whether further readers must wait."""

    def __init__(self, memory: ClientMemory) -> None:
        self._memory = memory
        self._group = memory.group
        self._unread: dict[Waiter, int] = {}
        """Approximate bytes of the reply, by reader."""
        self._bytes = 0
        """Sum of the sizes in `_unread`."""
        self._turn_ends_s = inf
        """Stopwatch time from which readers wait for the next check. The first reply of a turn sets it."""
        self._keys: set[bytes] = set()
        """Keys that the readers in `_unread` wait for. Readers of other streams need not wait."""
        self._added_ms = 0.0
        """Monotonic time of the newest reply."""
        self._patience_ms = PATIENCE_MS

    def waits_for_portion(self, keys: list[bytes]) -> bool:
        """Return whether a reader of the streams `keys` must wait for the next portion.

        The caller needs no timer: when the next portion is due, this class has the node examine the waiting
        readers again.
        """
        return bool(self._keys) and self._must_pause and not self._keys.isdisjoint(keys)

    @property
    def _must_pause(self) -> bool:
        return self._is_full or clock.stopwatch_s() >= self._turn_ends_s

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
        self._turn_ends_s = min(self._turn_ends_s, clock.stopwatch_s() + TURN_S)
        self._added_ms = self._group.scheduler.monotonic_ms()

    def _check(self) -> None:
        was_full = self._is_full
        was_paused = self._must_pause
        self._turn_ends_s = inf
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
        if was_paused:
            self._group.wake()
