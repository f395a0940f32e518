"""Snapshot encoder: turns a capture into chunks, in slices on the event loop.

The disk thread computes the digests of the chunks. For a snapshot (`writer`), it also stores them. For a
comparison of replicas (`hasher`), it does not.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from ironkv.raft.configuration import Configuration
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.io_thread import Done
from ironkv.storage.snapshots.capture import Capture
from ironkv.storage.snapshots.chunks import Chunker, Digests, extras
from ironkv.storage.snapshots.store import Chunk, SlotGroup
from ironkv.system import clock

ORDER_BYTES: Final = 2 << 20
"""Image bytes handed to the disk thread at once."""
QUEUED_MAX: Final = 16 << 20
"""Maximum image bytes waiting for the disk. Beyond that, the walk waits too."""
WRITE_COPIES: Final = 3
"""Copies that the disk thread makes of a part. They matter for a huge element, which no part divides."""
NO_MEMORY: Final = "too little memory is free for copies of the data"


class AppliedState(Protocol):
    """The state to capture: what `state.machine.state_machine` has made of the log."""

    keyspace: Keyspace
    applied: int
    membership: tuple[int, Configuration]


class EncoderEnv(Protocol):
    """Everything that the encoder needs from outside."""

    def monotonic_ms(self) -> float: ...

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        """Run `work` outside the event loop, in order. `done` is then called on the loop."""


def reason_of(error: BaseException) -> str:
    """Return the text of an encoder's error, for the log and for clients."""
    return NO_MEMORY if isinstance(error, MemoryError) else str(error)


class CaptureEncoder:
    """Encoding of one capture. Its owner calls `step` until there is an `error`, or it `is_complete`."""

    def __init__(
        self, env: EncoderEnv, capture: Capture, store: Callable[[list[Chunk]], int] = lambda chunks: 0
    ) -> None:
        """`store(chunks)` runs in the disk thread, and returns the bytes that it has written."""
        self._env = env
        self.capture = capture
        self._store = store
        self._walk: Iterator[tuple[SlotGroup, list[Any] | None]] | None = capture.walk()
        self._chunker = Chunker()
        self._chunks: list[Chunk] = []
        """Complete chunks not yet handed to the disk thread."""
        self._chunks_bytes = 0
        self._orders: deque[list[Chunk]] = deque()
        """Chunks of the tasks that the disk thread has not begun, oldest first."""
        self._tasks = 0
        """Number of tasks that the disk thread has not finished."""
        self._queued = 0
        """Image bytes waiting for the disk."""
        self._encoded = 0
        """Image bytes encoded so far."""
        self._released = 0
        """Image bytes that the disk thread has stored and freed. Only that thread changes the value."""
        self.digests = Digests()
        self.bytes_written = 0
        self.error: str | None = None
        """Reason why the encoding has failed."""
        self._loop_s = 0.0
        self._thread_s = 0.0

    @property
    def is_complete(self) -> bool:
        """Whether all is encoded and every task has succeeded, however small it was."""
        return self._walk is None and not self._tasks and self.error is None

    @property
    def work_ms(self) -> float:
        """Processor time in ms that the slices and the tasks have taken so far."""
        return 1000 * (self._loop_s + self._thread_s)

    @property
    def buffer_bytes(self) -> int:
        """Approximate bytes of memory that the encoding needs, apart from the detached slots."""
        of_disk_thread = WRITE_COPIES * min(self._encoded, ORDER_BYTES)
        return self._encoded - self._released + of_disk_thread + self.capture.table_bytes

    def step(self, slice_ms: float) -> bool:
        """Encode for about `slice_ms`. Return False if there was nothing to do but to wait."""
        if self.capture.has_given_up:
            self.give_up()
        if self._walk is None or self._queued >= QUEUED_MAX:
            return False
        began_s = clock.cpu_s()
        try:
            self._encode(self._walk, self._env.monotonic_ms() + slice_ms)
        except MemoryError:  # the walk only reads, so the state is not in doubt
            self.error = NO_MEMORY
            self.stop()
        self._loop_s += clock.cpu_s() - began_s
        return True

    def give_up(self) -> None:
        """Fail for lack of memory, unless everything is encoded."""
        if self._walk is not None:
            self.error = NO_MEMORY
            self.stop()

    def stop(self) -> None:
        """Release the state and the waiting chunks at once. From now on, they would count as data.

        Tasks of the disk thread may still hold this object.
        """
        self.capture.end()
        self._orders.clear()
        self._chunks = []
        self._walk = None

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        """Run `work` in the disk thread, and add its time to `work_ms`."""

        def timed() -> None:
            began_s = clock.cpu_s()
            work()
            self._thread_s += clock.cpu_s() - began_s

        self._env.in_thread(timed, done)

    def add_task(self, work: Callable[[], object], size: int = 0) -> None:
        """Give the disk thread work that must succeed, and that holds `size` bytes of images."""

        def done(error: BaseException | None) -> None:
            self._queued -= size
            self._tasks -= 1
            if error is not None and self.error is None:
                self.error = reason_of(error)

        self._queued += size
        self._tasks += 1
        self.in_thread(work, done)

    def _encode(self, walk: Iterator[tuple[SlotGroup, list[Any] | None]], until_ms: float) -> None:
        take = self._chunker.take
        for group, piece in walk:
            if piece is not None:
                size = len(piece[1])
                if size > ORDER_BYTES and not self.capture.has_room(WRITE_COPIES * size):
                    raise MemoryError
                self._chunks_bytes += size
                self._encoded += size
            if (chunk := take(group, piece)) is not None:
                self._chunks.append(chunk)
                if self._chunks_bytes >= ORDER_BYTES:
                    self._hand_over()
            if self._env.monotonic_ms() >= until_ms:
                return
        self._walk = None
        self._chunks.append(extras(self.capture.extras))
        self._hand_over()

    def _hand_over(self) -> None:
        """Hand the complete chunks to the disk thread."""
        self._orders.append(self._chunks)
        size = self._chunks_bytes
        self._chunks = []
        self._chunks_bytes = 0

        def write() -> None:
            try:
                chunks = self._orders.popleft()
            except IndexError:  # the encoding was stopped
                return
            for chunk in chunks:
                self.digests.add(chunk)
            self.bytes_written += self._store(chunks)
            chunks.clear()
            self._released += size

        self.add_task(write, size)
