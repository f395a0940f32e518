"""Records how far each archive (a continuous backup) has copied the Raft log.

The record for one archive is called its *mark*, and is stored in the file `archives` of the data directory. A
running node (`modules.archive.node.marks`) and `ironkv compact` both read the marks before they trim the log,
so that they keep the entries that are not archived yet.
"""

import logging
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

log = logging.getLogger(__name__)

FILE: Final = "archives"
NOTHING: Final = -1
"""Value of `Mark.needed` for an archive that never had a successful upload. No entries are kept for it."""


class Mark(msgspec.Struct):
    """Progress of one archive."""

    uploaded: int
    """Newest entry that the archive can restore; 0 before its first snapshot."""
    needed: int
    """Oldest entry that the uploader may still read. If the archive has a gap, this is above `uploaded`."""
    since_ms: int = 0
    """Timestamp of the first batch after `uploaded`; 0 if none is known."""
    gap_ms: int = 0
    """Time at which the archive last restarted after a gap; 0 if it never did."""
    loss_ms: int = 0
    """Time at which an uploader last found objects to be lost; 0 if none did."""
    failure: str = ""
    """Reason why the uploader fails; empty from its next report of progress on."""


def load_by_name[T](file: Path, shape: type[dict[str, T]], consequence: str) -> dict[str, T]:
    """Read a JSON file that has one value for each archive name, and decode it as the dict type `shape`.

    If the file is missing, return an empty dict. If it is unreadable, also return an empty dict, and log the
    warning "<file> cannot be read, so <consequence>".
    """
    try:
        return msgspec.json.decode(file.read_bytes(), type=shape)
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.MsgspecError) as error:
        log.warning("%s cannot be read, so %s: %s", file, consequence, error)
        return {}


def read_marks(directory: Path) -> dict[str, Mark]:
    """Return the marks in a data directory, by the names of their archives."""
    return load_by_name(
        directory / FILE,
        dict[str, Mark],
        "this node may delete Raft log entries that are not archived yet, until the archive's uploader "
        "reports its position again",
    )


def needed_entries(marks: Iterable[Mark], first_index: int) -> list[int]:
    """Return the index of the oldest log entry that each archive still needs, in ascending order.

    `first_index` is the oldest entry that the node has. An archive that needs even older entries is left out,
    because it has a gap anyway, and keeping more entries would not close that gap.
    """
    needed = (mark.needed for mark in marks if mark.needed != NOTHING)
    return sorted(index for index in needed if index >= first_index - 1)
