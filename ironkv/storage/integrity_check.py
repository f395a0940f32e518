"""Checks the structure of a node's LMDB files before the node opens them.

LMDB trusts its files. A corrupt page or a truncated file makes it access invalid memory, and the process then
dies of SIGSEGV or SIGBUS without a message. So a child process reads through the files first. If the child
crashes, the parent can tell the operator which file is corrupt.

The remedies for a corrupt file can lose data, so a file is called corrupt only on evidence. Any other failure
of the check, such as a file system without mmap or a child that the OOM killer has killed, is an OSError.
"""

import errno
import os
import signal
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from struct import Struct
from typing import Final

from ironkv.errors import FatalError
from ironkv.storage import lmdb_walk
from ironkv.storage.advice import after_damage
from ironkv.storage.directory import locked, release
from ironkv.storage.lmdb_env import check_mappable
from ironkv.storage.lmdb_pages import MAGIC
from ironkv.system.child_python import start_module
from ironkv.system.file_status import exists

PARTS: Final = ("journal", "snapshots")
DATA: Final = "data.mdb"
HEADER: Final = 16
"""Size of a page's header in bytes."""
HEADER_OF_LMDB_1: Final = 24
"""The same in the format of LMDB 1.0 (`lmdb_pages`)."""
_META: Final = Struct("=IIQQI44s48sQQ")
"""Magic, version, address, map size, page size, two table descriptions, last page, transaction number."""
STEP_BYTES: Final = 4 << 20
"""Bytes of records after which the child reports its progress."""
CRASHES: Final = (signal.SIGSEGV, signal.SIGABRT, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP)
"""Signals that LMDB causes when it follows corrupt pages."""

Report = Callable[[Path, int], None]
"""Receiver of a file's path, and of the bytes of it that have been checked."""


def check_files(
    directory: Path, parts: Iterable[str] = PARTS, report: Report = lambda file, size: None
) -> None:
    """Check the LMDB files of a data directory that this process has locked.

    A child process reads every key and the last byte of every value. `parts` names the subdirectories to
    check. Raises FatalError if a file is corrupt, and OSError if it cannot be checked.
    """
    for part in parts:
        file = directory / part / DATA
        if exists(file) and (why := _damage(file, report)):
            raise FatalError(f"{file} is damaged: {why}. {after_damage(directory)}")


def check_unlocked(directory: Path, report: Report = lambda file, size: None) -> None:
    """Lock a data directory, check its LMDB files, and unlock it. Raises as `check_files` does.

    If the directory is missing or in use, nothing is checked. The caller gets that error when it opens the
    directory.
    """
    try:
        locks = locked(directory, make=False)
    except OSError:
        return
    try:
        check_files(directory, report=report)
    finally:
        release(locks)


def _damage(file: Path, report: Report) -> str:
    """Return what is wrong with a file, or an empty string."""
    if why := damage_of_metas(file):
        return why
    check_mappable(file)
    steps = 0
    text = bytearray()
    with start_module(lmdb_walk.__name__, file.parent, STEP_BYTES, stderr=subprocess.PIPE) as child:
        assert child.stderr is not None
        while byte := child.stderr.read(1):
            if byte != lmdb_walk.PROGRESS:
                text += byte
                continue
            if steps:
                report(file, steps * STEP_BYTES)
            steps += 1
            text.clear()  # such as a warning at Python's start
    status = child.returncode
    if steps:  # otherwise the child has failed before it opened the file, which says nothing about the file
        if status == 0:
            return ""
        if status == -signal.SIGBUS:
            return "it is truncated, or the disk cannot be read"
        if status == lmdb_walk.INCONSISTENT or -status in CRASHES:
            return "its pages are inconsistent"
    last_line = text.decode(errors="replace").strip().rpartition("\n")[2]
    reason = last_line or f"the process that read it exited with status {status}"
    if status < 0:
        reason = f"the process that read it was killed by signal {-status}"
    raise OSError(
        f"{file} could not be checked: {reason}. This is no sign of damage, and nothing was changed"
    )


def damage_of_metas(file: Path) -> str:
    """Return what is wrong with the two meta pages of a file, or an empty string.

    LMDB writes the two pages alternately, and uses the one with the higher transaction number. If that number
    were damaged, LMDB would use the older page, and the newest transaction would be lost unnoticed.
    """
    with file.open("rb") as opened:
        try:
            is_lmdb_1 = os.pread(opened.fileno(), 4, HEADER_OF_LMDB_1) == MAGIC.to_bytes(4, "little")
            header = HEADER_OF_LMDB_1 if is_lmdb_1 else HEADER
            head = os.pread(opened.fileno(), _META.size, header)
            if len(head) < _META.size:
                return "it is truncated"
            first = _META.unpack(head)
            second = os.pread(opened.fileno(), _META.size, first[4] + header)
        except OSError as error:
            if error.errno != errno.EIO:
                raise OSError(error.errno, error.strerror, str(file)) from None
            return f"its first two pages cannot be read ({error.strerror})"
    if len(second) < _META.size:
        return "it is truncated, or its first page is damaged"
    other = _META.unpack(second)
    if other[:2] != first[:2] or other[-1] % 2 == 0 or abs(other[-1] - first[-1]) != 1:
        return "its first two pages contradict each other"
    return ""
