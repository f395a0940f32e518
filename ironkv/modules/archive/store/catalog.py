"""Catalog: the names of an archive's objects, and the points that can be restored from them.

    archive.json                                          the cluster, and an entry that is known to be here
    log/FIRST-LAST-TERM-TIME                              a segment: the entries from FIRST to LAST
    snapshots/INDEX-TERM-TIME-KIND-TOKEN/NUMBER-of-COUNT  a part of a backup file with the state at INDEX
    skips/INDEX-TERM-CHECKSUM-ITEM                        an empty object for each use of `ironkv skip`
    refusals/INDEX-TERM-TIME                              an empty object: a refused cluster lacks this entry
    claim-CLUSTER-TOKEN                                   an empty object, while a cluster takes the folder

TERM and TIME are those of the last entry. KIND is `start` if the archive began or began again there, and else
`periodic`. TOKEN is random, so that the parts of two uploaders do not mix. Segments may overlap.

The names alone tell what can be restored, so listing an archive needs no key. This module does no I/O.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from ironkv.config.archive_url import SHARDS
from ironkv.errors import FatalError
from ironkv.storage.skips import Skip

DESCRIPTION: Final = "archive.json"
HISTORIES: Final = "histories/"
"""Folder with the archives of later histories (`modules.archive.store.histories`)."""
BRANCHES: Final = "branches/"
"""Folder with the histories of the same cluster id that could not continue this one."""
CLAIM: Final = "claim-"
SKIPS: Final = "skips/"
REFUSALS: Final = "refusals/"
UNLIMITED: Final = 1 << 62

_SEGMENT: Final = re.compile(r"log/(\d{16})-(\d{16})-([1-9]\d*|0)-([1-9]\d{0,12}|0)", re.ASCII)
_REFUSAL: Final = re.compile(rf"{REFUSALS}(\d{{16}})-([1-9]\d*|0)-([1-9]\d{{0,12}}|0)", re.ASCII)
_OF_SHARD: Final = re.compile(rf"{SHARDS}[^/]+/[0-9a-f]{{16}}/.")
_OF_HISTORY: Final = re.compile(rf"{HISTORIES}([0-9a-f]{{16}})/.")
_OF_BRANCH: Final = re.compile(rf"{BRANCHES}([0-9a-f]{{16}})/.")
_PART: Final = re.compile(
    r"snapshots/(\d{16})-([1-9]\d*|0)-([1-9]\d{0,12}|0)-(start|periodic)-([0-9a-f]{8})/(\d{6})-of-(\d{6})",
    re.ASCII,
)
_NESTED: Final = re.compile(
    rf"(.+/)(?:{re.escape(DESCRIPTION)}|{_SEGMENT.pattern}|{_PART.pattern})", re.ASCII | re.DOTALL
)
"""Object of an archive in a folder below this one, and that folder."""


class OutOfReach(OSError):
    """Error: the archive never had the requested point, or no longer has it."""


def shown_time(time_ms: int) -> str:
    """Return a time as `ironkv restore --at` takes it."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Point(NamedTuple):
    """Entry of the log, and the state after it."""

    entry: int
    term: int
    time_ms: int
    """Timestamp of the last batch up to this entry."""

    def __str__(self) -> str:
        return f"entry {self.entry} ({shown_time(self.time_ms)})"

    def precedes(self, other: Point) -> bool:
        """Return whether one log could have this point and, at the same index or later, the other one."""
        return self.entry <= other.entry and self.term <= other.term and self.time_ms <= other.time_ms


class Refusal(NamedTuple):
    """Record that a cluster with the folder's id was refused. That cluster or the folder is of a copy."""

    lacked: Point
    """End of the folder at that time, which the cluster's log did not have."""

    @property
    def name(self) -> str:
        entry, term, time_ms = self.lacked
        return f"{REFUSALS}{entry:016}-{term}-{time_ms}"

    def __str__(self) -> str:
        return (
            "a second cluster with the same id was refused, because its log does not contain the archive's "
            f"{self.lacked}"
        )


class Segment(NamedTuple):
    first: int
    end: Point
    size: int = 0

    @property
    def name(self) -> str:
        return f"log/{self.first:016}-{self.end.entry:016}-{self.end.term}-{self.end.time_ms}"

    @property
    def names(self) -> list[str]:
        return [self.name]


