"""Huge pages: keeps the node's data in memory pages of 2 MB.

The keys that a request needs are rarely in the processor's caches. With pages of 4 KB, the entries of the
page table that lead to them are not there either. So huge pages save 5 to 15 % of a request's processor time.

Redis disables them, because a fork would then copy 2 MB for each changed key. A node does not fork while it
has data.

https://docs.kernel.org/admin-guide/mm/transhuge.html
"""

from __future__ import annotations

import ctypes
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ironkv.features.admin.host_info import THP
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.storage.io_thread import IoThread

HUGE: Final = 2 << 20
"""Size of a huge page in bytes."""
MADV_COLLAPSE: Final = 25
"""Advice to move memory to huge pages now (Linux 6.1). Older kernels refuse it, and nothing changes."""
GROWTH_MIN: Final = 16 << 20
"""Minimum growth in bytes after which the memory is moved again."""
STEP: Final = 8 * HUGE
"""Bytes per system call, which then takes about 40 ms.

A killed process ends only after its current system call. Until then its connections stay open, and the other
nodes take it for busy. So a longer call would delay a failover.
"""
RESIDENT_MIN: Final = 0.9
"""Minimum resident share of a range that is moved.

A huge page is always resident as a whole. So memory that the allocators have returned would be taken again.
"""
_region: Final = re.compile(
    r"^([0-9a-f]+)-([0-9a-f]+) rw-p \S+ \S+ 0 *(?:\[heap\])?\n(?:.*\n)*?Rss: +(\d+) kB", re.MULTILINE
)


class HugePages:
    """Moves the process's memory to huge pages whenever it has grown."""

    def __init__(self) -> None:
        self._resident = 0
        """Resident bytes when the memory was last moved."""
        self._thread: IoThread | None = None
        self._is_moving = False

    def check(self) -> None:
        """Move the memory in a thread of its own if it has grown by an eighth.

        The first call only starts that thread, because a node that has just started has more urgent work.
        """
        if self._thread is None:
            self._thread = IoThread("huge pages")
            return
        if self._is_moving:
            return
        resident = process_memory.resident_bytes()
        self._resident = min(self._resident, resident)
        if resident - self._resident > max(GROWTH_MIN, self._resident // 8) and is_allowed():
            self._resident = resident
            self._is_moving = True
            self._thread.do(move_to_huge_pages, self._moved)

    def _moved(self, error: BaseException | None) -> None:
        """Allow the next move. After an error, such as MemoryError, the pages just stay small."""
        self._is_moving = False


def is_allowed() -> bool:
    """Return whether the system has huge pages, and the administrator has not disabled them."""
    try:
        return "[never]" not in (THP / "enabled").read_text()
    except OSError:
        return False


def move_to_huge_pages() -> None:
    """Move the process's own memory to huge pages: about 4 ms for each. The other threads continue."""
    try:
        smaps = Path("/proc/self/smaps").read_text()
    except OSError:
        return
    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
    returns = process_memory.returns
    for begin, end in own_regions(smaps):
        if process_memory.returns != returns:
            return  # the other ranges may have lost pages, which would be taken again
        madvise(begin, end - begin, MADV_COLLAPSE)
        process_memory.forget()  # unused parts of these pages are resident now, too


def own_regions(smaps: str) -> Iterator[tuple[int, int]]:
    """Yield the address ranges that are worth moving, from the text of `/proc/PID/smaps`.

    Each has at most `STEP` bytes. Ranges with many unused pages, such as the stacks of threads, stay as they
    are.
    """
    for first, last, resident_kb in _region.findall(smaps):
        size = int(last, 16) - int(first, 16)
        if 1024 * int(resident_kb) >= RESIDENT_MIN * size:
            end = int(last, 16) // HUGE * HUGE
            for begin in range(-(-int(first, 16) // HUGE) * HUGE, end, STEP):
                yield begin, min(begin + STEP, end)
