"""Huge pages: moves the node's memory to transparent huge pages of 2 MB.

The keys that a request needs are rarely in the CPU's caches. With pages of 4 KB, their addresses are not in
the TLB either, so each lookup also has to read the page tables. Huge pages save 5 to 15 % of the CPU time of
a request.

Redis disables huge pages, because after a fork each changed key would copy 2 MB. An IronKV node never forks
while it holds data.

https://docs.kernel.org/admin-guide/mm/transhuge.html
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ironkv.features.management.host_info import THP
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.storage.io_thread import IoThread
from ironkv.system import heap

HUGE: Final = 2 << 20
"""Size of a huge page in bytes."""
MADV_COLLAPSE: Final = 25
"""`madvise` flag that moves memory to huge pages now (Linux 6.1). Older kernels harmlessly reject it."""
GROWTH_MIN: Final = 16 << 20
"""Minimum growth in bytes after which the memory is moved again."""
STEP: Final = 8 * HUGE
"""Bytes per call of `madvise`, which then takes about 40 ms.

A killed process exits only after its current system call has returned. Until then its connections stay open,
and the other nodes assume that it is merely busy. A longer call would therefore delay a failover.
"""
RESIDENT_MIN: Final = 0.9
"""Fraction of an address range that must be resident for the range to be moved.

A huge page is always fully resident. Moving a sparse range would take back the memory that the allocators
have returned to the operating system.
"""
_region: Final = re.compile(
    r"^([0-9a-f]+)-([0-9a-f]+) rw-p \S+ \S+ 0 *(?:\[heap\])?\n(?:.*\n)*?Rss: +(\d+) kB", re.MULTILINE
)


class HugePages:
    """The periodic check that moves the process's memory to huge pages whenever it has grown."""

    def __init__(self) -> None:
        self._resident = 0
        """Resident bytes when the memory was last moved."""
        self._thread: IoThread | None = None
        self._is_moving = False

    def check(self) -> None:
        """Move the memory to huge pages in a background thread if the process has grown by an eighth.

        The first call creates the thread, but moves no memory yet, because a node that has just started has
        more urgent work.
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
    """Move the process's anonymous memory to huge pages, in about 4 ms per page, without holding the GIL."""
    try:
        smaps = Path("/proc/self/smaps").read_text(errors="replace")  # it has the names of mapped files
    except OSError:
        return
    returns = process_memory.returns
    for begin, end in own_regions(smaps):
        if process_memory.returns != returns:
            return  # pages were returned to the system since `smaps` was read; do not take them back
        heap.advise(begin, end - begin, MADV_COLLAPSE)
        process_memory.forget()  # the unused parts of these pages are now resident, so measure again


def own_regions(smaps: str) -> Iterator[tuple[int, int]]:
    """Yield `(start, end)` of the address ranges that are worth moving, from the text of `/proc/PID/smaps`.

    Each range has at most `STEP` bytes. Ranges with many unused pages, such as thread stacks, are skipped.
    """
    for first, last, resident_kb in _region.findall(smaps):
        size = int(last, 16) - int(first, 16)
        if 1024 * int(resident_kb) >= RESIDENT_MIN * size:
            end = int(last, 16) // HUGE * HUGE
            for begin in range(-(-int(first, 16) // HUGE) * HUGE, end, STEP):
                yield begin, min(begin + STEP, end)
