"""Separates the objects of a folder to which both a cluster and a clone of its disks have uploaded.

Such a folder is called a *mixture*. It can arise if both clusters append to the archive at the same moment.
The objects that belong to one of the logs form a *side*. In this example, the numbers are log indexes, and
each range is one *segment* of entries:

    snapshot 1 ── 2-100 ── 101-200 ── 201-300     the original; entry 300 was written at 12:05
    snapshot 5000 ── 5001-5100                    the clone; entry 5000 was written at 12:03

Two objects *conflict* if they cannot come from the same log: either the entry with the higher index has the
earlier time or term, as entries 5000 and 300 above, or the objects have different entries at the same index.
In an encrypted archive, comparing the entries needs the private key. If a clone began to upload only after
the original's last upload, there may be no conflict. The mixture is then not detected, and looks like one log
with a gap.
"""

from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from itertools import pairwise

from ironkv.errors import FatalError
from ironkv.modules.archive.store.bucket import Missing
from ironkv.modules.archive.store.catalog import Catalog, Point, Segment, Snapshot
from ironkv.modules.archive.store.objects import Archive

type Link = Segment | Snapshot
"""A segment, or a snapshot that no segment leads to. These objects form the chain of one log."""


def sides(archive: Archive, catalog: Catalog) -> list[frozenset[str]]:
    """Return one set of object names for each side, or an empty list if the folder is not a mixture.

    Objects from before the clone was made may be in several sets. Raises BucketError.
    """
    folder = _Folder(archive, catalog)
    if not folder.has_conflict(folder.links):
        return []
    found: list[set[Link]] = []
    for chain in folder.chains():
        side = next((each for each in found if not folder.has_conflict(each | chain)), None)
        if side is None:
            found.append(chain)
        else:
            side |= chain
    if len(found) == 1:  # the conflict is within one chain, where a reader reports it as damage
        return []
    names = [{name for link in side for name in link.names} for side in found]
    for snapshot in catalog.snapshots:
        if not snapshot.is_start:
            for number in _sides_of(snapshot, found):
                names[number].update(snapshot.names)
    return [*map(frozenset, names)]


def overlaps(segments: Iterable[Segment]) -> Iterator[tuple[Segment, Segment]]:
    """Yield (earlier, segment) for each segment that overlaps earlier ones. `earlier` reaches furthest."""
    furthest: Segment | None = None
    for segment in sorted(segments):
        if furthest is not None and segment.first <= furthest.end.entry:
            yield furthest, segment
        if furthest is None or segment.end.entry > furthest.end.entry:
            furthest = segment


def _end(link: Link) -> Point:
    return link.end if isinstance(link, Segment) else link.point


def _sides_of(snapshot: Snapshot, found: list[set[Link]]) -> list[int]:
    """Return the positions in `found` of the sides that a snapshot belongs to, or [] if that is unclear."""
    point = snapshot.point
    covering_by_side: dict[int, Segment] = {}
    for number, side in enumerate(found):
        segments = sorted(each for each in side if isinstance(each, Segment))
        is_after = all(each.end.precedes(point) for each in segments if each.end.entry <= point.entry)
        # A segment that begins just after the snapshot counts, because retention deletes those before it.
        covering = next((each for each in segments if each.first - 1 <= point.entry <= each.end.entry), None)
        if is_after and covering is not None and point.precedes(covering.end):
            covering_by_side[number] = covering
    return [*covering_by_side] if len({*covering_by_side.values()}) == 1 else []


class _Folder:
    """The links of one folder, and how they relate to each other."""

    def __init__(self, archive: Archive, catalog: Catalog) -> None:
        self._archive = archive
        starts = [each for each in catalog.snapshots if each.is_start and not each.missing]
        self.links: list[Link] = [*starts, *catalog.segments]
        self._start_times = {each.point.time_ms for each in starts}

    def has_conflict(self, links: Collection[Link]) -> bool:
        return self._is_out_of_order(links) or self._has_different_entries(links)

    def _is_out_of_order(self, links: Collection[Link]) -> bool:
        # If two ends have the same index, the later one sorts first, so that a difference shows.
        ends = sorted(map(_end, links), key=lambda end: (end.entry, -end.term, -end.time_ms))
        if any(before.term > after.term for before, after in pairwise(ends)):
            return True
        latest_ms = 0
        for end in ends:
            if end.time_ms < latest_ms:
                return True
            # A state without a time of its own has the time of its upload, and passes that on to segments.
            if end.time_ms not in self._start_times:
                latest_ms = end.time_ms
        return False

    def _has_different_entries(self, links: Collection[Link]) -> bool:
        hashes_of = lru_cache(maxsize=2)(self._hashes)
        for earlier, segment in overlaps(each for each in links if isinstance(each, Segment)):
            known = hashes_of(earlier)
            if known and any(known.get(at, each) != each for at, each in hashes_of(segment).items()):
                return True
        return False

    def _hashes(self, segment: Segment) -> dict[int, int]:
        """Return a hash of each entry by index; none if the segment is encrypted, damaged or gone."""
        try:
            return {entry.index: hash(entry) for entry in self._archive.readable_entries(segment)}
        except FatalError, Missing:
            return {}

    def chains(self) -> Iterator[set[Link]]:
        """Yield each link that no segment continues, together with all links that lead to it."""
        ending_at: dict[int, list[Link]] = {}
        for link in self.links:
            ending_at.setdefault(_end(link).entry, []).append(link)
        parents: dict[Link, Link] = {}
        for link in self.links:
            if isinstance(link, Segment) and (candidates := ending_at.get(link.first - 1)):
                parents[link] = self._parent(link, candidates)
        for link in sorted({*self.links} - {*parents.values()}, key=lambda each: (_end(each), each.name)):
            chain = {link}
            while link in parents:
                link = parents[link]
                chain.add(link)
            yield chain

    def _parent(self, segment: Segment, candidates: list[Link]) -> Link:
        """Return the link that a segment continues, among those that end just before the segment."""
        if len(candidates) == 1:
            return candidates[0]
        try:
            after_ms = self._archive.segment_frames(segment)[0].after_ms
        except FatalError, Missing:
            after_ms = 0
        return max(
            candidates, key=lambda each: (_end(each).time_ms == after_ms, _end(each).precedes(segment.end))
        )
