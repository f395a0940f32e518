"""Origins: the points of earlier clusters from which a cluster was restored or recovered.

A restored cluster has a new id, as has one that starts empty after losing its disks. Only its origins tell an
archive that the first one may continue there, while the second one must be refused.

Origins are not replicated state, because a restored state must have the digest of its source. `ironkv
restore` and `ironkv recover` write them into the file `origins` of each new data directory. The file names
the directory's incarnation, so it does not count for a node that has lost its journal and begins empty.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final

import msgspec

from ironkv.storage.directory import replacing

log = logging.getLogger(__name__)

FILE: Final = "origins"
ORIGINS_MAX: Final = 64
"""Maximum number of earlier clusters that a cluster remembers."""


class Origin(msgspec.Struct, frozen=True):
    """Point of an earlier cluster's log."""

    cluster_id: str
    entry: int
    time_ms: int
    """Timestamp of the last batch up to that entry."""
    continued_ms: int = 0
    """Unix time at which the cluster that was made from this point first ran; 0 until then."""


class Ancestry(msgspec.Struct, frozen=True):
    """Id of a cluster, and its origins, the nearest one first."""

    cluster_id: str = ""
    """Empty if it is unknown, as in the backup of a single node of version 0.3."""
    origins: tuple[Origin, ...] = ()

    def continued_at(self, entry: int, time_ms: int) -> tuple[Origin, ...]:
        """Return the origins of a new cluster that begins with this cluster's state at an entry."""
        if not self.cluster_id:
            return ()
        return (Origin(self.cluster_id, entry, time_ms), *self.origins)[:ORIGINS_MAX]


class _OriginsFile(msgspec.Struct):
    incarnation: int
    origins: tuple[Origin, ...]


def shown_id(cluster_id: int) -> str:
    """Return a cluster id as archives and origins have it."""
    return f"{cluster_id:016x}"


def read_origins(directory: Path, incarnation: int) -> tuple[Origin, ...]:
    """Return the origins in a data directory; none if it has none, or if they cannot be read."""
    try:
        found = msgspec.json.decode((directory / FILE).read_bytes(), type=_OriginsFile)
    except FileNotFoundError:
        return ()
    except (OSError, msgspec.MsgspecError) as error:
        log.warning(
            "%s cannot be read: %s. The file records which cluster this data came from, and an archive "
            "(continuous backup) may refuse this cluster without it",
            directory / FILE,
            error,
        )
        return ()
    return found.origins if found.incarnation == incarnation else ()


def write_origins(directory: Path, incarnation: int, origins: tuple[Origin, ...]) -> None:
    """Write the origins of a data directory durably. Raises OSError."""
    with replacing(directory / FILE) as out:
        out.write(msgspec.json.encode(_OriginsFile(incarnation, origins)) + b"\n")
