"""Housekeeping for an archive (a continuous backup), in a thread of its own so that it delays no upload.

Once a minute, the thread lists the archive. It reports lost objects, merges small *segments* of log entries,
uploads a snapshot if one is due, and deletes the objects that have expired. Each task is safe if the process
is killed, or if another *uploader*, a process that writes the archive, does the same task. A task that
keeps failing or hangs is reported to the nodes (`ArchiveMaintenance.trouble`), although the uploads go on.

The thread changes a folder of the archive only after the uploader has verified that the last entry archived
there is also in this cluster's log. That check is called the *proof*. Without the proof, a clone of the
cluster could add its snapshots to the original's archive, or delete objects there.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from ironkv.errors import FatalError
from ironkv.modules.archive.store import mixtures
from ironkv.modules.archive.store.bucket import BucketError, Missing, Unavailable
from ironkv.modules.archive.store.catalog import UNLIMITED, Catalog, Point, Segment, Snapshot
from ironkv.modules.archive.store.objects import OBJECT_BYTES, Archive, Frame
from ironkv.modules.archive.store.source import NodeError, Source
from ironkv.system.units import duration

log = logging.getLogger(__name__)

EVERY_S: Final = 60.0
PROBE_EVERY_S: Final = 5.0
"""Seconds between reads of archive.json, so that a deleted bucket is noticed even without any uploads."""
RETRY_S: Final = 1.0
COMPLAIN_EVERY: Final = 30
"""Failed attempts between two lines in the log."""
HUNG_S: Final = 900.0
"""Seconds without progress after which the tasks count as hanging."""
MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
PAUSE_MAX_MS: Final = 12 * HOUR_MS
"""Longest time without writes that counts toward the age of the objects in a directory."""
LOG_BYTES_MIN: Final = 64 << 20
"""Minimum bytes of segments after the last snapshot before their size alone causes a new snapshot."""


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """How often an archive gets a snapshot, and how long it keeps its objects."""

    snapshot_every_s: float = 86_400.0
    keep_days: int = 0
    """Number of days for which every point in time stays restorable. 0 means that nothing is deleted.

    Each uploader deletes according to its own value, so the smallest value wins. That is why the default is
    0: otherwise one manual run of `ironkv archive` could delete data that the regular uploader is configured
    to keep.
    """


class Proof(NamedTuple):
    """A folder of the archive, and the position up to which it is known to hold this cluster's log."""

    archive: Archive
    point: Point


class Stopped(Exception):
    """The process was asked to stop during a long task."""


def persistently(request: Callable[[], None], stopping: threading.Event) -> None:
    """Repeat a request to the bucket until it succeeds. Raises Stopped."""
    failures = 0
    while not stopping.wait(RETRY_S if failures else 0.0):
        try:
            return request()
        except BucketError as error:
            if failures % COMPLAIN_EVERY == 0:
                log.warning("cannot upload a snapshot, retrying: %s", error)
            failures += 1
    raise Stopped


def _bounded_horizon(catalog: Catalog, end_ms: int, keep_ms: int) -> int:
    """Return the time that is `keep_ms` before `end_ms`, if a pause between two objects counts only in part.

    A clock that has jumped ahead looks like a long pause. At most `PAUSE_MAX_MS` of each pause count, so a
    jump of a year makes objects expire only that much too early.
    """
    times = {each.end.time_ms for each in catalog.segments} | {
        each.point.time_ms for each in catalog.snapshots
    }
    for time_ms in sorted((each for each in times if each < end_ms), reverse=True):
        counted_ms = min(end_ms - time_ms, PAUSE_MAX_MS)
        if counted_ms >= keep_ms:
            break
        keep_ms -= counted_ms
        end_ms = time_ms
    return end_ms - keep_ms


def _overlapping(catalog: Catalog) -> set[Segment]:
    """Return the segments that share an index with another segment."""
    return {segment for pair in mixtures.overlaps(catalog.segments) for segment in pair}


def _is_among(archive: Archive, segment: Segment, frames: list[Frame]) -> bool:
    """Return whether all frames of a segment are among `frames`, as after an interrupted merge."""
    try:
        return all(frame in frames for frame in archive.segment_frames(segment))
    except Missing, FatalError:
        return False


