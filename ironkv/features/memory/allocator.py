"""Allocator: sets up glibc's `malloc` so that a node can return what it has freed.

https://man7.org/linux/man-pages/man3/mallopt.3.html
"""

from __future__ import annotations

import ctypes
import logging
from typing import Final

from ironkv.features.memory.machine_memory import has_limit_on_addresses
from ironkv.state.commands.admin.process_memory import process_memory

log = logging.getLogger(__name__)

M_MMAP_THRESHOLD: Final = -3
"""Parameter of `mallopt`: the size from which a block gets a mapping of its own."""
M_ARENA_MAX: Final = -8
"""Parameter of `mallopt`: the number of heaps."""
MAPPED_FROM: Final = 128 << 10


def configure_allocator() -> None:
    """Configure the allocator of this process. Call it before the first thread starts."""
    if not process_memory.is_measurable:
        log.warning(
            "the allocator does not report the memory in use, so maxmemory limits the resident size, and no "
            "keys are evicted: eviction needs glibc 2.33 or newer, and no other allocator in LD_PRELOAD or "
            "PYTHONMALLOC"
        )
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:  # another C library
        return
    # By default each thread gets a heap of its own. Up to 64 MB stay resident at the end of such a heap,
    # where `malloc_trim` does not look, and no other thread can use them. The threads mostly take turns with
    # the interpreter's lock, so they rarely wait for a shared heap.
    mallopt(M_ARENA_MAX, 1)
    if has_limit_on_addresses():
        # glibc soon takes blocks of up to 32 MB from its heap, which shrinks only at its end. The gaps take
        # no memory, but they count for `ulimit -d` and `-v`, and Python's small objects cannot use them. A
        # node that has once held 300 MB of long lists would stay nearly full after they are deleted.
        mallopt(M_MMAP_THRESHOLD, MAPPED_FROM)
