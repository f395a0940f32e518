"""Files without a name for secrets, which on Linux never reach a disk."""

import ctypes
import os
import sys
import tempfile
from typing import IO, Final

_MFD_CLOEXEC: Final = 1


def memory_file() -> IO[bytes]:
    """Return a new empty file, open for writing. Raises OSError."""
    if sys.platform != "linux":
        return tempfile.TemporaryFile()
    # Portable builds of Python, such as that of conda-forge, have no `os.memfd_create`.
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"ironkv", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return open(descriptor, "wb")
