"""A node whose snapshots fail at their last step, while its working directory has the file `FLAG`."""

from pathlib import Path
from typing import Any

import lmdb

from ironkv.__main__ import main
from ironkv.storage.snapshots.store import SnapshotStore

FLAG = "snapshots-fail"
finish = SnapshotStore.finish


def finish_or_fail(*arguments: Any, **options: Any) -> Any:
    if Path(FLAG).exists():
        raise lmdb.Error("mdb_txn_commit: No space left on device")
    return finish(*arguments, **options)


if __name__ == "__main__":
    SnapshotStore.finish = finish_or_fail  # type: ignore[method-assign]
    main()
