"""Each flag, fsync and rename on which durability depends, in the shortest operation that needs it.

The power is cut after each system call of the operation, in the ways that show a missing sync without any
luck (`Disk.extremes`). `./tools/mutate --only "power cut:"` removes each sync in turn.
"""

import errno
import fcntl
import shutil
from pathlib import Path
from unittest import mock

import pytest

from ironkv.modules.archive.store.bucket import Bucket, BucketError
from ironkv.storage import flush
from tests.cluster.limited_node import F_FULLFSYNC
from tests.storage.lossy.disk import Disk, Step, Tree, read_tree, record, write_tree
from tests.storage.lossy.operations import OPERATIONS

pytestmark = pytest.mark.system


def run(recorder: Path, folder: Path, name: str, system: str) -> tuple[Disk, list[Step]]:
    """Run an operation. Return the disk as it was before, and the operation's steps."""
    root = folder / "disk"
    root.mkdir()
    OPERATIONS[name].prepare(root)
    disk = Disk(root, read_tree(root))
    return disk, record(
        recorder, root, folder / "log", "-m", "tests.storage.lossy.operations", name, root, system
    )


def observe(name: str, tree: Tree, folder: Path) -> object:
    shutil.rmtree(folder / "cut", ignore_errors=True)
    write_tree(tree, folder / "cut")
    return OPERATIONS[name].observe(folder / "cut")


@pytest.mark.parametrize("name", OPERATIONS)
def test_operation_is_atomic_and_durable(recorder: Path, tmp_path: Path, name: str) -> None:
    outcomes = OPERATIONS[name].outcomes
    disk, steps = run(recorder, tmp_path, name, "linux")
    seen = set()
    for step in steps:
        disk.play(step)
        for tree in () if step.kind == "C" else disk.extremes():
            if (key := hash(tuple(tree.items()))) not in seen:
                seen.add(key)
                assert observe(name, tree, tmp_path) in outcomes, f"after {step.kind} {step.content[:200]!r}"
    disk.assert_is_complete()
    for tree in disk.extremes():
        assert observe(name, tree, tmp_path) == outcomes[-1], "after the operation has returned"


@pytest.mark.parametrize("name", ["append-in-thread", "lmdb-commit", "backup-file"])
def test_operation_is_durable_on_macos(recorder: Path, tmp_path: Path, name: str) -> None:
    """There, fsync and O_DSYNC leave the data in the drive's cache, so only F_FULLFSYNC counts."""
    disk, steps = run(recorder, tmp_path, name, "macos")
    durable = disk.durable()
    for step in steps:
        disk.play(step)
        if step.kind == "F":
            durable = disk.durable()
    assert observe(name, durable, tmp_path) == OPERATIONS[name].outcomes[-1]


def test_failed_flush_of_the_drive_is_not_hidden_by_an_fsync(tmp_path: Path) -> None:
    with (
        mock.patch.object(flush, "FULL_FSYNC", F_FULLFSYNC),
        mock.patch.object(fcntl, "fcntl", side_effect=OSError(errno.EIO, "Input/output error")),
        pytest.raises(OSError, match="Input/output error"),
    ):
        flush.sync_directory(tmp_path)


def test_exclusive_object_needs_hard_links_and_never_replaces_one(tmp_path: Path) -> None:
    bucket = Bucket(f"file://{tmp_path}")
    with mock.patch.object(Path, "hardlink_to", side_effect=OSError(errno.EPERM, "Operation not permitted")):
        bucket.create("object", b"first")
    assert read_tree(tmp_path) == {}
    bucket.create("object", b"second")
    with pytest.raises(BucketError, match="File exists"):
        bucket.create("object", b"third")
    assert read_tree(tmp_path) == {"object": b"second"}
