"""Records which earlier clusters this cluster's data was restored or recovered from.

An *origin* is the ID of an earlier cluster, and the log position from which the data was taken. Archives
(continuous backups) need this. A restored cluster has a new ID, and may continue the old cluster's archive. A
cluster that has lost its disks and started empty also has a new ID, but must be refused. Only the origins
tell the two apart.

The origins are not part of the replicated state, because the digest (a hash of that state) must be the same
after a restore as it was in the source. Instead, `ironkv restore` and `ironkv recover` write them to the file
`origins` in each new data directory.

If a node later loses its Raft log and starts empty, the file no longer describes its data. So the file also
has the directory's *incarnation*, a random ID that changes with such a loss, and is ignored once the
incarnation differs.

A restore also writes an id into the file, by which the nodes know that they have to apply the users of
their settings (`features.acl.edited_users`).
"""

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
    """The position in an earlier cluster's log from which a later cluster got its data."""

    cluster_id: str
    entry: int
    time_ms: int
    """Cluster time in ms as of that entry."""
    continued_ms: int = 0
    """Unix time in ms at which the later cluster first ran; 0 until then."""


class Ancestry(msgspec.Struct, frozen=True):
    """Id of a cluster, and its origins, the nearest one first."""

    cluster_id: str = ""
    """Empty if it is unknown."""
    origins: tuple[Origin, ...] = ()

    def continued_at(self, entry: int, time_ms: int) -> tuple[Origin, ...]:
        """Return the origins for a new cluster that is restored from this cluster's state at `entry`."""
        if not self.cluster_id:
            return ()
        return (Origin(self.cluster_id, entry, time_ms), *self.origins)[:ORIGINS_MAX]


class _OriginsFile(msgspec.Struct):
    incarnation: int
    origins: tuple[Origin, ...]
    restore_id: str = ""


def shown_id(cluster_id: int) -> str:
    """Return a cluster id as archives and origins have it."""
    return f"{cluster_id:016x}"


def read_origins(directory: Path, incarnation: int) -> tuple[Origin, ...]:
    """Return the origins in a data directory; none if it has none, or if they cannot be read."""
    return read_descent(directory, incarnation)[0]


def read_descent(directory: Path, incarnation: int) -> tuple[tuple[Origin, ...], str]:
    """Return the result of `read_origins`, and the id of the restore that has written the directory."""
    try:
        found = msgspec.json.decode((directory / FILE).read_bytes(), type=_OriginsFile)
    except FileNotFoundError:
        return (), ""
    except (OSError, msgspec.MsgspecError) as error:
        log.warning(
            "%s cannot be read: %s. The file records which cluster this data came from, and an archive "
            "(continuous backup) may refuse this cluster without it",
            directory / FILE,
            error,
        )
        return (), ""
    return (found.origins, found.restore_id) if found.incarnation == incarnation else ((), "")


def write_origins(
    directory: Path, incarnation: int, origins: tuple[Origin, ...], restore_id: str = ""
) -> None:
    """Write the origins of a data directory durably. Raises OSError."""
    with replacing(directory / FILE) as out:
        out.write(msgspec.json.encode(_OriginsFile(incarnation, origins, restore_id)) + b"\n")
