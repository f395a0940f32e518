"""Opens an LMDB database (an *environment*), and creates it atomically if it does not exist.

LMDB writes the first pages of a new file without an fsync, so a power cut at that moment would leave a file
that cannot be opened. A new environment is therefore created under a temporary name, and renamed once it is
completely on disk.

It is safe to open an environment again after a failed fsync, although the page cache may then have pages that
are marked clean but never reached the disk. No commit refers to those pages, because LMDB fsyncs the data
before it writes the page that makes a commit valid. A later commit that uses the pages writes them again.

LMDB writes its lock file through a shared mapping, even for a read. On a copy-on-write file system such as
Btrfs, each of these writes may need a new block, and if the disk is full, the process dies of SIGBUS. So the
lock file is kept in memory where that is possible. It then only coordinates the threads of this process,
which is enough, because the lock of the data directory excludes all other processes.
"""

import errno
import mmap
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import lmdb

from ironkv.storage.disk_space import disable_copy_on_write
from ironkv.storage.flush import sync_directory
from ironkv.storage.lmdb_walk import LMDB_SYSTEM_ERRORS
from ironkv.system.file_status import exists

LIB_VERSION: Final = 0
"""Major version of the LMDB that writes new files. Otherwise LMDB_DEFAULT_LIB_VERSION would choose it."""
LOCK_BYTES: Final = 8192
"""Size of LMDB's lock file for 126 readers."""
SHARED_MEMORY: Final = "/dev/shm"
"""A directory whose files are in memory. Linux has it, but macOS does not."""


def open_env(
    path: Path, map_size: int, tables: tuple[bytes, ...], *, readonly: bool, in_place: bool = False
) -> lmdb.Environment:
    """Open the environment in the directory `path`. Raises OSError, and lmdb.Error if it may be corrupt.

    It can grow to `map_size` bytes, or to less if the address space is too small for that. With `in_place`,
    a new environment is created without copy-on-write (`disable_copy_on_write`).
    """
    map_size = _fitting(map_size, path / "data.mdb")
    if not readonly and not exists(path / "data.mdb"):
        _make(path, map_size, tables, in_place=in_place)
    # A file's own format chooses the version. LMDB would fill an empty file like a new one.
    is_empty = exists(path / "data.mdb") and not (path / "data.mdb").stat().st_size
    with nullcontext(path) if readonly else _with_lock_in_memory(path) as directory:
        try:
            environment = lmdb.open(
                bytes(directory), map_size=map_size, max_dbs=len(tables), subdir=True, max_spare_txns=4,
                max_readers=126, readonly=readonly, lock=not readonly, create=False,
                lib_version=LIB_VERSION if is_empty else None,  # type: ignore[arg-type]  # as documented
            )  # fmt: skip
        except lmdb.Error as error:
            reason = str(error).removeprefix(f"{directory}: ")  # the operator does not know that directory
            if type(error) in LMDB_SYSTEM_ERRORS:
                raise OSError(f"{path / 'data.mdb'} cannot be opened: {reason}") from None
            error.args = (reason,)
            raise
    environment.reader_check()
    if not readonly:
        # The last process may have been killed, or have stopped after a failed write. Then the page cache may
        # have a commit that the disk does not have, and this node would soon acknowledge it as durable.
        environment.sync(True)
    return environment


@contextmanager
def _with_lock_in_memory(path: Path) -> Iterator[Path]:
    """Yield a temporary directory in memory, with a lock file and a link to the data file in `path`.

    LMDB keeps both files open, so it needs the directory only while it opens them. Nothing in `path` changes,
    so a crash leaves no link there. Without `SHARED_MEMORY`, this yields `path`, which has a lock file too.
    """
    with ExitStack() as stack:
        try:
            directory = Path(stack.enter_context(TemporaryDirectory(prefix="ironkv-", dir=SHARED_MEMORY)))
            (directory / "lock.mdb").write_bytes(bytes(LOCK_BYTES))
            (directory / "data.mdb").symlink_to(path.absolute() / "data.mdb")
            (directory / "data.mdb").stat()  # a mount with the option nosymfollow refuses to follow the link
        except OSError:
            directory = path
        yield directory


def check_mappable(file: Path) -> None:
    """Raise OSError if a file that is not empty cannot be mapped into memory, as LMDB must map its files."""
    with file.open("rb") as opened:
        try:
            mmap.mmap(opened.fileno(), 0, flags=mmap.MAP_SHARED, prot=mmap.PROT_READ).close()
        except OSError as error:
            reason = f"{file} cannot be mapped into memory: {error.strerror}"
            if error.errno == errno.ENODEV:
                reason += (
                    ". Its file system does not support mmap, which IronKV needs. Move the data directory to "
                    "another file system, or enable mmap, for example with cache.files=partial on mergerfs"
                )
            raise OSError(reason) from None


def _fitting(map_size: int, file: Path) -> int:
    """Return `map_size`, halved until it needs at most a quarter of the largest free range of addresses.

    LMDB maps its maximum size into memory. But many ARM boards have only 512 GiB of address space, `ulimit
    -v` may allow far less, and the heap and other databases need some too. The size is never reduced below
    twice the size of the existing `file`.
    """
    least = max(2 * file.stat().st_size if exists(file) else 0, 16 << 20)
    while map_size // 2 >= least:
        try:
            mmap.mmap(-1, 4 * map_size, flags=mmap.MAP_PRIVATE, prot=0).close()
        except OSError, OverflowError:
            map_size //= 2
        else:
            break
    return map_size


def _make(path: Path, map_size: int, tables: tuple[bytes, ...], *, in_place: bool) -> None:
    temporary = path.with_name(path.name + ".new")
    shutil.rmtree(temporary, ignore_errors=True)
    temporary.mkdir(parents=True)
    if in_place:
        disable_copy_on_write(temporary)
    # LMDB would map a sparse file, and on a full disk its first write there would crash the process (SIGBUS).
    (temporary / "lock.mdb").write_bytes(bytes(LOCK_BYTES))
    check_mappable(temporary / "lock.mdb")
    with lmdb.open(
        bytes(temporary), map_size=map_size, max_dbs=len(tables), lock=False, lib_version=LIB_VERSION
    ) as environment:
        for table in tables:
            environment.open_db(table)
        environment.sync(True)
    sync_directory(temporary)
    (path / "lock.mdb").unlink(missing_ok=True)  # left over from a deleted data file
    os.rename(temporary, path)
    sync_directory(path.parent)
