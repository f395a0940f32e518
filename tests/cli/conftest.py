"""Data directory of a stopped node, written by the storage classes of a real node."""

from collections.abc import Iterable
from pathlib import Path

import pytest

from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.state.commands.scripting.effects import EFFECTS, FEATURE_LEVEL
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.feature_level import LEVEL
from ironkv.storage.directory import DataDirectory
from ironkv.storage.journal import Journal
from tests.support.snapshot_disk import Disk

STAMP_MS = 1_800_000_000_000


class Builder:
    """Writes a data directory as a node does, and keeps the expected state in `machine`."""

    def __init__(self, path: Path, node: str = "n1", members: Iterable[str] = ()) -> None:
        self.path = path
        self.directory = DataDirectory(path, node, "c", Configuration(frozenset(members)))
        self.journal = Journal(path / "journal", 64 << 20)
        self.disk = Disk(path / "snapshots")
        self.index = 0

    @property
    def machine(self) -> StateMachine:
        return self.disk.machine

    def write(self, *commands: str | list[bytes], commit: bool = True, term: int = 1) -> None:
        """Write one entry, and apply it if it is committed."""
        self.index += 1
        items: list[entry_codec.Item] = [
            command.encode().split() if isinstance(command, str) else command for command in commands
        ]
        if self.index == 1:  # as a leader does
            items.insert(0, [EFFECTS, [[FEATURE_LEVEL, LEVEL]]])
        data = entry_codec.encode(STAMP_MS + self.index, items)
        entry = Entry(self.index, term, EntryKind.BATCH, data)
        self.journal.write(Persist(WriteId(1, term, self.index), term, "n1", self.index - 1, (entry,)))
        if commit:
            self.machine.apply(entry)

    def stop(self) -> Path:
        self.journal.note_commit(self.machine.applied)
        self.crash()
        return self.path

    def crash(self) -> None:
        self.disk.snapshots.close()
        self.journal.close()
        self.directory.close()


def fill(builder: Builder, entries: int = 30) -> None:
    """Write values of every type. A snapshot covers some entries, and the log is trimmed."""
    builder.write("SET text hello", "SET soon x PX 5000", "SET later x PXAT 1900000000000")
    builder.write(
        "HSET hash a 1 b 2", "RPUSH list x y z", "SADD set 1 2 3", "SADD names m n", "ZADD z 1.5 a 2 b"
    )
    builder.write("XADD stream 5-1 f v", "XGROUP CREATE stream g 0", "SETBIT bits 7 1", "PFADD hll a b")
    for number in range(entries):
        builder.write(f"SET key{number} value{number}", "INCR counter")
    builder.disk.snapshot()
    builder.journal.trim_to(builder.index - 5)
    builder.journal.trim()
    builder.write("SET behind x", "DEL key1")
    builder.write("APPEND behind y")


@pytest.fixture
def builder(tmp_path: Path) -> Builder:
    return Builder(tmp_path / "data")
