"""Heap: returns free pages to the system, and gives the kernel other advice about memory (`madvise`).

https://man7.org/linux/man-pages/man3/malloc_trim.3.html
"""

import ctypes
import mmap
from typing import Final

_LIBC: Final = ctypes.CDLL(None)
"""The C library. It is loaded only once, because each `CDLL` object is a reference cycle."""
_TRIM: Final = getattr(_LIBC, "malloc_trim", None)


def trim() -> None:
    """Return free pages to the system: about 0.15 s for each GB of them. Does nothing without glibc."""
    if _TRIM is not None:
        _TRIM(0)


def discard(buffer: memoryview) -> None:
    """Return the pages that lie entirely within a writable buffer to the system, and lose their contents.

    The buffer stays allocated, and a page becomes resident again when it is next written (`man 2 madvise`).
    """
    start = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
    skipped = -start % mmap.PAGESIZE
    length = (buffer.nbytes - skipped) // mmap.PAGESIZE * mmap.PAGESIZE
    if length > 0:
        advise(start + skipped, length, mmap.MADV_DONTNEED)


def advise(address: int, length: int, advice: int) -> None:
    """Call `madvise` for `length` bytes from `address`, without holding the GIL. Errors are ignored."""
    _LIBC.madvise(ctypes.c_void_p(address), ctypes.c_size_t(length), advice)
