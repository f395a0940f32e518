"""Queries for files that raise an error if they cannot tell the answer.

`Path.exists`, `Path.is_file` and `Path.is_dir` return False after any error, such as EACCES or EIO. A node
would then take its intact journal for lost, and a tool would call a directory without its snapshots complete.
"""

import errno
import stat
from pathlib import Path
from typing import Final

_MISSING: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    """Return whether there is a file of any kind, after following links. Raises OSError."""
    return _mode(path) is not None


def is_file(path: Path) -> bool:
    """Return whether there is a regular file. Raises OSError."""
    return stat.S_ISREG(_mode(path) or 0)


def is_dir(path: Path) -> bool:
    """Return whether there is a directory. Raises OSError."""
    return stat.S_ISDIR(_mode(path) or 0)


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno not in _MISSING:
            raise
        return None
