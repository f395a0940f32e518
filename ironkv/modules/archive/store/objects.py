r"""Writes, verifies and reads the objects of an archive, which is a continuous backup in an object store.

An object is either a *segment*, which has consecutive Raft log entries, or one part of a snapshot. It
consists of one or more *frames* with separate checksums:

    object  = "IRONKV ARCHIVE 1\n" | (length u32 | crc32 u32 | msgpack(Frame)) …        (big-endian)
    data    = zstd(msgpack([[index, term, kind, data], …]))       in a segment
              a piece of a backup file                            in a part of a snapshot

Only `Frame.data` is encrypted, so the process that writes the archive can verify objects and merge segments
without the private key.

Each cluster's log, called a *history*, has its own folder below the archive's URL. The file archive.json in
that folder names the cluster, and a `Catalog` is the parsed listing of the folder's objects. A *branch* is a
subfolder for a second log with the same cluster ID (histories.py). If a cluster and a clone of it have both
written to one folder, the objects of each form one *side* of that folder (mixtures.py).
"""

import copy
import os
import re
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from struct import Struct
from typing import IO, Final

import msgspec
import zstandard
from isal.isal_zlib import crc32

from ironkv.errors import FatalError, check_format
from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.modules.archive.store import backup_file, encryption
from ironkv.modules.archive.store.bucket import Bucket, BucketError, Missing, Unavailable
from ironkv.modules.archive.store.catalog import (
    BRANCHES,
    CLAIM,
    DESCRIPTION,
    REFUSALS,
    SKIPS,
    Catalog,
    Point,
    Refusal,
    Segment,
    Snapshot,
)
from ironkv.modules.archive.store.encryption import Joined, Keys
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.machine import entry_codec
from ironkv.storage.origins import Ancestry, Origin
from ironkv.storage.skips import Skip, after_skips

FORMAT: Final = 1
MAGIC: Final = b"IRONKV ARCHIVE %d\n" % FORMAT
OBJECT_BYTES: Final = 8 << 20
"""Size of a snapshot's parts, and about the maximum of a segment. One entry may be larger."""
_HEAD: Final = Struct(">II")


class _Versioned(msgspec.Struct):
    """The part of archive.json that every format has."""

    format: int


class Description(msgspec.Struct):
    """Content of archive.json."""

    format: int
    cluster_id: str
    encrypted: bool
    has_entry: int = 0
    """Index of an uploaded entry, updated once a minute. If the archive ends earlier, objects were lost."""
    map_id: str = ""
    """ID of the sharded cluster, by which other shards recognize their archive if the first shard is down."""
    origins: tuple[Origin, ...] = ()
    """The log positions from which this cluster and its predecessors were restored, the latest first."""
    seen: tuple[str, ...] = ()
    """IDs of the other clusters that had folders in this archive while this cluster was running."""
    snapshot_keys: str = ""
    """Fingerprint of the public keys for which the newest snapshot is encrypted; empty if none or unknown."""
    gap_ends: tuple[int, ...] = ()
    """Index of the first restorable entry after each gap.

    The name of the snapshot there says so too, but an operator removes that snapshot if it is corrupt. The
    gap would then look like a loss of segments.
    """


class Frame(msgspec.Struct, array_like=True):
    cluster_id: str
    place: tuple[int, int] | str
    """First and last entry in a segment; the object's own name in a snapshot."""
    after_ms: int
    """Timestamp of the entry before the first one, or 0 if unknown.

    A clone of the cluster has the same indexes and terms, so only this time shows that the frame continues
    another log.
    """
    encrypted: bool
    data: bytes


_unpack_frame: Final = unpacker_of(Frame)
unpack_entries: Final = unpacker_of(list[Entry])


def stamp_of(entry: Entry) -> int:
    """Return the timestamp of an entry in ms; 0 if it is not a batch, and so has none."""
    return entry_codec.decode(entry.data)[0] if entry.kind is BATCH else 0


