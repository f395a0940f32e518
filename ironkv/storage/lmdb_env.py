"""LMDB environments: opens one, and creates it atomically if it is missing.

LMDB writes the first pages of a new file without a sync. A power cut at that moment leaves a file that cannot
be opened. So a new environment is created next to its final path, and renamed once it is completely on disk.

A failed flush stops the node. The page cache may then hold data pages as clean that the disk does not have.
No commit refers to them: LMDB flushes the data before it writes the page that makes a commit valid. Later
commits write every page again that they use.
"""

from __future__ import annotations

import mmap
import os
import shutil
from pathlib import Path
from typing import Final

import lmdb

from ironkv.storage.flush import sync_directory, sync_own_name

LOCK_BYTES: Final = 8192
"""Size of LMDB's lock file for 126 readers."""


def open_env(path: Path, map_size: int, tables: tuple[bytes, ...], *, readonly: bool) -> lmdb.Environment:
    """Open the environment in the directory `path`. Raises lmdb.Error or OSError.

    It can grow to `map_size` bytes, or to less if the address space is too small for that.
    """
    map_size = _fitting(map_size, path / "data.mdb")
    if not readonly and not (path / "data.mdb").exists():
        _make(path, map_size, tables)
    environment = lmdb.open(
        str(path), map_size=map_size, max_dbs=len(tables), subdir=True, max_spare_txns=4, max_readers=126,
        readonly=readonly, lock=not readonly, create=False,
    )  # fmt: skip
    environment.reader_check()
    if not readonly:
        # The last process may have been killed, or have stopped after a failed write. Then the page cache may
        # have a commit that the disk does not have, and this node would soon acknowledge it as durable.
        environment.sync(True)
    return environment


def _fitting(map_size: int, file: Path) -> int:
    """Halve a map's size until it takes at most a quarter of the largest free range of addresses.

    Many ARM boards have only 512 GiB of addresses, and `ulimit -v` may allow far fewer. The heap and the
    other environments need some, too. An existing file always gets enough addresses to double.
    """
    least = max(2 * file.stat().st_size if file.exists() else 0, 16 << 20)
    while map_size // 2 >= least:
        try:
            mmap.mmap(-1, 4 * map_size, flags=mmap.MAP_PRIVATE, prot=0).close()
        except (OSError, OverflowError):
            map_size //= 2
        else:
            break
    return map_size


def _make(path: Path, map_size: int, tables: tuple[bytes, ...]) -> None:
    temporary = path.with_name(path.name + ".new")
    shutil.rmtree(temporary, ignore_errors=True)
    temporary.mkdir(parents=True)
    # LMDB would map a sparse file, and on a full disk its first write there would crash the process (SIGBUS).
    (temporary / "lock.mdb").write_bytes(bytes(LOCK_BYTES))
    with lmdb.open(str(temporary), map_size=map_size, max_dbs=len(tables), subdir=True) as environment:
        for table in tables:
            environment.open_db(table)
        environment.sync(True)
    sync_directory(temporary)
    (path / "lock.mdb").unlink(missing_ok=True)  # left over from a deleted data file
    os.rename(temporary, path)
    sync_directory(path.parent)
    sync_own_name(path.parent)