@dataclass(frozen=True, order=True, slots=True)
class Snapshot:
    point: Point
    is_start: bool
    token: str
    count: int
    sizes: dict[int, int] = field(default_factory=dict, compare=False)
    """Bytes of the parts that exist, by their numbers, which begin with 1."""

    @property
    def name(self) -> str:
        entry, term, time_ms = self.point
        return (
            f"snapshots/{entry:016}-{term}-{time_ms}-{'start' if self.is_start else 'periodic'}-{self.token}"
        )

    def part(self, number: int) -> str:
        return f"{self.name}/{number:06}-of-{self.count:06}"

    @property
    def names(self) -> list[str]:
        """Names of the parts that exist."""
        return [self.part(number) for number in self.sizes]

    @property
    def missing(self) -> list[int]:
        return [number for number in range(1, self.count + 1) if number not in self.sizes]


@dataclass(slots=True)
class Range:
    """Points that can be restored, without a gap: a snapshot, the segments after it, and later snapshots."""

    snapshots: list[Snapshot]
    segments: list[Segment]

    @property
    def begin(self) -> Point:
        return self.snapshots[0].point

    @property
    def end(self) -> Point:
        return self.segments[-1].end if self.segments else self.begin


def _own(sizes: Mapping[str, int]) -> dict[str, int]:
    """Return the objects of a listing without those in the folders of other archives."""
    others = {
        name: _NESTED.fullmatch(name)
        for name in sizes
        if not (_SEGMENT.fullmatch(name) or _PART.fullmatch(name))
    }
    folders = tuple({found[1] for found in others.values() if found})
    return {
        name: size
        for name, size in sizes.items()
        if name not in others
        or not (name.startswith(folders) or _OF_SHARD.match(name) or _OF_HISTORY.match(name))
    }


