"""Files that the subcommands read and write. `None` in place of a path is standard input or output."""

import contextlib
import errno
import os
import stat
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from ironkv import exit_status
from ironkv.cli.failure import Refused, WrongUsage, user_name
from ironkv.storage.directory import replacing
from ironkv.system.file_status import exists, is_dir, is_file


def must_exist(path: Path) -> Path:
    """Return `path`. Raises OSError if it does not exist."""
    path.stat()
    return path


@contextlib.contextmanager
def reading(path: Path | None) -> Iterator[BinaryIO]:
    """Open a file, or standard input. Raises WrongUsage, OSError."""
    if path is not None:
        with path.open("rb") as stream:
            yield stream
    elif sys.stdin.isatty():
        raise WrongUsage(
            "- means standard input, but that is a terminal: redirect the input, or give a file name"
        )
    else:
        yield sys.stdin.buffer


class Destination:
    """A file to write, or standard output. The constructor checks it, before long work begins.

    Raises Refused, OSError.
    """

    def __init__(self, path: Path | None, *, force: bool) -> None:
        self._path = path
        self.name = "standard output" if path is None else str(path)
        if path is None:
            if sys.stdout.isatty():
                raise WrongUsage(
                    "- would write binary data to the terminal: redirect the output, or give a file name"
                )
            self._stdout = sys.stdout.buffer
        else:
            _check_destination(path, force=force)
        self.written = 0
        """Number of bytes so far."""

    @contextlib.contextmanager
    def open(self) -> Iterator[Destination]:
        """Accept writes during the block. A file appears only when it is complete and on disk."""
        try:
            with contextlib.nullcontext(self._stdout) if self._path is None else replacing(self._path) as out:
                self._out = out
                yield self
                out.flush()
        except BrokenPipeError:  # not a success, as it is for `| head`
            raise Refused(
                f"{self.name} was closed before everything was written, so the data is incomplete"
            ) from None

    def write(self, data: bytes) -> int:
        self._out.write(data)
        self.written += len(data)
        return len(data)

    def report(self) -> contextlib.AbstractContextManager[object]:
        """Return a context for printing the result, which goes to stderr if stdout carries the data."""
        return contextlib.redirect_stdout(sys.stderr if self._path is None else sys.stdout)


def _check_destination(path: Path, *, force: bool) -> None:
    with contextlib.suppress(PermissionError):  # reported next, with the name of the file
        if not is_dir(must_exist(path.parent)):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(path.parent))
        if exists(path) and not is_file(path):  # the new file would replace a device such as /dev/null
            raise WrongUsage(f"{path} is not a regular file: give a file name, or - for standard output")
    if not os.access(path.parent, os.W_OK | os.X_OK):
        raise Refused(
            f"cannot write {path.absolute()}: the user {user_name()} may not create files in that directory",
            exit_status.NO_PERMISSION,
        )
    if exists(path) and not force:
        raise Refused(f"{path} already exists (--force replaces it)")


def disk_usage(path: Path) -> int:
    """Return the bytes that a file or a whole directory takes on the disk, as `du` counts them.

    A missing path takes none. If `path` itself is a symbolic link, its target is measured.
    """
    return _allocated(Path(os.path.realpath(path)))


def _allocated(path: Path) -> int:
    try:
        found = path.lstat()
        inner = [*path.iterdir()] if stat.S_ISDIR(found.st_mode) else []
    except FileNotFoundError, PermissionError:  # for example, only root may read lost+found
        return 0
    return 512 * found.st_blocks + sum(map(_allocated, inner))