class ArchiveMaintenance:
    """The periodic tasks of one archive, and their thread."""

    def __init__(self, source: Source, policy: RetentionPolicy, stopping: threading.Event) -> None:
        self.source = source
        self._policy = policy
        self._stopping = stopping
        self.proof: Proof | None = None
        """The folder to maintain, as set by the uploader; None until the uploader has verified a folder."""
        self.in_doubt = threading.Event()
        """Set when somebody else may have changed the archive, to make the uploader list it again."""
        self.wait_for_entries: Callable[[], object] = self._pause
        """Called while waiting for `proof` to advance. It sleeps, or uploads if there is no thread."""
        self._damaged: set[Segment | Snapshot] = set()
        self._whole: Snapshot | None = None
        """Last snapshot that was read without a fault."""
        self._thread = threading.Thread(target=self._run, name="maintenance", daemon=True)
        self._error: BaseException | None = None
        self._task = ""
        """Task that is running, in words for the operator; empty between the tasks."""
        self._progress_s = 0.0
        """Monotonic time at which that task last made progress."""
        self._failures: dict[str, str] = {}
        """Reason for each task whose last attempt has failed; empty if it has only timed out once."""

    def start(self) -> None:
        """Start the thread, unless it was started before or has no folder yet."""
        if self._thread.ident is None and self.proof is not None:
            self._thread.start()

    def close(self) -> None:
        if self._thread.is_alive():
            self._thread.join(5)
        self.source.close()

    def raise_error(self) -> None:
        """Raise the exception that has stopped the thread, if any, so that the failure is not overlooked."""
        if self._error is not None:
            raise self._error

    def trouble(self) -> str:
        """Return which task keeps failing or hangs, and why; or "" if none does. Any thread may call this."""
        task = self._task
        idle_s = time.monotonic() - self._progress_s
        if task and idle_s > HUNG_S:
            return f"{task} has made no progress for {duration(idle_s)}"
        failures = self._failures.copy()
        return ". ".join(f"{task} fails: {reason}" for task, reason in failures.items() if reason)

    @contextmanager
    def _attempting(self, task: str) -> Iterator[None]:
        """Record for `trouble` that a task runs, and whether it fails."""
        self._note_progress()
        outer_task = self._task
        self._task = task
        try:
            yield
        except (OSError, FatalError) as error:
            is_passing = isinstance(error, Unavailable | NodeError) and task not in self._failures
            self._failures[task] = "" if is_passing else str(error)
            raise
        else:
            self._failures.pop(task, None)
        finally:
            self._note_progress()
            self._task = outer_task

    def _note_progress(self) -> None:
        self._progress_s = time.monotonic()

    def _pause(self) -> None:
        if self._stopping.wait(0.1):
            raise Stopped

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                for error in self.do_chores(time.time_ns() // 1_000_000):
                    log.warning("maintenance of the archive failed, retrying in a minute: %s", error)
                due = time.monotonic() + EVERY_S
                while (left_s := due - time.monotonic()) > 0:
                    if self._stopping.wait(min(left_s, PROBE_EVERY_S)):
                        return
                    self._probe()
        except Stopped:
            pass
        except BaseException as error:
            self._error = error

    def _probe(self) -> None:
        if (proof := self.proof) is None:
            return
        described = None
        with suppress(BucketError), self._attempting("reading archive.json"):
            described = proof.archive.read_description()
        if described is None or described.cluster_id != proof.archive.cluster_id:
            self.in_doubt.set()

    def _wait_for_proof(self, archive: Archive, entry: int) -> bool:
        """Wait until the proof for `archive` reaches `entry`. Return False if the folder is abandoned."""
        while (proof := self.proof) is not None and proof.archive is archive:
            if proof.point.entry >= entry:
                return True
            self.wait_for_entries()
        return False

    def do_chores(self, now_ms: int) -> list[Exception]:
        """Run the tasks that are due at the Unix time `now_ms`. Return any errors of the store and nodes."""
        if (proof := self.proof) is None:
            return []
        archive, proven = proof
        try:
            with self._attempting("listing the objects"):
                catalog = archive.catalog()
                is_mixed = bool(mixtures.sides(archive, catalog))
        except BucketError as error:
            self.in_doubt.set()
            return [error]
        described = archive.description
        is_ours = described is not None and described.cluster_id == archive.cluster_id
        if not is_ours or catalog.end is None or catalog.end.entry < proven.entry:
            log.error(
                "%s has lost objects, or another cluster writes to it: `ironkv archive verify` shows what "
                "can still be restored",
                archive.bucket.url,
            )
            self.in_doubt.set()
            return []
        if is_mixed:  # joining or deleting would destroy one of the sides
            self.in_doubt.set()
            return []
        if catalog.end.entry > (self.proof or proof).point.entry:
            self.in_doubt.set()  # another uploader has gone on, possibly that of a copy
        with self._attempting("comparing the archive with the nodes' log"):
            if not self._wait_for_proof(archive, catalog.end.entry):
                return []
        errors: list[Exception] = []
        for task, chore in (
            ("writing archive.json", self._describe),
            ("merging small objects", self._join_segments),
            ("uploading a snapshot", self._take_snapshot),
            ("deleting expired objects", self._delete_old),
        ):
            try:
                with self._attempting(task):
                    chore(archive, catalog, now_ms)
            except (OSError, FatalError) as error:  # a user that may not delete still needs snapshots
                errors.append(error)
        return errors

    def _describe(self, archive: Archive, catalog: Catalog, now_ms: int) -> None:
        """Record the newest entry, the gaps, and the other existing histories (`History.ran_beside`)."""
        has_entry = catalog.ranges[-1].end.entry
        archive.describe(has_entry, gap_ends=[after.entry for _, after in catalog.gaps()])
        whole = catalog if archive.bucket.url == archive.root.url else Catalog(archive.root.sizes())
        others = tuple(each for each in whole.histories if each != archive.cluster_id)
        described = archive.description
        # An uploader outside the nodes also runs while they are dead.
        if others and described and others != described.seen and self._is_cluster_alive():
            archive.describe(has_entry, seen=others)

    def _is_cluster_alive(self) -> bool:
        try:
            if self.source.read(UNLIMITED).is_current:
                return True
        except NodeError:
            pass  # the uploader reports it
        self.source.switch()
        return False

    # -- small segments

    def _join_segments(self, archive: Archive, catalog: Catalog, now_ms: int) -> None:
        """Replace the segments of each past minute by one, and later those of each past hour.

        Encrypted segments that overlap may be from a cluster and its clone, and only the private key could
        tell (`mixtures`). So they are not merged, and one is deleted only if the other has all its frames.
        """
        apart = _overlapping(catalog) if archive.recipients else set()
        for run in self._runs(catalog, max(now_ms, catalog.ranges[-1].end.time_ms), apart):
            replaced = catalog.within(run[0].first, run[-1].end.entry)
            if self._stopping.is_set():
                raise Stopped
            if replaced and (frames := self._frames_of(archive, run)):
                if len(run) > 1:
                    archive.put_joined(run, frames)
                for segment in replaced:
                    if segment in run or not archive.recipients or _is_among(archive, segment, frames):
                        archive.bucket.delete(segment.name)
                    self._note_progress()

    def _runs(self, catalog: Catalog, now_ms: int, apart: set[Segment]) -> Iterator[list[Segment]]:
        """Yield the segments to merge with each other. Each one in `apart` is a run of its own."""
        for one in catalog.ranges:
            run: list[Segment] = []
            window = None
            size = 0
            for segment in one.segments:
                time_ms = segment.end.time_ms
                if time_ms // MINUTE_MS >= now_ms // MINUTE_MS:
                    break
                length = HOUR_MS if time_ms // HOUR_MS < now_ms // HOUR_MS else MINUTE_MS
                its = None if segment in self._damaged else (length, time_ms // length)
                is_full = size + segment.size > OBJECT_BYTES
                if run and (its != window or is_full or segment in apart or run[-1] in apart):
                    yield run
                    run = []
                    size = 0
                if (window := its) is not None:
                    run.append(segment)
                    size += segment.size
            if run:
                yield run

    def _frames_of(self, archive: Archive, run: list[Segment]) -> list[Frame]:
        """Return the frames that a merge of these segments needs, or [] if one segment cannot be read."""
        frames: list[Frame] = []
        reached = 0
        for segment in run:
            self._note_progress()
            try:
                for frame in archive.segment_frames(segment):
                    if (last := int(frame.place[1])) > reached:
                        frames.append(frame)
                        reached = last
            except Missing:  # another uploader was faster
                return []
            except FatalError as fault:
                log.error("%s. Uploading a new snapshot, so that writes from now on can be restored", fault)
                self._damaged.add(segment)
                return []
        return frames

    # -- snapshots

    def _take_snapshot(self, archive: Archive, catalog: Catalog, now_ms: int) -> None:
        """Upload a snapshot if the newest one is old, or if a restore would have much to replay after it.

        A change of the encryption keys needs one too, even if nothing was written since the newest snapshot.
        Otherwise every restore would still need the old key.
        """
        newest = catalog.ranges[-1].snapshots[-1]
        end = catalog.ranges[-1].end
        later = catalog.chain(newest.point.entry)
        is_old = end.time_ms - newest.point.time_ms >= 1000 * self._policy.snapshot_every_s
        is_long = sum(each.size for each in later) >= max(sum(newest.sizes.values()), LOG_BYTES_MIN)
        is_damaged = bool(self._damaged.intersection([newest, *later]))
        described = archive.description
        has_other_keys = (
            not archive.has_written_snapshot  # two uploaders with different keys must not take turns for ever
            and described is not None
            and described.snapshot_keys != archive.fingerprint
        )
        if not (has_other_keys or (later and (is_old or is_long or is_damaged))):
            return
        for untried in reversed(range(len(self.source.nodes) + 1)):
            try:
                point, file = self.source.snapshot(self._note_progress)
                break
            except NodeError:
                self.source.switch()
                if not untried:
                    raise
        with file:
            self.source.switch()  # a node that is cut off would offer the same old state for ever
            # A snapshot beyond the segments would look as if these were lost.
            if not self._wait_for_proof(archive, point.entry):
                return
            current = archive.catalog().ranges[-1:]
            if not current or point.entry > current[0].end.entry:
                return
            newest = current[0].snapshots[-1]
            twin = newest if has_other_keys and newest.point.entry == point.entry else None
            if twin is not None or newest.point.entry < point.entry:
                for write in archive.snapshot_parts(point, file, is_start=False, twin=twin):
                    persistently(partial(self._write_part, write), self._stopping)
                log.info("uploaded a snapshot of %s", point)
                archive.describe(current[0].end.entry)

    def _write_part(self, write: Callable[[], None]) -> None:
        with self._attempting("uploading a part of a snapshot"):
            write()

    # -- retention

    def _delete_old(self, archive: Archive, catalog: Catalog, now_ms: int) -> None:
        """Delete the expired objects: all before the newest snapshot that is at least `keep_days` old.

        Nothing is deleted while the archive records that it has refused uploads from a second cluster with
        the same ID. The refused cluster may be the original and this one its clone, and the old objects may
        then be the original's only backup.
        """
        if not self._policy.keep_days or catalog.refusals:
            return
        old = self._old_snapshots(archive, catalog, now_ms)
        old = [each for each in old if each not in self._damaged]
        base = old[-1].point.entry if old else 0
        names = [
            snapshot.part(number)
            for snapshot in catalog.snapshots
            if snapshot.point.entry < base
            for number in sorted(snapshot.sizes, reverse=True)  # without its last part, it is unfinished
        ]
        names += [segment.name for segment in catalog.segments if segment.end.entry <= base]
        if names and self._is_whole(archive, old[-1]):
            for name in names:
                archive.bucket.delete(name)
                self._note_progress()
            log.info("deleted %d expired objects: the archive now begins with %s", len(names), old[-1].point)

    def _old_snapshots(self, archive: Archive, catalog: Catalog, now_ms: int) -> list[Snapshot]:
        """Return the snapshots that are at least `keep_days` old, the oldest first.

        The age is measured at `now_ms`, or at the newest archived write if that is earlier. But on a single
        server, both times come from one clock, and a start with that clock a year ahead would expire
        everything. So an object store must confirm the age by its own times of modification. A directory may
        get those times from the same clock, so there the age is bounded by `_bounded_horizon` instead.
        """
        keep_ms = self._policy.keep_days * DAY_MS
        end_ms = min(now_ms, catalog.ranges[-1].end.time_ms)
        snapshots = [each for one in catalog.ranges for each in one.snapshots]
        horizon_ms = end_ms - keep_ms
        if archive.bucket.is_directory:
            horizon_ms = _bounded_horizon(catalog, end_ms, keep_ms)
        old = [each for each in snapshots if each.point.time_ms <= horizon_ms]
        if archive.bucket.is_directory or not old:
            return old
        modified_ms = archive.bucket.modified_ms()
        store_ms = max(modified_ms.values(), default=0)
        return [each for each in old if modified_ms.get(each.part(1), UNLIMITED) <= store_ms - keep_ms]

    def _is_whole(self, archive: Archive, snapshot: Snapshot) -> bool:
        """Download a snapshot and return whether it is intact, before the older objects are deleted."""
        if snapshot == self._whole:  # a store that denies deletions must not send it every minute
            return True
        try:
            for number in sorted(snapshot.sizes):
                archive.part_frame(snapshot, number)
                self._note_progress()
        except FatalError as fault:
            log.error(
                "%s. Keeping the older objects, because this damaged snapshot cannot replace them", fault
            )
            self._damaged.add(snapshot)
            return False
        self._whole = snapshot
        return True
