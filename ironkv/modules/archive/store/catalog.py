"""Works out from the names of an archive's objects which points in time can be restored.

An *archive* is a continuous backup in an object store. It consists of snapshots, and of *segments* with the
Raft log entries after them. The *uploader* is the process that writes it. A *point* is a position in the log,
and a *range* is a snapshot plus the segments that continue it without a gap. These are the objects:

    archive.json                                          the cluster's ID, and a recently uploaded index
    log/FIRST-LAST-TERM-TIME                              a segment with the entries from FIRST to LAST
    snapshots/INDEX-TERM-TIME-KIND-TOKEN/NUMBER-of-COUNT  one part of a backup file of the data at INDEX
    skips/INDEX-TERM-CHECKSUM-ITEM                        empty; records a use of `ironkv skip`
    refusals/INDEX-TERM-TIME                              empty; uploads from a different log were refused
    claim-CLUSTER-TOKEN                                   empty; a cluster is about to start a new archive

TERM and TIME belong to the entry at LAST or INDEX. KIND is `start` for the first snapshot and for the first
one after a gap, and `periodic` otherwise. TOKEN is random, so that the parts from two uploaders do not mix.
Segments may overlap. `ironkv skip` is the tool that removes a write from a log entry.

Because the names say all this, listing an encrypted archive needs no key. This module does no I/O.
"""

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from ironkv.config.archive_url import SHARDS
from ironkv.errors import FatalError
from ironkv.storage.skips import Skip
from ironkv.system.units import as_unix_seconds
from ironkv.system.user_input import is_macos_metadata

DESCRIPTION: Final = "archive.json"
HISTORIES: Final = "histories/"
"""Subfolder for the archives of clusters that were restored from this one (see histories.py)."""
BRANCHES: Final = "branches/"
"""Subfolder for further archives with the same cluster ID, which could not be appended to this one."""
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
"""Matches an object of another archive in a subfolder. The first group is that subfolder."""


class OutOfReach(OSError):
    """Error: the archive never had the requested point, or no longer has it."""


