"""Heap: returns the free pages of the C library's heap to the system.

https://man7.org/linux/man-pages/man3/malloc_trim.3.html
"""

from __future__ import annotations

import ctypes
from typing import Final

_TRIM: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)


def trim() -> None:
    """Return free pages to the system: about 0.15 s for each GB of them. Does nothing without glibc."""
    if _TRIM is not None:
        _TRIM(0)