def end_of(after: Point, entries: Sequence[Entry]) -> Point:
    """Return the end of a segment with the entries that follow a point."""
    time_ms = max(after.time_ms, next(filter(None, map(stamp_of, reversed(entries))), 0))
    return Point(entries[-1].index, entries[-1].term, time_ms)


class Archive:
    """Access to the objects of one folder of an archive.

    Methods raise BucketError if a request to the store fails, and FatalError if an object is corrupt or comes
    from another cluster. `recipients` are the public keys for writing, and `identities` the private keys for
    reading.
    """

    def __init__(self, bucket: Bucket, *, recipients: Keys = (), identities: Keys = ()) -> None:
        self.root = bucket
        """The URL that the operator has named. A later history has a folder below it."""
        self.bucket = bucket
        """Folder with the objects."""
        self.recipients = recipients
        self.fingerprint = encryption.fingerprint(recipients)
        self._identities = identities
        self._token = secrets.token_hex(4)
        """Random suffix of the object that `_claim` writes, so that no other uploader deletes it."""
        self.cluster_id = ""
        """Id of the cluster, from archive.json or else from the first object that is read."""
        self.origins: tuple[Origin, ...] = ()
        self.description: Description | None = None
        self._tail_first = 0
        """First entry of the newest segment that is known. `ends_with` lists the log from there."""
        """Content of archive.json at the last call of `catalog`; None if it is missing or damaged."""
        self.branch = ""
        """Id of the branch that `bucket` is; empty if that is the folder of the cluster's log itself."""
        self.side: frozenset[str] | None = None
        """Names of the objects of one side of a mixture, to which `catalog` is limited; None for all."""
        self._side_number = 0
        self.has_written_snapshot = False
        """Whether the folder has a snapshot that this object has written, and so one for `recipients`."""

    def entered(self, folder: Bucket, cluster_id: str, origins: tuple[Origin, ...], branch: str) -> Archive:
        """Return a copy of this object that writes to `folder`, or to a `branch` of it if one is named.

        `cluster_id` is the cluster that will write there, and `origins` lists the clusters from which it was
        restored. Call `catalog` on the copy before anything else. This object is not changed, because the
        thread that merges and deletes old objects may still be using it.
        """
        other = copy.copy(self)
        other.bucket = Bucket(f"{folder.url}/{BRANCHES}{branch}", create=True) if branch else folder
        other.branch = branch
        other.cluster_id = cluster_id
        other.origins = origins
        other.description = None
        other.has_written_snapshot = False
        return other

    @property
    def log_url(self) -> str:
        """URL of the folder of the cluster's log, which also holds the branches."""
        return self.bucket.url.removesuffix(f"/{BRANCHES}{self.branch}")

    @property
    def history_id(self) -> str:
        """ID for the option --history: the cluster's or the branch's ID, plus the number of the side."""
        folder_id = self.branch or self.cluster_id
        return f"{folder_id}-{self._side_number}" if self._side_number else folder_id

    def limited_to(self, side: frozenset[str], number: int) -> Archive:
        """Return a reader of one side of a mixture. The sides are numbered from 1."""
        limited = copy.copy(self)
        limited.side = side
        limited._side_number = number
        return limited

    def of_branch(self, branch: str) -> Archive:
        """Return a reader of a branch of this folder."""
        reader = Archive(Bucket(f"{self.bucket.url}/{BRANCHES}{branch}"), identities=self._identities)
        reader.branch = branch
        reader.cluster_id = self.cluster_id
        return reader

    def ancestry(self) -> Ancestry:
        return Ancestry(self.cluster_id, self.origins)

    def read_description(self) -> Description | None:
        """Return what archive.json holds now; None if it is missing or damaged. Raises TooNew."""
        with suppress(Missing, Mismatch, ValueError):
            content = self.bucket.get(DESCRIPTION)
            # Another format may have other fields, and an uploader replaces a file that it takes for damaged.
            check_format(self.bucket.url, msgspec.json.decode(content, type=_Versioned).format, FORMAT)
            return msgspec.json.decode(content, type=Description)
        return None

    def catalog(self) -> Catalog:
        """List the objects."""
        description = self.read_description()
        self.description = description
        self.cluster_id = self.cluster_id or (description.cluster_id if description else "")
        if description is not None and description.origins:
            self.origins = description.origins
        if self.side is not None:
            sizes = self.bucket.sizes()
            return Catalog(
                {
                    name: sizes[name]
                    for name in sizes
                    if name in self.side or name.startswith((SKIPS, REFUSALS))
                }
            )
        known = (description.has_entry, description.gap_ends) if description else (0, ())
        catalog = Catalog(self.bucket.sizes(), *known)
        self._tail_first = max((each.first for each in catalog.segments), default=0)
        # A listing is not atomic: it may miss both some segments and the one that replaces them meanwhile.
        return Catalog(self.bucket.sizes(), *known) if catalog.problems() else catalog

    def ends_with(self, point: Point) -> bool:
        """Return whether the folder is sure to have `point` and nothing later. Only its end is listed.

        A whole listing takes long in a large archive, above all if the bucket keeps a marker for each deleted
        object. A wrong `_tail_first` can only make the result False.
        """
        tail = Catalog(
            self.bucket.sizes_after("log", f"{self._tail_first:016}")
            | self.bucket.sizes_after("snapshots", f"{point.entry:016}")
        )
        ends = [each.end for each in tail.segments] + [each.point for each in tail.snapshots]
        return point in ends and all(end == point or end.entry < point.entry for end in ends)

    # -- writing

    def describe(
        self, has_entry: int, map_id: str = "", seen: Sequence[str] = (), gap_ends: Sequence[int] = ()
    ) -> None:
        """Write the folder's archive.json, if its content would change.

        - `has_entry` is the index of an uploaded entry, by which a reader can detect lost objects.
        - `map_id` is the ID that all shards of a sharded cluster have in common.
        - `seen` has the IDs of the other clusters that had folders in the archive while this one was running.
        - `gap_ends` has the index of the first restorable entry after each gap.

        An empty `map_id`, `seen` or `gap_ends` keeps the old value. Raises Unavailable if another cluster has
        taken the folder first.
        """
        if (before := self.description) is not None:
            map_id = map_id or before.map_id
            seen = seen or before.seen
            gap_ends = gap_ends or before.gap_ends
        keys = before.snapshot_keys if before is not None else ""
        if self.has_written_snapshot:
            keys = self.fingerprint
        description = Description(
            FORMAT, self.cluster_id, bool(self.recipients), has_entry, map_id, self.origins, tuple(seen),
            keys, tuple(gap_ends),
        )  # fmt: skip
        if description == before:
            return
        data = msgspec.json.encode(description) + b"\n"
        # The uploader of another cluster may have found the folder empty, too. Its description may have come
        # before the last call of `catalog`, or may come now.
        found = before
        if found is None:
            found = self._claim(data)
        if found is not None and found.cluster_id != self.cluster_id:
            raise Unavailable(
                f"cluster {found.cluster_id} has just begun to use {self.bucket.url} as its archive: give "
                "each cluster a URL of its own"
            )
        if found != description:
            self.bucket.put(DESCRIPTION, data)
        self.description = description

    def _claim(self, data: bytes) -> Description | None:
        """Create archive.json unless another cluster is faster. Return its content, or None if corrupt.

        Two clusters may find the same folder empty, and not every store supports conditional writes. So each
        cluster first writes an empty object as a claim, and then lists the folder. As in Dekker's algorithm,
        at least one of them sees the other's claim, and backs off by raising Unavailable. The claim is
        removed once archive.json exists. It is not removed after an error, because a write that has timed out
        may still arrive.
        """
        bucket = self.bucket
        ours = f"{CLAIM}{self.cluster_id}-"
        bucket.put(self._claim_name(), b"")
        claims = [name for name in bucket.sizes() if name.startswith(CLAIM)]
        try:
            bucket.get(DESCRIPTION)  # after the listing, because a rival removes its claim when it has won
        except Missing:
            if rivals := [name for name in claims if not name.startswith(ours)]:
                bucket.delete(self._claim_name())
                raise Unavailable(
                    f"another cluster has just begun to use {bucket.url}. If that cluster is gone, delete "
                    f"{bucket.where(rivals[0])}"
                ) from None
            self._create_description(data)
        with suppress(BucketError):  # the user may not be allowed to delete, and a claim is harmless now
            bucket.delete(self._claim_name())
        return self.read_description()

    def _claim_name(self) -> str:
        return f"{CLAIM}{self.cluster_id}-{self._token}"

    def _create_description(self, data: bytes) -> None:
        """Write archive.json, with a condition if the store knows that."""
        try:
            self.bucket.create(DESCRIPTION, data)
        except BucketError:
            if self.read_description() is None:
                raise
        if self.read_description() is None:
            self.bucket.put(DESCRIPTION, data)

    def forget_end(self) -> None:
        """Reset `has_entry` in archive.json, because the object with that entry may be deleted next."""
        if self.description is not None:
            description = msgspec.structs.replace(self.description, has_entry=0)
            self.bucket.put(DESCRIPTION, msgspec.json.encode(description) + b"\n")

    def put_entries(self, after: Point, after_ms: int, entries: Sequence[Entry]) -> Point:
        """Write the entries that follow a point as one segment, and return its end. See `Frame.after_ms`."""
        segment = Segment(after.entry + 1, end_of(after, entries))
        data = zstandard.compress(pack_fast(entries), level=1)
        self._put(segment.name, [self._frame((segment.first, segment.end.entry), after_ms, data)])
        self._tail_first = segment.first
        return segment.end

    def put_skips(self, skips: Sequence[Skip]) -> None:
        """Record the cluster's uses of `ironkv skip`, so that `entries` leaves out the same writes."""
        known = self.catalog().skips if skips else []
        for skip in skips:
            if skip not in known:
                self.bucket.put(SKIPS + skip.name, b"")

    def put_refusal(self, lacked: Point) -> None:
        """Record that a cluster was refused because it lacks the entry `lacked`, unless a record exists."""
        if not self.catalog().refusals:
            self.bucket.put(Refusal(lacked).name, b"")

    def put_joined(self, run: Sequence[Segment], frames: Sequence[Frame]) -> None:
        """Write the frames of adjacent segments as one."""
        self._put(Segment(run[0].first, run[-1].end).name, frames)
        if run[-1].end.entry >= self._tail_first:  # the last segment is among those that this one replaces
            self._tail_first = run[0].first

    def snapshot_parts(
        self, point: Point, file: IO[bytes], *, is_start: bool, twin: Snapshot | None = None
    ) -> list[Callable[[], None]]:
        """Return one function for each part of a backup file, which uploads that part.

        Call the functions in order. Each can be retried. `is_start` marks the first snapshot of the archive,
        or the first after a gap. `twin` is an existing snapshot of the same entry. A restore uses the one
        whose name sorts last, so the new snapshot gets the twin's name with a slightly higher token.
        """
        count = -(-file.seek(0, os.SEEK_END) // OBJECT_BYTES)
        snapshot = Snapshot(point, is_start, secrets.token_hex(4), count)
        if twin is not None:
            token = min(int(twin.token, 16) + 1 + secrets.randbelow(1 << 16), 0xFFFF_FFFF)
            snapshot = Snapshot(twin.point, twin.is_start, f"{token:08x}", count)

        def writer(number: int) -> Callable[[], None]:
            def write() -> None:
                file.seek((number - 1) * OBJECT_BYTES)
                name = snapshot.part(number)
                self._put(name, [self._frame(name, 0, file.read(OBJECT_BYTES))])
                self.has_written_snapshot |= number == count

            return write

        return [writer(number) for number in range(1, count + 1)]

    def _frame(self, place: tuple[int, int] | str, after_ms: int, data: bytes) -> Frame:
        data = encryption.encrypt(data, self.recipients) if self.recipients else data
        return Frame(self.cluster_id, place, after_ms, bool(self.recipients), data)

    def _put(self, name: str, frames: Sequence[Frame]) -> None:
        pieces = [MAGIC]
        for body in map(pack_fast, frames):
            pieces += _HEAD.pack(len(body), crc32(body)), body
        self.bucket.put(name, b"".join(pieces))

    # -- checking, which needs no key

    def _frames(self, name: str) -> list[Frame]:
        data = memoryview(self.bucket.get(name))
        where = self.bucket.where(name)
        if match := re.match(rb"IRONKV ARCHIVE (\d+)\n", data):
            check_format(where, int(match[1]), FORMAT)
        if data[: len(MAGIC)] != MAGIC:
            raise _unusable(f"{where} is corrupt, or is not an object of an IronKV archive")
        frames: list[Frame] = []
        at = len(MAGIC)
        while at < len(data) or not frames:
            length, crc = _HEAD.unpack_from(data, at) if at + _HEAD.size <= len(data) else (0, -1)
            body = data[at + _HEAD.size : at + _HEAD.size + length]
            if len(body) < length or crc32(body) != crc:
                raise _unusable(f"{where} is corrupt at byte {at} (checksum mismatch)")
            try:
                frames.append(_unpack_frame(body))
            except (ValueError, Mismatch) as error:  # the crc of an empty frame matches zeros
                raise _unusable(f"{where} is corrupt at byte {at}: {error}") from None
            self.cluster_id = self.cluster_id or frames[-1].cluster_id
            if frames[-1].cluster_id != self.cluster_id:
                raise FatalError(
                    f"{where} was written by cluster {frames[-1].cluster_id}, but the archive belongs to "
                    f"cluster {self.cluster_id}, so this object cannot be restored: give each cluster a URL "
                    "of its own"
                )
            at += _HEAD.size + length
        return frames

    def segment_frames(self, segment: Segment) -> list[Frame]:
        """Return the frames of a segment, after checking that they hold the entries that its name says."""
        frames = self._frames(segment.name)
        reached = segment.first - 1
        for frame in frames:
            if isinstance(frame.place, str) or frame.place[0] > reached + 1:
                raise _unusable(
                    f"{self.bucket.where(segment.name)} does not match its name: it contains "
                    f"{_shown(frame)}. This object of the archive was renamed or overwritten"
                )
            reached = max(reached, frame.place[1])
        if reached != segment.end.entry:
            raise _unusable(
                f"{self.bucket.where(segment.name)} does not match its name: it ends with "
                f"{_shown(frames[-1])}. This object of the archive was truncated or overwritten"
            )
        return frames

    def part_frame(self, snapshot: Snapshot, number: int) -> Frame:
        name = snapshot.part(number)
        frames = self._frames(name)
        if [frame.place for frame in frames] != [name]:
            raise _unusable(
                f"{self.bucket.where(name)} does not match its name: it contains {_shown(frames[-1])}. This "
                "object of the archive was renamed or overwritten"
            )
        return frames[0]

    def is_encrypted(self, snapshot: Snapshot) -> bool:
        return self.part_frame(snapshot, snapshot.count).encrypted  # the last part is the smallest

    # -- reading

    def _plain(self, frame: Frame, name: str) -> bytes:
        if not frame.encrypted:
            return frame.data
        return encryption.decrypt(frame.data, self._identities, self.bucket.where(name))

    def backup(self, snapshot: Snapshot) -> backup_file.Reader:
        """Return a reader that downloads a snapshot part by part."""
        numbers = range(1, snapshot.count + 1)
        parts = (self._plain(self.part_frame(snapshot, number), snapshot.part(number)) for number in numbers)
        return backup_file.Reader(Joined(parts), self.bucket.where(snapshot.name))

    def entries(self, catalog: Catalog, after: int, last: int) -> Iterator[Entry]:
        """Yield the log entries from `after + 1` to `last`.

        Writes that an operator has removed with `ironkv skip` are left out. Raises FatalError if a segment is
        missing or corrupt, or belongs to the log of a clone.
        """
        previous: Entry | None = None
        relisted_at = -1
        starts = [each.point for each in catalog.snapshots if each.is_start and not each.missing]
        while after < last:
            try:
                for segment in catalog.chain(after):
                    for frame in self.segment_frames(segment):
                        if previous is None and not _continues_start(frame, after, starts):
                            raise _diverged(self.bucket.where(segment.name), after)
                        for entry in self._entries_of(frame, segment, after, previous):
                            yield after_skips(entry, catalog.skips)
                            previous = entry
                            after = entry.index
                            if after == last:
                                return
                raise _unusable(f"{self.bucket.where('log')}/{after + 1:016}-* is missing")
            except Missing:  # an uploader has joined it with its neighbours
                if relisted_at == after:
                    raise
                catalog = self.catalog()
                relisted_at = after

    def readable_entries(self, segment: Segment) -> Iterator[Entry]:
        """Yield a segment's entries, except those that cannot be decrypted with the given keys.

        An index occurs several times if frames overlap. Do not keep all entries: a merged segment can hold
        many times `OBJECT_BYTES` once it is decompressed.
        """
        for frame in self.segment_frames(segment):
            with suppress(PermissionError):
                yield from self._entries_of(frame, segment, int(frame.place[0]) - 1, None)

    def _entries_of(self, frame: Frame, segment: Segment, after: int, previous: Entry | None) -> list[Entry]:
        """Return a frame's entries after index `after`. Check that they follow `previous`, if given."""
        assert not isinstance(frame.place, str)
        (first, last), where = frame.place, self.bucket.where(segment.name)
        if last <= after:
            return []
        try:
            entries = unpack_entries(zstandard.decompress(self._plain(frame, segment.name)))
        except (zstandard.ZstdError, ValueError, Mismatch) as error:
            raise _unusable(f"{where} is corrupt: {error}") from None
        if [entry.index for entry in entries] != [*range(first, last + 1)]:
            raise _unusable(f"{where} is corrupt: it does not contain {_shown(frame)}")
        overlap = after + 1 - first
        if previous is not None:
            fits = entries[overlap - 1] == previous if overlap else frame.after_ms in (0, stamp_of(previous))
            if not fits:
                raise _diverged(where, after)
        return entries[overlap:]


def _continues_start(frame: Frame, after: int, starts: Sequence[Point]) -> bool:
    """Return False if `frame` directly follows the snapshot at index `after`, but is from a clone's log.

    A clone has the same indexes and terms as the original, so only timestamps tell the two apart.
    `frame.after_ms` is the timestamp of the entry before the frame, and must equal the snapshot's time. This
    is checked only for the snapshots in `starts`, before which the archive has no entry to compare with: the
    first snapshot, and those after gaps in the log. In all other cases, or if `after_ms` is 0 (unknown), the
    result is True.
    """
    times = [each.time_ms for each in starts if each.entry == after]
    return not times or frame.place[0] != after + 1 or frame.after_ms in (0, *times)


def _unusable(finding: str) -> FatalError:
    """Return the error for an object that is missing or corrupt, with the remedy."""
    return FatalError(
        f"{finding}. If the store keeps old versions, put the original object back. Otherwise only the "
        "points in time that do not need this object can be restored (`ironkv restore --at`)"
    )


def _diverged(where: str, after: int) -> FatalError:
    return FatalError(
        f"{where} does not continue entry {after}: it was written by a diverged copy of the cluster, such "
        f"as one that was started from a copy of the nodes' disks. To restore the data before that object, "
        f"use --at {after}"
    )


def _shown(frame: Frame) -> str:
    return frame.place if isinstance(frame.place, str) else "the entries from {} to {}".format(*frame.place)
