"""Chooses which of a shard's folders in an archive to restore for a given time.

Each time a shard is restored or recovered, it begins a new Raft log, called a *history*, with a new folder in
the archive. The time of a folder's last write does not show the order of the histories, because a restore
goes back to older data. Instead, the order is read from the sharding state in each folder's snapshots
(ironkv/modules/shards/DESIGN.md).
"""

from collections.abc import Sequence
from typing import NamedTuple

from ironkv.errors import FatalError
from ironkv.modules.archive.store import backup_file
from ironkv.modules.archive.store.catalog import Catalog, OutOfReach, Snapshot
from ironkv.modules.archive.store.objects import Archive


class Folder(NamedTuple):
    """Archive of one history of a shard. It has at least one snapshot."""

    archive: Archive
    catalog: Catalog


class _Standing(NamedTuple):
    """Place of a folder among the folders with the same shard name."""

    place: int
    """Version of the shard map when this history began, or a later version from during the history."""
    seen_ms: int
    """Earliest time at which the history is known to have been in use."""
    is_beginning: bool
    """Whether `seen_ms` is the start of the history. If not, the earlier objects have been deleted."""
    map_id: bytes
    folder: Folder


def in_use(folders: Sequence[Folder], at_ms: int) -> Folder:
    """Return the folder of the history that the shard was using at `at_ms`.

    If `at_ms` is before all histories, return the folder of the oldest. Raises OutOfReach if the folders
    belong to different sharded clusters, and FatalError or BucketError if a snapshot cannot be read.
    """
    if len(folders) == 1:
        return folders[0]
    standings = sorted(map(_standing, folders), key=lambda each: (each.place, each.seen_ms))
    newest = standings.pop()
    for other in standings:
        if other.map_id != newest.map_id:
            urls = " and ".join(each.folder.archive.bucket.url for each in (other, newest))
            raise OutOfReach(
                f"{urls} are shards of different clusters: move the other cluster's folder out of the archive"
            )
    while standings and _had_not_begun(newest, standings[-1], at_ms):
        newest = standings.pop()
    return newest.folder


def _had_not_begun(later: _Standing, earlier: _Standing, at_ms: int) -> bool:
    if later.is_beginning:
        return at_ms < later.seen_ms
    # Its beginning is unknown, so only a write proves that the earlier history was still in use.
    return at_ms <= earlier.folder.catalog.ranges[-1].end.time_ms


def _standing(folder: Folder) -> _Standing:
    """Read the oldest snapshot of a folder that is not damaged."""
    *older, newest = (snapshot for one in folder.catalog.ranges for snapshot in one.snapshots)
    for snapshot in older:
        try:
            return _standing_at(folder, snapshot)
        except FatalError:  # `archive verify` reports it, and later points do not need it
            continue
    return _standing_at(folder, newest)


def _standing_at(folder: Folder, snapshot: Snapshot) -> _Standing:
    reader = folder.archive.backup(snapshot)
    sharding = backup_file.read_sharding(reader)
    if sharding is None:
        raise FatalError(
            f"{reader.name} is not the snapshot of a shard, although it is in a shard's folder of the "
            "archive: move that folder out of the archive"
        )
    if (history := sharding.history_of(sharding.token)) is not None:
        return _Standing(history.place, history.began_ms, True, sharding.map.id, folder)
    # The original log of a shard has no record. But it began with the newest map, and its first snapshot was
    # uploaded after any previous log had stopped.
    return _Standing(sharding.map.version, reader.header.made_ms, snapshot.is_start, sharding.map.id, folder)
