"""The file of archive marks, and the entries that a journal keeps for them.

A running node (`modules.archive.node.marks`) and `ironkv compact` both drop entries, and both ask here first.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from pathlib import Path
from typing import Final, TypeVar

import msgspec

log = logging.getLogger(__name__)

FILE: Final = "archives"
NOTHING: Final = -1
"""Value of `Mark.needed` for an archive that has only ever failed. The journal keeps no entry for it."""

T = TypeVar("T")


class Mark(msgspec.Struct):
    """Progress of one archive."""

    uploaded: int
    """Newest entry that the archive can restore; 0 before its first snapshot."""
    needed: int
    """Oldest entry that the uploader may still read. It is above `uploaded` after a gap in the archive."""
    since_ms: int = 0
    """Timestamp of the first batch after `uploaded`; 0 if none is known."""
    gap_ms: int = 0
    """Time at which the archive last restarted after a gap; 0 if it never did."""
    loss_ms: int = 0
    """Time at which an uploader last found objects to be lost; 0 if none did."""
    failure: str = ""
    """Reason why the uploader fails; empty from its next report of progress on."""


def load_by_name(file: Path, shape: type[dict[str, T]], consequence: str) -> dict[str, T]:
    """Return what a JSON file has for each archive. An unreadable file is logged with its consequence."""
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
    """Return the oldest entry that each archive needs of a journal that begins at `first_index`, in order.

    An archive is left out if the journal no longer continues it, because no entry would close its gap.
    """
    needed = (mark.needed for mark in marks if mark.needed != NOTHING)
    return sorted(index for index in needed if index >= first_index - 1)
