"""The child process of `integrity_check`, which reads through an LMDB file and may crash on a corrupt one.

    python -m ironkv.storage.lmdb_walk DIRECTORY STEP_BYTES

The process reports on stderr. It writes `PROGRESS` once before it opens the file, and again after each
`STEP_BYTES` of records. All other bytes are the text of an error.

Each start of a node waits for this process, so this file imports nothing else of IronKV.
"""

import faulthandler
import os
import resource
import sys
from pathlib import Path
from typing import Any, Final, NoReturn

import lmdb

LMDB_SYSTEM_ERRORS: Final = (lmdb.Error, lmdb.ReadonlyError, lmdb.LockError, lmdb.DiskError)
"""Exact types of the exceptions by which LMDB passes on an error of the operating system."""
TABLES_MAX: Final = 16
PROGRESS: Final = b"\0"
INCONSISTENT: Final = 3
UNCHECKED: Final = 2
"""Exit statuses: the file is corrupt; or the check has failed for another reason. Python itself uses 1."""


def _main(path: Path, step_bytes: int) -> NoReturn:
    pipe = os.dup(2)
    status = UNCHECKED
    try:
        faulthandler.disable()
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # hide the messages of LMDB's assertions
        os.write(pipe, PROGRESS)
        _walk(path, step_bytes, pipe)
        status = 0
    except BaseException as error:
        if isinstance(error, OSError | MemoryError | KeyboardInterrupt) or type(error) in LMDB_SYSTEM_ERRORS:
            os.write(pipe, (str(error) or type(error).__name__).encode(errors="replace"))
        else:
            status = INCONSISTENT
    finally:
        os._exit(status)


def _walk(path: Path, step_bytes: int, pipe: int) -> None:
    unreported = 0
    with lmdb.open(bytes(path), max_dbs=TABLES_MAX, readonly=True, lock=False, create=False) as environment:
        with environment.begin() as txn:
            names = list(txn.cursor().iternext(values=False))
        for name in names:
            table = environment.open_db(name.removesuffix(b"\0"), create=False)  # LMDB 1.0 appends that
            with environment.begin(db=table, buffers=True) as txn:
                stat: dict[str, Any] = dict(txn.stat(table))
                left = int(stat["entries"])
                for _, value in txn.cursor():
                    left -= 1
                    if left < 0:  # the pages form a cycle
                        break
                    value[-1:].tobytes()
                    unreported += len(value)
                    while unreported >= step_bytes:
                        unreported -= step_bytes
                        os.write(pipe, PROGRESS)
                if left:
                    raise lmdb.CorruptedError(
                        f"{path} has {left} fewer keys in table {name!r} than its header says"
                    )


if __name__ == "__main__":
    _main(Path(sys.argv[1]), int(sys.argv[2]))
