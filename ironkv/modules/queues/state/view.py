"""Read-only access to the keys of a queue, which leaves no trace in statistics, caches or eviction."""

from collections.abc import Callable, Container, Mapping, Sequence, Sized
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple
from zlib import crc32

from ironkv.modules.queues.state.table import End
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.size_count import value_bytes
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import PackedValue

QUEUES_MAX: Final = 2_000
"""Maximum queues of a shard. It bounds the time for sorting and sending the table."""
EDGE_BYTES: Final = 512
"""Bytes at each end of a job that its fingerprint covers. Celery and Sidekiq put a unique id near the end."""
EVERY_HOLDER: Final = b"*"
"""In `Sample.dead_holders`, this says that no live worker holds a job of the queue."""


class Place(NamedTuple):
    """The identity of a queue: all that is needed to find its keys."""

    kind: str
    db: int
    name: bytes
    prefix: bytes = b""
    """The library's prefix of keys, with its separator."""
    detail: bytes = b""
    """A stream's consumer group, the end from which a list is popped, or Celery's separator."""


@dataclass(slots=True)
class Sample:
    """What one look at a queue shows. The figures are those of `JobQueue`."""

    key: bytes
    next_end: End
    waiting: int | None
    heads: tuple[int, ...] | None
    """Fingerprint of the next job of each priority, or 0 without one. None if these tell nothing."""
    job_bytes: int = 0
    """Memory of an average waiting job, or of the newest one if each job has its own key."""
    last_taken: int = 0
    """Fingerprint of the job that was taken last, or 0 if the keys do not show it now."""
    queued_ms: float | None = None
    """Unix time at which the next job was queued."""
    running: int | None = None
    delayed: int | None = None
    failed: int | None = None
    workers: int | None = None
    idle: int | None = None
    is_paused: bool = False
    is_busy: bool = False
    """Whether a live worker is occupied, and will come back to this queue. Also True if that is unknown."""
    may_run_job: bool = False
    """Whether a worker lives, in a library whose keys do not show its running jobs."""
    failures: int | None = None
    """A count that rises with each failure, if `failed` does not."""
    dead_holders: Sequence[bytes] = ()
    """The `ListedJob.holder` of each taken job that counts as waiting, because its worker is dead."""


class OnOtherShard(Exception):
    """A key of the queue belongs to another shard, so this shard cannot know the queue's figures."""


class View:
    """One database during one round of samples. A key of an unexpected type counts as missing."""

    def __init__(
        self,
        database: Database,
        now_ms: int,
        blocked_on: Callable[[int, bytes, bytes | None], int] | None,
        channels: Container[bytes] | None = None,
        patterns: Mapping[bytes, Sized] | None = None,
    ) -> None:
        """`blocked_on(database, key, consumer group)` counts blocked clients. A stopped node passes None."""
        self.channels = channels
        """Pub/Sub channels that have a subscriber at any node; None at a stopped node."""
        self.patterns = patterns
        """The subscribers of each Pub/Sub pattern; None unless those of all nodes are known."""
        self.database = database
        self.now_ms = now_ms
        self._blocked_on = blocked_on
        self.unclaimed: set[bytes] = set()
        """Keys that may be queues of their own. A sample that reads one of them removes it."""
        self._shared: dict[tuple[object, bytes], Any] = {}

    def blocked(self, key: bytes, group: bytes | None = None) -> int | None:
        """Return the number of clients that are blocked on a key."""
        return None if self._blocked_on is None else self._blocked_on(self.database.index, key, group)

    def shared[T](self, work: Callable[[View, bytes], T], prefix: bytes) -> T:
        """Return `work(self, prefix)`, which is computed only once for all queues of an application."""
        if (work, prefix) not in self._shared:
            self._shared[work, prefix] = work(self, prefix)
        result: T = self._shared[work, prefix]
        return result

    def stored(self, key: bytes, type_name: bytes | None = None) -> Any:
        """Return a value, which may be packed, or None. Raises OnOtherShard."""
        database = self.database
        self.unclaimed.discard(key)
        slot = slot_of(key)
        if not database.owned[slot]:
            raise OnOtherShard
        if key not in database.values[slot]:
            return None
        value = database.look_at(key, as_logged=True)
        if type_name is None or getattr(value, "type_name", None) == type_name:
            return value
        return None

    def has(self, key: bytes) -> bool:
        return self.stored(key) is not None

    def has_ttl(self, key: bytes) -> bool:
        return key in (self.database.deadlines[slot_of(key)] or ())

    def length(self, key: bytes, type_name: bytes) -> int:
        return len(self.stored(key, type_name) or ())

    def structure(self, key: bytes, type_name: bytes) -> Any:
        """Return an unpacked value, or None."""
        value = self.stored(key, type_name)
        return value.unpacked() if type(value) is PackedValue else value

    def members(self, key: bytes, maximum: int = QUEUES_MAX) -> list[bytes]:
        """Return some members of a set."""
        return [*islice(self.structure(key, b"set") or (), maximum)]

    def fields(self, key: bytes) -> Any:
        """Return a hash, on which only `get` and `in` may be used. It is empty for a missing key."""
        value = self.stored(key, b"hash")
        if type(value) is PackedValue:
            items = value.items()
            return dict(zip(items[::2], items[1::2], strict=True))
        return value or {}

    def next_jobs(self, key: bytes, end: End, count: int = 1) -> tuple[int, list[bytes]]:
        """Return the length of a list or a sorted set, and its first elements as seen from `end`."""
        if end in ("min", "max"):
            members = self.structure(key, b"zset")
            if members is None:
                return 0, []
            length = len(members)
            count = min(count, length)
            if end == "min":
                return length, members.members(0, count)
            return length, members.members(length - count, length)[::-1]
        value = self.stored(key, b"list")
        if value is None:
            return 0, []
        jobs = value.items() if type(value) is PackedValue else value
        length = len(jobs)
        return length, [jobs[at if end == "left" else length - 1 - at] for at in range(min(count, length))]

    def bytes_of(self, key: bytes) -> int:
        """Return the memory of a key, or 0."""
        return self.database.bytes_of_key(key) if self.has(key) else 0

    def bytes_each(self, key: bytes) -> int:
        """Return the memory of an average element of a collection, or 0."""
        value = self.stored(key)
        return value_bytes(value) // len(value) if value else 0


def fingerprint(jobs: list[bytes]) -> int:
    """Return a number above 0 that stands for the first of `jobs`, or 0 if there is none."""
    if not jobs:
        return 0
    job = jobs[0]
    return crc32(job[-EDGE_BYTES:], crc32(job[:EDGE_BYTES], len(job))) + 1
