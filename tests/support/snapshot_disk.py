"""A keyspace with its snapshot files."""

from collections import deque
from collections.abc import Callable
from pathlib import Path

from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.keyspace import slot_codec
from ironkv.state.machine import entry_codec
from ironkv.storage.io_thread import Done
from ironkv.storage.snapshots.hasher import StateHasher
from ironkv.storage.snapshots.store import Manifest, SnapshotStore
from ironkv.storage.snapshots.writer import SnapshotWriter
from tests.support.versions import new_machine

MAP = 64 << 20


class World:
    """Environment of a snapshot writer, with a disk thread that works only when told to."""

    def __init__(self) -> None:
        self.orders: deque[tuple[Callable[[], object], Done]] = deque()
        self.durable = 1 << 60
        self.now = 0.0
        self.ended: list[Manifest | None] = []

    def monotonic_ms(self) -> float:
        self.now += 0.3
        return self.now

    def wall_ms(self) -> float:
        return 1_800_000_000_000.0

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        self.orders.append((work, done))

    def durable_index(self) -> int:
        return self.durable

    def work(self, maximum: int = 1 << 60) -> None:
        while self.orders and maximum > 0:
            maximum -= 1
            work, done = self.orders.popleft()
            try:
                work()
            except FatalError as fault:
                done(fault)
            else:
                done(None)


class Disk:
    """State machine with its snapshot store and writer. `reopened` returns the same disk after a crash."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.snapshots = SnapshotStore(path, MAP)
        self.world = World()
        self.machine = new_machine()
        self.hashed: list[tuple[int, bytes]] = []
        self.snapshotting = SnapshotWriter(self.world, self.machine, self.snapshots, self.world.ended.append)
        self.hasher = StateHasher(
            self.world, self.machine, lambda index, digest: self.hashed.append((index, digest))
        )

    def write(self, *commands: str, stamp_ms: int = 0) -> None:
        items: list[entry_codec.Item] = [command.encode().split() for command in commands]
        stamp_ms = stamp_ms or self.machine.keyspace.stamp_ms + 1
        index = self.machine.applied + 1
        self.machine.apply(Entry(index, 1, EntryKind.BATCH, entry_codec.encode(stamp_ms, items)))

    def snapshot(self, steps: int = 1 << 60) -> bool:
        """Take a snapshot in at most `steps` steps of loop and disk thread. Return whether it ended."""
        self.snapshotting.begin(1)
        while self.snapshotting.active and steps > 0:
            steps -= 1
            self.world.work(1)
            self.snapshotting.step(1.0)
        if steps > 0:
            self.world.work()  # removes old snapshots
        return not self.snapshotting.active

    def check(self, steps: int = 1 << 60) -> None:
        """Hash the state for a comparison in at most `steps` steps."""
        self.hasher.begin()
        while self.hasher.active and steps > 0:
            steps -= 1
            self.world.work(1)
            self.hasher.step(1.0)

    def digest(self) -> bytes:
        return slot_codec.digest_of_keyspace(self.machine.keyspace)

    def reopened(self) -> Disk:
        self.snapshots.close()
        return Disk(self.path)

    def recovered(self) -> Disk:
        """Return the same disk after a crash, with the state of the newest snapshot."""
        disk = self.reopened()
        newest = disk.snapshots.newest
        if newest is not None:
            for _ in disk.snapshots.load(newest, disk.machine.keyspace):
                pass
            disk.machine.applied = newest.index
        return disk

    def images(self) -> int:
        """Return the number of images of all snapshots."""
        return sum(1 for _ in self.snapshots._all_keys())
