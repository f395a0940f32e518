"""Snapshot writer: encodes the state in slices on the event loop, and writes it in a separate thread.

    begin → imaging (slices) → written → durable (the journal has all of it too) → read again → current
    → old ones pruned

A snapshot writes the groups that have changed. If the newest one is damaged, it is *whole*: it writes all.

The thread also computes the digests and compresses the images. A check walks the state in the same way but
only hashes it: replicas compare the digests (`replication.comparison`). A group that a check has hashed is
not hashed again until it changes, but still counts as changed for the next snapshot.

No method waits: `step` does one slice and returns when to call it again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final, Protocol

from ironkv.raft.configuration import Configuration
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.io_thread import Done
from ironkv.storage.snapshots.capture import Capture, mark_changed
from ironkv.storage.snapshots.chunks import Chunker, Digests, extras
from ironkv.storage.snapshots.store import EXTRAS, Chunk, Group, Manifest, SnapshotStore

log = logging.getLogger(__name__)

SLICE_MS: Final = 1.0
PAUSE_MS: Final = 2.0
BUSY_PAUSE_MS: Final = 20.0
"""Pause in ms between two slices while clients keep the event loop busy.

A snapshot costs clients more than its slices: copies before writes, and the thread's share of the
interpreter. So it runs slowly: 16 s for a million keys.
"""
BEHIND_PAUSE_MS: Final = 6.0
"""Pause in ms if the journal grows faster than snapshots are taken: only a complete one lets it be
trimmed."""
ORDER_BYTES: Final = 2 << 20
"""Image bytes handed to the disk thread at once."""
QUEUED_MAX: Final = 16 << 20
"""Maximum image bytes waiting for the disk. Beyond that, the walk waits too."""
REHASHED_SHARE: Final = 16
"""One in this many groups is hashed again by each check even if unchanged, which reveals damaged memory."""
WRITE_COPIES: Final = 3
"""Copies that the disk thread makes of a part. They matter for a huge element, which no part divides."""
NO_MEMORY: Final = "too little memory is free for copies of the data"


class AppliedState(Protocol):
    """The state to capture: what `state.machine.state_machine` has made of the log."""

    keyspace: Keyspace
    applied: int
    membership: tuple[int, Configuration]


class WriterEnv(Protocol):
    """Everything that the writer needs from outside."""

    def steady_ms(self) -> float: ...

    def wall_ms(self) -> float: ...

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        """Run `work` outside the event loop, in order. `done` is then called on the loop."""

    def durable_index(self) -> int:
        """Return the highest journal entry on disk."""


def run_steps(env: WriterEnv, steps: Iterator[None], done: Done) -> None:
    """Run each step as a task of the disk thread, so that other tasks need not wait for all of them."""
    has_ended = False

    def step() -> None:
        nonlocal has_ended
        try:
            next(steps)
        except StopIteration:
            has_ended = True

    def stepped(error: BaseException | None) -> None:
        if has_ended or error is not None:
            done(error)
        else:
            run_steps(env, steps, done)

    env.in_thread(step, stepped)


class _Job:
    """Snapshot or check in progress."""

    def __init__(
        self,
        imaging: Capture,
        machine: AppliedState,
        term: int,
        started: float,
        *,
        stored: bool,
        checked: bool,
    ) -> None:
        self.imaging = imaging
        self.stored, self.checked = stored, checked
        """Whether this is a snapshot, and whether other replicas hash the same state."""
        self.index = machine.applied
        self.membership = machine.membership
        self.term = term
        self.started = started
        self.walk: Iterator[tuple[Group, list[Any] | None]] | None = imaging.walk()
        self.cutter = Chunker()
        self.chunks: list[Chunk] = []
        """Complete chunks not yet handed to the disk thread."""
        self.chunks_bytes = 0
        self.orders = 0
        """Number of tasks that the disk thread has not finished."""
        self.queued = 0
        """Image bytes waiting for the disk."""
        self.digests = Digests()
        self.digest = b""
        """Digest of the whole state, once a check has computed it."""
        self.bytes_written = 0
        self.finishing = False
        self.is_whole = False
        """Whether the snapshot shares no image with earlier ones."""


class SnapshotWriter:
    """Takes one snapshot at a time. It calls `finished(manifest)` on the loop, with None after a failure."""

    def __init__(
        self,
        env: WriterEnv,
        machine: AppliedState,
        snapshots: SnapshotStore,
        finished: Callable[[Manifest | None], None],
        hashed: Callable[[int, bytes], None],
    ) -> None:
        """`hashed(index, digest)` is called on the loop, with a digest that other replicas compute too."""
        self._env = env
        self._machine = machine
        self._snapshots = snapshots
        self._finished = finished
        self._hashed = hashed
        self._job: _Job | None = None
        self._digests: dict[Group, bytes] = {}
        """Digests of groups that, according to checks, differ from their newest images."""
        self._checks = 0
        self.keep = 1
        self.has_room: Callable[[int], bool] = lambda size: True
        """Function that tells whether the machine can spare some bytes for a copy."""
        self.pinned: frozenset[int] = frozenset()
        """Indexes of the snapshots that are kept because they are being sent."""
        self.error: str | None = None
        """Error of the newest attempt, if it failed."""
        self.has_met_damage = False
        """Whether that attempt failed because it relied on a damaged snapshot. The next one will not."""
        self.longest_slice_ms = 0.0

    @property
    def active(self) -> bool:
        """Whether a snapshot is being taken."""
        return self._job is not None and self._job.stored

    @property
    def checking(self) -> bool:
        """Whether the state is being hashed for a check only."""
        return self._job is not None and not self._job.stored

    @property
    def progress(self) -> float:
        """Fraction of the current snapshot that is encoded, from 0 to 1."""
        return self._job.imaging.progress if self._job is not None and self._job.stored else 0.0

    def begin(self, term: int, *, checked: bool = False) -> bool:
        """Begin a snapshot of the current state. Return False if one is in progress or nothing is new.

        `term` is that of the last applied entry. `checked`: other replicas hash the same state.
        """
        newest = self._snapshots.newest
        if self.active or self._machine.applied <= (newest.index if newest is not None else 0):
            return False
        self.abandon()
        now = self._env.steady_ms()
        is_whole = self._snapshots.is_damaged
        if is_whole:
            for database in self._machine.keyspace.used():
                database.mark_all()
        imaging = Capture(self._machine.keyspace, self.has_room)
        job = self._job = _Job(imaging, self._machine, term, now, stored=True, checked=checked)
        job.is_whole = is_whole
        job.orders += 1
        self._env.in_thread(self._snapshots.clear_leftovers, lambda error: self._written(job, 0, error))
        self._prune()  # a transfer or a crash may have left old snapshots, whose space this one needs
        return True

    def check(self) -> None:
        """Begin to hash the current state, unless a snapshot or a check is in progress."""
        if self._job is not None:
            return
        keyspace = self._machine.keyspace
        self._checks += 1
        again = range(self._checks % REHASHED_SHARE, slot_codec.GROUPS, REHASHED_SHARE)
        mark_changed(keyspace, [(database.index, group) for database in keyspace.used() for group in again])
        now = self._env.steady_ms()
        imaging = Capture(keyspace, self.has_room)
        self._job = _Job(imaging, self._machine, 0, now, stored=False, checked=True)

    def abandon(self) -> None:
        """Abort the current job and forget the results of checks: the state will be replaced or captured."""
        if self._job is not None:
            self._job.imaging.abandon()
            self._job.walk = None  # it holds a slot, and tasks of the disk thread may still hold the job
            self._job = None
        mark_changed(self._machine.keyspace, self._digests)
        self._digests = {}

    def give_up(self) -> None:
        """Let the current job fail for lack of memory, unless it has encoded everything."""
        if self._job is not None and self._job.walk is not None:
            self._fail(self._job, MemoryError())

    def step(self, busy: bool, *, hurry: bool = False) -> float | None:
        """Do one slice. Return the ms until the next call, or None if nothing is in progress."""
        job = self._job
        if job is None:
            return None
        if job.walk is None:
            self._try_to_finish(job)
        elif job.imaging.has_given_up:
            self.give_up()
        elif job.queued < QUEUED_MAX:
            started = self._env.steady_ms()
            try:
                self._walk(job, job.walk, started + SLICE_MS)
            except MemoryError as error:  # the walk only reads, so the state is not in doubt
                self._fail(job, error)
            self.longest_slice_ms = max(self.longest_slice_ms, self._env.steady_ms() - started)
        if not busy:
            return PAUSE_MS
        return BEHIND_PAUSE_MS if hurry else BUSY_PAUSE_MS

    # -- on the event loop

    def _walk(self, job: _Job, walk: Iterator[tuple[Group, list[Any] | None]], until: float) -> None:
        take = job.cutter.take
        chunks = job.chunks
        for group, piece in walk:
            if piece is not None:
                size = len(piece[1])
                if size > ORDER_BYTES and not self.has_room(WRITE_COPIES * size):
                    raise MemoryError
                job.chunks_bytes += size
            if (chunk := take(group, piece)) is not None:
                chunks.append(chunk)
                if job.chunks_bytes >= ORDER_BYTES:
                    chunks = self._order(job)
            if self._env.steady_ms() >= until:
                return
        job.walk = None
        job.chunks.append(extras(job.imaging.extras))
        self._order(job)

    def _order(self, job: _Job) -> list[Chunk]:
        """Hand the complete chunks to the disk thread. Return the list for the next ones."""
        chunks = job.chunks
        size = job.chunks_bytes
        job.chunks = []
        job.chunks_bytes = 0
        job.queued += size
        job.orders += 1
        self._env.in_thread(lambda: self._write(job, chunks), lambda error: self._written(job, size, error))
        return job.chunks

    def _written(self, job: _Job, size: int, error: BaseException | None) -> None:
        job.queued -= size
        job.orders -= 1
        if error is not None and job is self._job:
            self._fail(job, error)

    def _try_to_finish(self, job: _Job) -> None:
        """Make the snapshot current once it is written and the journal has all its entries on disk."""
        # Wait for every task, however small: if one failed, the manifest would refer to missing images.
        if job.orders or job.finishing or self._env.durable_index() < job.index:
            return
        job.finishing = True
        if not job.stored:
            self._env.in_thread(lambda: self._digest(job), lambda error: self._checked(job, error))
            return
        newest = self._snapshots.newest
        manifest = Manifest(
            index=job.index,
            term=job.term,
            base=job.index if newest is None or job.is_whole else newest.base,
            stamp_ms=job.imaging.stamp_ms,
            digest=b"",
            membership=job.membership,
            taken_ms=int(self._env.wall_ms()),
            took_ms=int(self._env.steady_ms() - job.started),
            keys=job.imaging.keys,
            bytes_written=job.bytes_written,
        )
        run_steps(self._env, self._finish(job, manifest), lambda error: self._ended(job, error))

    def _ended(self, job: _Job, error: BaseException | None) -> None:
        if job is not self._job:
            return
        if error is not None:
            self._fail(job, error)
            return
        self._job = None
        self.error = None
        newest = self._snapshots.newest
        self._finished(newest)
        if job.checked and newest is not None:
            self._hashed(newest.index, newest.digest)
        # Prune in a separate task: the snapshot is current and the journal may be trimmed, even if pruning
        # fails.
        self._prune()

    def _prune(self) -> None:
        self._env.in_thread(lambda: self._snapshots.prune(self.keep, self.pinned), self._pruned)

    def _checked(self, job: _Job, error: BaseException | None) -> None:
        if job is not self._job:
            return
        if error is not None:
            self._fail(job, error)
            return
        self._job = None
        stored = self._snapshots.digests
        changed = {**self._digests, **job.digests.by_group}
        self._digests = {
            group: digest for group, digest in changed.items() if digest != stored.get(group, b"")
        }
        self._hashed(job.index, job.digest)

    def _pruned(self, error: BaseException | None) -> None:
        if error is not None:
            log.error("old snapshots could not be removed; the next snapshot will retry: %s", error)

    def _fail(self, job: _Job, error: BaseException) -> None:
        reason = NO_MEMORY if isinstance(error, MemoryError) else str(error)
        if not job.stored:
            log.error("the state at entry %d could not be hashed: %s", job.index, reason)
            self.abandon()
            return
        if reason != self.error:
            log.error("the snapshot at entry %d failed: %s", job.index, reason)
        self.error = reason
        self.has_met_damage = self._snapshots.is_damaged and not job.is_whole
        self.abandon()
        self._finished(None)

    # -- in the thread

    def _write(self, job: _Job, chunks: list[Chunk]) -> None:
        for chunk in chunks:
            job.digests.add(chunk)
        if job.stored:
            job.bytes_written += self._snapshots.put(job.index, chunks)

    def _digest(self, job: _Job) -> None:
        changed = {**self._snapshots.digests, **self._digests, **job.digests.by_group}
        digests = {group: digest for group, digest in changed.items() if digest}
        job.digest = slot_codec.digest_of_state(digests, job.imaging.extras, job.imaging.stamp_ms)

    def _finish(self, job: _Job, manifest: Manifest) -> Iterator[None]:
        """Check all images of the snapshot in steps, and then make it current (S5). Raises Fault."""
        snapshots = self._snapshots
        expected = dict.fromkeys([*job.digests.by_group, EXTRAS], job.index)
        changed = job.digests.by_group
        if not job.is_whole:
            expected = snapshots.expected | expected
            changed = snapshots.digests | changed
        for _ in snapshots.check(manifest, expected):
            yield
            if job is not self._job:
                return  # it was abandoned, so the next job may have removed its images
        digests = {group: digest for group, digest in changed.items() if digest}
        digest = slot_codec.digest_of_state(digests, job.imaging.extras, manifest.stamp_ms)
        snapshots.finish(replace(manifest, digest=digest))
        snapshots.digests = digests
        snapshots.expected = expected
