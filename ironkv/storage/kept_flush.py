"""The file in which a node records a FLUSHALL or FLUSHDB that an operator can still undo.

`replication.disk.undo_point` explains how the node keeps the data from before that command.
"""

from pathlib import Path
from typing import Final

import msgspec

FILE: Final = "undo-point"
UNDO_GUIDE: Final = "docs/undo.md"


class KeptFlush(msgspec.Struct, frozen=True):
    """A FLUSHALL or FLUSHDB that can be undone. `FILE` has it as JSON."""

    index: int
    time_ms: int
    """Unix time of the flush."""
    keys: int
    """Number of keys that it has removed."""
    snapshot_bytes: int
    """Size on the disk of the last snapshot before it."""


def read_kept_flush(directory: Path) -> KeptFlush | None:
    """Return the flush that a data directory has recorded, or None if the file is missing or unreadable."""
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=KeptFlush)
    except OSError, msgspec.DecodeError:
        return None
