"""Reads Redis's append-only files (AOF) for `ironkv import`, by replaying them in memory.

The commands in the file depend on each other, so only their final result can be imported. No key is expired
during the replay. That is not needed, because Redis has written a DEL for each key that had expired before a
later command used it.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from ironkv.cli.offline.create import load_libraries
from ironkv.cli.output import Report
from ironkv.errors import CommandError
from ironkv.modules.migration.cli.export_rdb import items
from ironkv.modules.migration.commands import source_commands
from ironkv.modules.search.state.indexes import INDEXES
from ironkv.state.commands.arguments import database_index
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.table import Args, Command
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.rdb import append_only, file
from ironkv.state.rdb.formats.corrupt import Corrupt, Truncated
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.tables import feature_level
from ironkv.system import transit
from ironkv.system.cgroups import replay_cache_bytes
from ironkv.system.file_status import is_dir, is_file
from ironkv.system.user_input import files_in, read_utf8

_HEAD_BYTES: Final = 4096
_PREAMBLES: Final = (b"aof-base\xc0\x01", b"aof-preamble\xc0\x01")
"""Fields at the beginning of RDB files that are part of an append-only file."""
_REPORT_BYTES: Final = 1 << 20


@contextmanager
def naming_change(path: Path | None) -> Iterator[None]:
    """Add the cause to a Corrupt error of the block, if the file was compressed or converted in transit."""
    try:
        yield
    except Corrupt as error:
        if path is None or not is_file(path):
            raise
        with path.open("rb") as stream:
            cause = transit.change_in_transit(stream.read(transit.HEAD_BYTES))
        if not cause or cause in str(error):
            raise
        raise type(error)(f"{str(error).rstrip('.')}; {cause}") from None


def is_append_only(path: Path) -> bool:
    """Return whether this is an append-only directory, or a file with commands. Raises Corrupt, OSError."""
    if is_dir(path):
        return True
    with path.open("rb") as stream:
        head = stream.read(_HEAD_BYTES)
    found = head.startswith((b"*", b"#TS:")) or any(each in head for each in _PREAMBLES)
    if found and files_in(path.parent, "*.manifest"):
        raise Corrupt(
            f"{path} is only one part of a multi-part append-only file: import its directory, "
            f"{path.parent.absolute()}"
        )
    return found


class AppendOnlyReading(file.RdbExtras):
    """Contents of an append-only directory or file."""

    def __init__(
        self, path: Path, on_unsupported: Callable[[file.UnsupportedKey], object] | None, report: Report
    ) -> None:
        """Read everything into memory. Raises Corrupt, OSError."""
        super().__init__()
        self.offset = 0
        """Number of bytes read."""
        self.incomplete_bytes = 0
        """Bytes of an incomplete command or transaction at the end, which is ignored, as in Redis."""
        self._on_unsupported = on_unsupported
        self._machine = StateMachine()
        self._machine.keyspace.unpacked_budget = replay_cache_bytes()
        self._machine.keyspace.feature_level = feature_level.LEVEL
        self._now_ms = time.time_ns() // 1_000_000
        """Time of all commands. That of the state stays 0, which is before every deadline."""
        self._database = self._machine.keyspace.database(0)
        paths = _parts(path)
        size = sum(each.stat().st_size for each in paths) or 1
        self._size = size
        self._reported = 0
        self._report = report
        for each in paths:
            try:
                with naming_change(each), each.open("rb") as stream:
                    self._apply_part(stream, each.stat().st_size, is_last=each == paths[-1])
            except Corrupt as error:
                raise type(error)(f"{each.name} {error}") from None
        if not is_dir(path) and self.aux.get(b"aof-base") == b"1" and path.suffix == ".rdb":
            self.dropped.add(
                "all writes after this base file, which are in the rest of its append-only directory"
            )
        keyspace = self._machine.keyspace
        self.libraries = [library.text for library in keyspace.tables.libraries]
        self.catalog = INDEXES.of(keyspace)
        """The search indexes that the commands have created."""
        self.keys = sum(map(len, keyspace.used()))

    def __iter__(self) -> Iterator[file.RdbKey]:
        return items(self._machine.keyspace)

    def _advance(self, offset: int) -> None:
        if offset - self._reported >= _REPORT_BYTES:
            self._reported = offset
            self._report("reading", offset / self._size)

    def _apply_part(self, stream: BinaryIO, size: int, *, is_last: bool) -> None:
        before = self.offset
        self._database = self._machine.keyspace.database(0)
        is_rdb = stream.read(len(file.MAGIC)) in (file.MAGIC, file.VALKEY_MAGIC[: len(file.MAGIC)])
        stream.seek(0)
        source = self._load(stream) if is_rdb else ByteSource(more=stream.read)
        end = source.offset
        try:
            for end, commands in append_only.complete(source):
                for command in commands:
                    self._apply(command)
                self._advance(before + end)
        except Truncated as error:
            if not is_last:
                raise Corrupt(f"at byte {source.offset}: {error}") from None
            self.incomplete_bytes = size - end
        except (Corrupt, CommandError) as error:
            raise Corrupt(f"at byte {source.offset}: {error}") from None
        self.offset = before + size

    def _load(self, stream: BinaryIO) -> ByteSource:
        """Load the RDB file at the beginning, and return the rest."""
        reading = file.read(stream, self._on_unsupported)
        keyspace = self._machine.keyspace
        for item in reading:
            keyspace.database(item.db).restore(item.key, item.value, item.deadline_ms)
            self._advance(self.offset + reading.offset)
        load_libraries(self._machine, reading.libraries)
        self.aux = reading.aux
        self.modules = reading.modules
        self.indexes = reading.indexes
        self.empty_keys = reading.empty_keys
        self.dropped |= reading.dropped
        return reading.source

    def _changes_saved_index(self, row: Command, command: Args) -> bool:
        """Return whether a command refers to a search index from the RDB preamble, and must be skipped.

        IronKV cannot read index definitions from RDB data, so the import leaves those indexes out and warns
        about them. A later FT.ALTER or FT.DROPINDEX on such an index would fail.

        `command` has the command's arguments, and `row` is its definition in the command table.
        """
        if not self.indexes.number or row.name == "FT.CREATE":
            return False
        name = command[-1] if row.name.startswith("FT.ALIAS") else command[1]
        return INDEXES.of(self._machine.keyspace).get(name) is None

    def _apply(self, command: Args) -> None:
        """Apply a command. Raises CommandError: a command that failed would not be in the file."""
        keyspace = self._machine.keyspace
        if command[0].upper() == b"SELECT" and len(command) == 2:
            self._database = keyspace.database(database_index(command[1]))
            return
        row = source_commands.find_command(command)
        if row.uses_index and self._changes_saved_index(row, command):
            return
        if row.runs_lua:
            raise CommandError(
                f"{row.name}: scripts in append-only files are not supported. Send BGREWRITEAOF to the old "
                "server and import again"
            )
        keyspace.applying = True
        try:
            if source_commands.is_write(row):
                source_commands.apply(self._database, source_commands.normalized(row, command), self._now_ms)
            elif source_commands.loads_library(row):
                source_commands.change_libraries(Context(), self._database, command, self._now_ms)
            else:
                raise CommandError("it does not change keys")
        except CommandError as error:
            raise CommandError(f"{row.name} cannot be imported: {error}") from None
        keyspace.applying = False
        if keyspace.packing_due:
            keyspace.pack_oldest()


def _parts(path: Path) -> list[Path]:
    """Return the files of an append-only directory in order, or the file itself. Raises Corrupt, OSError."""
    if not is_dir(path):
        return [path]
    manifests = files_in(path, "*.manifest")
    if len(manifests) != 1:
        raise Corrupt(
            f"{path} must contain one manifest (*.manifest), not {len(manifests)}: name the appendonlydir "
            "of one Redis server"
        )
    try:
        return [path / name for name in append_only.parts(read_utf8(manifests[0]).decode())]
    except UnicodeDecodeError as error:
        raise Corrupt(f"{manifests[0]}: {error}") from None
