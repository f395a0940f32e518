"""Keeps the logs of different clusters apart in one archive, and chooses the one to restore.

A cluster that is restored from an archive (a continuous backup) gets a new ID, and may keep uploading to the
same URL. The log of each such cluster is called a *history*, and has a folder of its own:

    URL/                        the first history
    URL/histories/CLUSTER-ID/   each later one: a cluster that was restored or recovered from an earlier one
    URL/shards/NAME/CLUSTER-ID/ a *further* shard, which is any shard but the first
    any of these/branches/ID/   a *branch*: a log with the same cluster ID that could not be appended

In a sharded cluster, the *first shard* is the one with which the cluster began, and uses the same folder as a
cluster without shards. Each folder is a complete archive of one log, and describes itself in the file
archive.json. Only that log's *uploaders*, the processes that copy it to the archive, write or delete in the
folder. So histories cannot mix, and deleting old objects of one history never harms another (DESIGN.md).

A clone of the nodes' disks has the same cluster ID as the original. If both upload to the archive, there are
three possible results:

- One of them continues in a branch.
- One of them is refused, and leaves a record of the refusal.
- Both write to one folder, in which the objects of each are then called a *side* (mixtures.py).

The archive cannot tell which cluster is the original. So in these cases a restore never chooses by itself,
and the operator must name the history.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from ironkv.config.archive_url import folder_of
from ironkv.modules.archive.store import mixtures
from ironkv.modules.archive.store.bucket import Bucket, Unavailable
from ironkv.modules.archive.store.catalog import (
    DESCRIPTION,
    HISTORIES,
    SKIPS,
    UNLIMITED,
    Catalog,
    OutOfReach,
    Point,
)
from ironkv.modules.archive.store.encryption import Keys
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.source import WrongCluster
from ironkv.storage.origins import Origin


class ShardFolder(NamedTuple):
    """Archive of one history of a further shard."""

    name: str
    archive: Archive
    catalog: Catalog


@dataclass(slots=True)
class History:
    """Archive of a cluster, or of its first shard, with the archives of its further shards."""

    archive: Archive
    catalog: Catalog
    shards: list[ShardFolder] = field(default_factory=list)

    @property
    def id(self) -> str:
        """ID for the option --history. It is empty if archive.json is lost, until an object has been read."""
        return self.archive.history_id

    @property
    def map_id(self) -> str:
        return _map_id(self.archive)

    @property
    def origin(self) -> Origin | None:
        """Point from which the cluster was restored; None if it has begun empty."""
        return self.archive.origins[0] if self.archive.origins else None

    @property
    def began_ms(self) -> int:
        """Unix time at which the restored cluster first ran; 0 if it was not restored."""
        return self.origin.continued_ms if self.origin else 0

    @property
    def end(self) -> Point | None:
        """Newest point of any of its shards; None if it has no snapshot yet."""
        ends = [self.catalog.end, *(each.catalog.end for each in self.shards)]
        return max(filter(None, ends), key=lambda each: each.time_ms, default=None)

    def ran_beside(self, later: History) -> bool:
        """Return whether this history's cluster was still running after the cluster of `later` had started.

        Either of two facts proves it: this history has a write from after that start, or its archive.json
        lists `later` among the histories that its uploader has seen. The list is needed for an idle cluster,
        which has no writes.
        """
        described = self.archive.description
        has_seen = described is not None and later.archive.cluster_id in described.seen
        return has_seen or (self.end is not None and self.end.time_ms > later.began_ms)

    def has_entry(self, index: int) -> bool:
        return any(one.begin.entry <= index <= one.end.entry for one in self.catalog.ranges)


class ChoiceNeeded(OutOfReach):
    """Error: only the operator can know which history is the right one. The message says why."""


def _map_id(archive: Archive) -> str:
    return archive.description.map_id if archive.description else ""


def _is_encrypted(history: History) -> bool:
    return history.archive.description is not None and history.archive.description.encrypted


def read_histories(root: Bucket, identities: Keys = ()) -> list[History]:
    """List all histories of an archive, in the order in which they began. Raises BucketError, FatalError."""
    first = Archive(root, identities=identities)
    listing = first.catalog()
    found = [History(*each) for each in _histories_in(first, listing)]
    for cluster_id in listing.histories:
        archive = Archive(Bucket(f"{root.url}/{HISTORIES}{cluster_id}"), identities=identities)
        archive.cluster_id = cluster_id
        found += (History(*each) for each in _histories_in(archive, archive.catalog()))
    found.sort(key=lambda each: each.began_ms)
    by_map = {each.map_id: each for each in found}
    for name, cluster_id in listing.shards if found else ():
        archive = Archive(Bucket(folder_of(root.url, name, cluster_id)), identities=identities)
        for folder in (ShardFolder(name, *each) for each in _histories_in(archive, archive.catalog())):
            # A folder that records no map goes to the oldest history. A folder of an unknown map goes to
            # the newest history, whose restore then names it instead of silently passing over its writes.
            map_id = _map_id(folder.archive)
            owner = by_map.get(map_id, found[-1]) if map_id else found[0]
            for history in of_same_log(found, owner.archive):
                history.shards.append(folder)
    return found


def _histories_in(folder: Archive, listing: Catalog) -> Iterator[tuple[Archive, Catalog]]:
    """Yield the histories in a folder and its branches. A folder with several sides yields each side."""
    branches = [(archive, archive.catalog()) for archive in map(folder.of_branch, listing.branches)]
    branches.sort(key=lambda each: each[1].end.time_ms if each[1].end else 0)
    for archive, catalog in [(folder, listing), *branches]:
        sides = mixtures.sides(archive, catalog)
        for number, names in enumerate(sides, 1):
            side = archive.limited_to(names, number)
            yield side, side.catalog()
        if not sides and (archive.description is not None or catalog.names):
            yield archive, catalog


def of_same_log[Listed: (History, ShardFolder)](among: Sequence[Listed], archive: Archive) -> list[Listed]:
    """Return the items that have the same cluster ID as `archive`: itself, its branches and its sides."""
    return [each for each in among if each.archive.log_url == archive.log_url]


# -- writing


def folder_for(
    root: Bucket, cluster_id: str, origins: tuple[Origin, ...], recipients: Keys
) -> tuple[Bucket, tuple[Origin, ...]]:
    """Return the folder to which a cluster must upload, and the origins to record in its archive.json.

    `root` is the archive's top folder, and `origins` lists the earlier clusters from which this cluster was
    restored. A cluster that has no folder yet gets one only if the archive is empty, or has the history of a
    cluster in `origins`. Raises WrongCluster otherwise, and may raise BucketError or FatalError. `recipients`
    are the public keys for encryption, which an encrypted archive requires.
    """
    histories = read_histories(root)
    for each in histories:
        if not each.archive.cluster_id and each.catalog.ranges:  # the objects tell whose archive it is
            each.archive.part_frame(each.catalog.ranges[-1].snapshots[-1], 1)
        elif not each.archive.cluster_id and each.catalog.segments:  # the bucket was emptied in between
            each.archive.segment_frames(each.catalog.segments[-1])
        if each.archive.cluster_id == cluster_id:
            return Bucket(each.archive.log_url, create=True), each.archive.origins or origins
    if not histories:
        if Catalog(root.sizes()).size:
            raise WrongCluster(f"{root.url} is neither empty nor an archive: choose a new prefix")
        return root, origins
    by_id = {each.archive.cluster_id: each for each in histories}
    parent = next((by_id[each.cluster_id] for each in origins if each.cluster_id in by_id), None)
    if parent is None:
        raise WrongCluster(
            f"{root.url} is the archive of cluster {histories[-1].id or 'unknown'}, and cluster {cluster_id} "
            "was not restored from it. If this cluster has lost its data, restore the data with `ironkv "
            f"restore {root.url}`. If this is a new cluster, give it a URL with a new prefix"
        )
    _must_stay_encrypted(root, parent, recipients)
    # A clock that is behind must not put a history in front of the one from which it was restored.
    nearest = replace(origins[0], continued_ms=max(origins[0].continued_ms, parent.began_ms + 1))
    return Bucket(f"{root.url}/{HISTORIES}{cluster_id}", create=True), (nearest, *origins[1:])


def admit_shard(root: Bucket, map_id: str, origins: Sequence[Origin], recipients: Keys) -> None:
    """Check that a shard which has no folder yet belongs to this archive. Raises WrongCluster if not.

    `map_id` is the ID that all shards of one cluster have in common. The shard belongs here if a history in
    the archive has that ID, or if the archive has the log of a cluster in `origins`, from which the shard was
    restored. Only the archive is read, so the check normally works while the first shard is down.

    If neither applies, but some history has no map ID, the first shard may not have uploaded the ID yet. This
    then raises Unavailable, so that the caller can retry. May also raise BucketError or FatalError.
    """
    histories = read_histories(root)
    if not histories or not map_id:
        return
    ancestors = {each.cluster_id for each in origins}
    for each in reversed(histories):
        logs = {each.archive.cluster_id, *(folder.archive.cluster_id for folder in each.shards)}
        if each.map_id == map_id or ancestors & logs:
            _must_stay_encrypted(root, each, recipients)
            return
    if all(each.map_id for each in histories):
        raise WrongCluster(
            f"{root.url} is the archive of another sharded cluster, and this cluster was not restored from "
            "it. If this is a new cluster, give it a URL with a new prefix"
        )
    raise Unavailable(
        f"{root.url} has no data of this sharded cluster yet: check that the first shard is archived to the "
        "same URL"
    )


def _must_stay_encrypted(root: Bucket, history: History, recipients: Keys) -> None:
    if _is_encrypted(history) and not recipients:
        raise not_encrypting(root.url)


def not_encrypting(url: str) -> WrongCluster:
    """Return the error for an uploader that would add plain data to an encrypted archive."""
    return WrongCluster(f"{url} is encrypted: name a public key with archive.recipients or --recipient")


def deletions(histories: Sequence[History], doomed: Archive) -> Iterator[tuple[Archive, str]]:
    """Yield (folder, object name) for each object that must be deleted to remove one history.

    `doomed` is the folder to remove. It is either the main folder of one of `histories`, which is removed
    with the folders of its further shards, or the folder of a single further shard. Objects that another
    history also needs, and other histories in subfolders, are not yielded. The archive.json of `doomed` comes
    last, so that an interrupted deletion can be run again.
    """
    kept = [each for each in histories if each.archive is not doomed]
    needed = [each.archive for each in kept]
    needed += [folder.archive for each in kept for folder in each.shards if folder.archive is not doomed]
    shards = [folder.archive for each in histories if each.archive is doomed for folder in each.shards]
    folders = {each.bucket.url: each for each in [*shards, doomed] if each not in needed}
    for url, archive in folders.items():
        other_sides = [each.side for each in needed if each.side is not None and each.bucket.url == url]
        catalog = Catalog(archive.bucket.sizes())
        for name in catalog.names:
            if not any(name in side for side in other_sides):
                yield archive, name
        if not other_sides:
            yield from ((archive, SKIPS + skip.name) for skip in catalog.skips)
            yield from ((archive, refusal.name) for refusal in catalog.refusals)
            yield archive, DESCRIPTION


# -- reading


def choose(
    histories: Sequence[History], named: Collection[str], index: int = UNLIMITED, time_ms: int = UNLIMITED
) -> History:
    """Return the history to restore. Raises ChoiceNeeded if the operator must choose.

    `named` has the IDs that the operator has given with --history. If none of them names one of `histories`,
    the history is chosen automatically: the one that contains entry `index` if that is given, or the one that
    was in use at `time_ms` if that is given, or else the one that was in use last.

    A further shard can have several folders with the same cluster ID, such as a branch. `named` chooses among
    those folders too, and the result contains only the chosen one.
    """
    candidates = [each for each in histories if each.id in named]
    if not candidates:
        candidates = of_same_log(histories, _in_use(histories, index, time_ms).archive)
    chosen = _only(candidates, named, "")
    shards = []
    for folder in {each.archive.log_url: each for each in chosen.shards}.values():
        rivals = of_same_log(chosen.shards, folder.archive)
        wanted = [each for each in rivals if each.archive.history_id in named]
        shards.append(_only(wanted or rivals, named, f" of {folder.name}"))
    return History(chosen.archive, chosen.catalog, shards)


def _only[Listed: (History, ShardFolder)](
    candidates: Sequence[Listed], named: Collection[str], owner: str
) -> Listed:
    ids = ", ".join(each.archive.history_id for each in candidates)
    if len(candidates) > 1:
        raise ChoiceNeeded(
            f"the archive has several histories{owner} with the same cluster ID ({ids}), probably because "
            "both a cluster and a copy of its disks have uploaded to it"
        )
    (only,) = candidates
    if only.catalog.refusals and only.archive.history_id not in named:
        raise ChoiceNeeded(
            f"the history {ids}{owner} may have been uploaded by nodes that run on a copy of the cluster's "
            f"disks ({only.catalog.refusals[0]})"
        )
    return only


def _in_use(histories: Sequence[History], index: int, time_ms: int) -> History:
    """Return the history that has entry `index`, or that was in use at `time_ms`. Raises ChoiceNeeded."""
    if index < UNLIMITED:
        having = [each for each in histories if each.has_entry(index)]
        if len(having) > 1:
            raise ChoiceNeeded(
                f"--at is ambiguous, because log entry {index} exists in {len(having)} histories of the "
                "archive"
            )
        return having[0] if having else histories[-1]
    *earlier, last = [each for each in histories if each.began_ms <= time_ms] or histories[:1]
    earlier = [each for each in earlier if each.archive.log_url != last.archive.log_url]
    if rivals := [each.id for each in earlier if each.ran_beside(last)]:
        raise ChoiceNeeded(
            "it is unclear which data to restore, because the clusters that uploaded the histories "
            f"{', '.join(rivals)} and {last.id} ran at the same time"
        )
    if earlier and not last.catalog.ranges:
        raise ChoiceNeeded(
            f"the history {last.id} is the one that was in use, but it has no snapshot to restore"
        )
    return last
