"""A backup file as the input of `ironkv dump`, `verify`, `export` and `import`. The file is only read."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from ironkv import exit_status
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline.data_source import DataSource, silent
from ironkv.cli.output import Report, utc_time
from ironkv.modules.archive.cli import backups
from ironkv.modules.archive.cli.archive_source import ArchiveSource
from ironkv.modules.archive.store import backup_file, encryption
from ironkv.modules.archive.store.catalog import DESCRIPTION
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.snapshots.store import Manifest
from ironkv.system.file_status import exists, is_dir
from ironkv.system.user_input import files_in


def open_backup(
    path: Path | str, key_files: Sequence[Path], at: int | None, history: Sequence[str]
) -> DataSource | None:
    """Open a backup or an archive, or return None for a directory. This is the module's `BackupOpener`."""
    if isinstance(path, str):
        return ArchiveSource(path, key_files, at, history)
    if history:
        raise WrongUsage("--history works only with the URL of an archive")
    if is_dir(path):
        refuse_folder(path)
        return None
    stream = path.open("rb")
    try:
        if stream.peek().startswith((b"REDIS", b"VALKEY")):
            raise Refused(
                f"{path} is an RDB file, which only `ironkv import` can read. To see what `ironkv export` "
                "has written, give `ironkv dump` the same data directory or archive, with the same "
                "--without or --at"
            )
        return BackupSource(stream, path, key_files)
    except BaseException:
        stream.close()
        raise


def refuse_folder(path: Path) -> None:
    """Raise Refused if a directory is an archive, or holds backups, such as those of a sharded cluster."""
    if exists(path / DESCRIPTION):
        raise Refused(f"{path} is an archive: give its URL, {path.resolve().as_uri()}", exit_status.NO_INPUT)
    files = files_in(path, f"*{backups.SUFFIX}")
    if files and not any([*path.glob("identity*"), *path.glob("*.manifest")]):
        raise Refused(
            f"{path} is a folder of backups: name one file, such as {files[0]}. Only `ironkv restore` and "
            "`ironkv backup --verify` take the files of all shards together",
            exit_status.NO_INPUT,
        )


class BackupSource(DataSource):
    """An open backup file, which may be encrypted. The constructor reads only the header.

    A tool may read the backup several times. The file stays open, so it gets the same data each time, even if
    the file is replaced by a newer backup.
    """

    path: Path

    def __init__(self, stream: BinaryIO, path: Path, key_files: Sequence[Path]) -> None:
        if not stream.seekable():
            raise Refused("a backup cannot be read from a pipe: save it in a file, and name that file")
        self.path = path
        self._stream = stream
        self._keys = backups.identities_in(key_files)
        self.size = os.fstat(stream.fileno()).st_size
        """Length of the file in bytes."""
        with self.reader() as reader:
            self.header = reader.header
        self.identity = {"cluster": self.header.cluster}

    def close(self) -> None:
        self._stream.close()

    @contextmanager
    def reader(self) -> Iterator[backup_file.Reader]:
        """Read the file from its beginning."""
        self._stream.seek(0)
        with encryption.decrypting(self._stream, self._keys, str(self.path)) as plain:
            yield backup_file.Reader(plain, str(self.path))

    @property
    def manifests(self) -> list[Manifest]:
        return [self.header.manifest]

    @property
    def reach(self) -> tuple[int, int]:
        return self.last, self.last

    def state(self, index: int | None = None, progress: Report = silent) -> StateMachine:
        return self._load(progress, None)

    def state_of_key(self, key: bytes, index: int, progress: Report = silent) -> StateMachine:
        return self._load(progress, key)

    def _load(self, progress: Report, key: bytes | None) -> StateMachine:
        machine = StateMachine()
        machine.applied = self.last
        with self.reader() as reader:
            backup_file.load(reader, machine.keyspace, progress, key)
        return machine

    def describe(self, machine: StateMachine) -> dict[str, dict[str, Any]]:
        header = self.header
        made = utc_time(header.made_ms)
        return {"backup": {**self.identity, "version": header.version, "made": made, "bytes": self.size}}