def shown_time(time_ms: int) -> str:
    """Return a time as `ironkv restore --at` takes it."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Point(NamedTuple):
    """A position in the Raft log. Restoring it gives the data as of that entry."""

    entry: int
    term: int
    time_ms: int
    """Cluster time in ms of the last timestamped entry up to this one."""

    def __str__(self) -> str:
        return f"entry {self.entry} ({shown_time(self.time_ms)})"

    def precedes(self, other: Point) -> bool:
        """Return whether `other` could be the same or a later position in the same log."""
        return self.entry <= other.entry and self.term <= other.term and self.time_ms <= other.time_ms


class Refusal(NamedTuple):
    """A record that the archive has refused uploads from a cluster with the right ID, but a different log.

    This happens if a cluster's disks were cloned, so that two clusters with one ID use the archive. Only an
    operator can tell whether the archived cluster or the refused cluster is the original.
    """

    lacked: Point
    """The archive's last entry at that time, which was not in the refused cluster's log."""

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
    """A stretch of the log in which every point can be restored: snapshots, and segments without a gap."""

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

    def __init__(self, sizes: Mapping[str, int], known: int = 0, gap_ends: Iterable[int] = ()) -> None:
        """Parse a listing, in which `sizes` maps each object's name to its size in bytes.

        `known` is the index of an entry that was uploaded earlier. If the archive ends before it, objects
        were lost. `gap_ends` has the index of the first entry after each gap that was seen earlier.
        """
        folders = {tuple(name.split("/")[1:3]) for name in sizes if _OF_SHARD.match(name)}
        if SHARDS + DESCRIPTION in sizes:  # another archive lives there, and these are its later histories
            folders = {each for each in folders if f"{each[0]}/" != HISTORIES}
        self.shards = sorted(folders)
        """(name, cluster ID) of each shard that has a subfolder here. Its objects are not in this catalog."""
        self.histories = sorted({found[1] for name in sizes if (found := _OF_HISTORY.match(name))})
        """Cluster ID of each restored cluster that has a subfolder here."""
        self.branches = sorted({found[1] for name in sizes if (found := _OF_BRANCH.match(name))})
        """ID of each subfolder below `BRANCHES`."""
        sizes = _own(sizes)
        self.size = sum(sizes.values())
        self.objects = len(sizes)
        self.segments: list[Segment] = []
        self.snapshots: list[Snapshot] = []
        """All snapshots, including those that lack parts."""
        self.skips: list[Skip] = []
        """Writes that `ironkv skip` has removed from the cluster's log, but that segments may still have."""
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
        starts = (one.begin.entry for one in self.ranges if one.snapshots[0].is_start)
        self._gap_ends = {*gap_ends, *starts}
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
            # Some stores show folders as empty objects.
            elif name != DESCRIPTION and size and not is_macos_metadata(name):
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
        """Return the fewest segments that cover the log from the entry after `after` up to the next gap."""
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
        """Return the segments that a single segment with the entries `first` to `last` makes redundant."""
        low, high = (bisect_left(self.segments, at, key=lambda each: each.first) for at in (first, last + 1))
        return [
            each
            for each in self.segments[low:high]
            if each.end.entry <= last and (each.first, each.end.entry) != (first, last)
        ]

    # -- what is missing

    def gaps(self) -> Iterator[tuple[Point, Point]]:
        """Yield the points before and after each gap, in which no point can be restored.

        The entries of a gap were never uploaded. Or the only snapshot before them was removed, as an operator
        does with a corrupt one.
        """
        if self.ranges and self.segments and self.segments[0].end.entry <= self.ranges[0].begin.entry:
            yield self.segments[0].end, self.ranges[0].begin
        for before, after in zip(self.ranges, self.ranges[1:], strict=False):
            if self._has_gap(before, after):
                yield before.end, after.begin

    def _has_gap(self, before: Range, after: Range) -> bool:
        """Return whether uploads started over between two ranges. If not, objects between them were lost."""
        return any(before.end.entry < entry <= after.begin.entry for entry in self._gap_ends)

    def problems(self) -> list[str]:
        """Return a message for each object that has been lost, and for each that does not belong here."""
        found = [
            f"the object {name} was not written by an uploader, and does not belong to an archive"
            for name in self.foreign
        ]
        for snapshot in self.snapshots:
            if snapshot.count in snapshot.sizes:  # otherwise it is being uploaded, or its uploader was killed
                found += [f"{snapshot.part(number)} is missing" for number in snapshot.missing]
        if self.segments and not self.ranges:
            found.append(
                f"the snapshot before {self.segments[0].name} is missing, so the writes in that object "
                "cannot be restored"
            )
        elif self._known and not self.ranges:
            found.append("all snapshots are missing")
        return found + [loss for each in self.ranges if (loss := self._loss_after(each))]

    def _loss_after(self, one: Range) -> str:
        """Return a message if uploaded entries after the range `one` have been lost, or else ""."""
        end = one.end.entry
        later = next((each for each in self.ranges if each.begin.entry > end), None)
        if self._has_gap(one, later) if later else end >= self._known:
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
        """Choose how to restore the data as of log entry `index`, the time `time_ms`, or the newest point.

        Return the snapshot to load, and the index of the last entry that may have to be replayed. Raises
        FatalError if the point cannot be restored because objects were lost, and OutOfReach if the archive
        does not cover the point.
        """
        if not self.ranges:
            if problems := self.problems():
                raise FatalError(f"nothing can be restored: {problems[0]}")
            raise OutOfReach(
                "the archive has no snapshot yet, so nothing can be restored: check the URL, and whether "
                "`ironkv doctor` reports that uploads fail"
            )

        def is_reached(point: Point) -> bool:
            return point.entry <= index and point.time_ms <= time_ms

        one = next((each for each in reversed(self.ranges) if is_reached(each.begin)), None)
        if one is None:
            raise OutOfReach(
                f"--at is before the archive, which begins with {self.ranges[0].begin} and ends with "
                f"{self.ranges[-1].end}: choose a later entry or time"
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
                    f"--at is inside a gap of the archive, between {one.end} and {later.begin}: choose an "
                    "entry or time outside of the gap"
                )
            if min(index, time_ms) < UNLIMITED:  # writes may have followed that were never uploaded
                advice = as_unix_seconds(index) or "omit --at to restore the newest data"
                raise OutOfReach(
                    f"--at is after the archive, which ends with {one.end} and begins with "
                    f"{self.ranges[0].begin}: {advice}"
                )
        return [each for each in one.snapshots if is_reached(each.point)][-1], min(index, one.end.entry)