class Catalog:
    """Objects of an archive at one moment."""

    def __init__(self, sizes: Mapping[str, int], known: int = 0) -> None:
        """`sizes` has the bytes of each object. `known` is an entry that the archive is known to have had."""
        folders = {tuple(name.split("/")[1:3]) for name in sizes if _OF_SHARD.match(name)}
        if SHARDS + DESCRIPTION in sizes:  # another archive lives there, and these are its later histories
            folders = {each for each in folders if f"{each[0]}/" != HISTORIES}
        self.shards = sorted(folders)
        """Name and cluster id of each further shard. Their objects count nowhere else here."""
        self.histories = sorted({found[1] for name in sizes if (found := _OF_HISTORY.match(name))})
        """Cluster id of each later history. The same holds for their objects."""
        self.branches = sorted({found[1] for name in sizes if (found := _OF_BRANCH.match(name))})
        """Id of each branch. The same holds for their objects."""
        sizes = _own(sizes)
        self.size = sum(sizes.values())
        self.objects = len(sizes)
        self.segments: list[Segment] = []
        self.snapshots: list[Snapshot] = []
        """All snapshots, including those that lack parts."""
        self.skips: list[Skip] = []
        """What the cluster has removed from its log. The segments may still have it."""
        self.refusals: list[Refusal] = []
        self.foreign: list[str] = []
        """Names that no uploader writes."""
        self._read(sizes)
        self.ranges: list[Range] = []
        for snapshot in self.snapshots:
            if snapshot.missing:
                continue
            if self.ranges and snapshot.point.entry <= self.ranges[-1].end.entry:
                self.ranges[-1].snapshots.append(snapshot)
            else:
                self.ranges.append(Range([snapshot], self.chain(snapshot.point.entry)))
        finished = [each.point.entry for each in self.snapshots if each.count in each.sizes]
        self._known = max([known, *finished, *(each.end.entry for each in self.segments)])

    def _read(self, sizes: Mapping[str, int]) -> None:
        snapshots: dict[Snapshot, Snapshot] = {}
        for name, size in sorted(sizes.items()):
            if (found := _SEGMENT.fullmatch(name)) and found[1] <= found[2]:
                first, *end = map(int, found.groups())
                self.segments.append(Segment(first, Point(*end), size))
            elif (found := _PART.fullmatch(name)) and "000000" < found[6] <= found[7]:
                point = Point(*map(int, found.groups()[:3]))
                snapshot = Snapshot(point, found[4] == "start", found[5], int(found[7]))
                snapshots.setdefault(snapshot, snapshot).sizes[int(found[6])] = size
            elif name.startswith(SKIPS) and (skip := Skip.named(name.removeprefix(SKIPS))):
                self.skips.append(skip)
            elif found := _REFUSAL.fullmatch(name):
                self.refusals.append(Refusal(Point(*map(int, found.groups()))))
            elif name != DESCRIPTION and size:  # some stores show folders as empty objects
                self.foreign.append(name)
        self.snapshots = sorted(snapshots)

    @property
    def end(self) -> Point | None:
        """Newest point that can be restored; None if there is none."""
        return self.ranges[-1].end if self.ranges else None

    @property
    def names(self) -> list[str]:
        """Names of all parts of snapshots, and of all segments."""
        parts = [name for snapshot in self.snapshots for name in snapshot.names]
        return parts + [segment.name for segment in self.segments]

    def chain(self, after: int) -> list[Segment]:
        """Return the fewest segments that continue the log after an entry, as far as it has no gap."""
        found: list[Segment] = []
        best: Segment | None = None
        for segment in self.segments:
            if segment.first > after + 1 and best is not None:
                found.append(best)
                after = best.end.entry
                best = None
            if segment.first > after + 1:
                break
            if segment.end.entry > (after if best is None else best.end.entry):
                best = segment
        return found if best is None else [*found, best]

    def within(self, first: int, last: int) -> list[Segment]:
        """Return the segments that hold only a part of the entries from `first` to `last`, and no others."""
        low, high = (bisect_left(self.segments, at, key=lambda each: each.first) for at in (first, last + 1))
        return [
            each
            for each in self.segments[low:high]
            if each.end.entry <= last and (each.first, each.end.entry) != (first, last)
        ]

    # -- what is missing

    def gaps(self) -> Iterator[tuple[Point, Point]]:
        """Yield the points on both sides of each gap after which the uploader began again."""
        for before, after in zip(self.ranges, self.ranges[1:], strict=False):
            if after.snapshots[0].is_start:
                yield before.end, after.begin

    def problems(self) -> list[str]:
        """Name the objects that the archive once had and should still have, and those that do not belong."""
        found = [
            f"the object {name} was not written by an uploader, and does not belong to an archive"
            for name in self.foreign
        ]
        for snapshot in self.snapshots:
            if snapshot.count in snapshot.sizes:  # otherwise it is being uploaded, or its uploader was killed
                found += [f"{snapshot.part(number)} is missing" for number in snapshot.missing]
        begin = self.ranges[0].begin.entry if self.ranges else UNLIMITED
        if self.segments and self.segments[0].end.entry <= begin:
            found.append(
                f"the snapshot before {self.segments[0].name} is missing, so the writes in that object "
                "cannot be restored"
            )
        elif self._known and not self.ranges:
            found.append("all snapshots are missing")
        return found + [loss for each in self.ranges if (loss := self._loss_after(each))]

    def _loss_after(self, one: Range) -> str:
        """Name the entries after a range that were uploaded and are missing now, if there are any."""
        end = one.end.entry
        later = next((each for each in self.ranges if each.begin.entry > end), None)
        if later.snapshots[0].is_start if later else end >= self._known:
            return ""
        resumes = min([each.first for each in self.segments if each.first > end], default=self._known + 1)
        last = min(resumes - 1, later.begin.entry if later else UNLIMITED)
        before = one.segments[-1].name if one.segments else one.snapshots[0].name
        return (
            f"log/{end + 1:016}-* is missing: it had the entries from {end + 1} to {last}, and followed "
            f"{before}"
        )

    # -- choosing a point

    def plan(self, index: int = UNLIMITED, time_ms: int = UNLIMITED) -> tuple[Snapshot, int]:
        """Return the snapshot for an entry, a time or the newest point, and the last entry to replay at most.

        Raises FatalError if objects are missing for that, and otherwise OutOfReach.
        """
        if not self.ranges:
            if problems := self.problems():
                raise FatalError(f"nothing can be restored: {problems[0]}")
            raise OutOfReach("the archive has no snapshot yet, so nothing can be restored")

        def is_reached(point: Point) -> bool:
            return point.entry <= index and point.time_ms <= time_ms

        one = next((each for each in reversed(self.ranges) if is_reached(each.begin)), None)
        if one is None:
            raise OutOfReach(
                f"--at is before the archive, which begins with {self.ranges[0].begin}: choose a later "
                "entry or time"
            )
        if index > one.end.entry and time_ms > one.end.time_ms:
            if loss := self._loss_after(one):
                raise FatalError(
                    f"{loss}. To restore up to the last entry before the missing ones, use --at "
                    f"{one.end.entry}"
                )
            if one is not self.ranges[-1]:
                later = self.ranges[self.ranges.index(one) + 1]
                raise OutOfReach(
                    f"--at is inside a gap of the archive, between {one.end} and {later.begin}. The writes "
                    "in this gap were never uploaded: choose an entry or time outside of the gap"
                )
            if min(index, time_ms) < UNLIMITED:  # writes may have followed that were never uploaded
                raise OutOfReach(
                    f"--at is after the archive, which ends with {one.end}: omit --at to restore the newest "
                    "data"
                )
        return [each for each in one.snapshots if is_reached(each.point)][-1], min(index, one.end.entry)
