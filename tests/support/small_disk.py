"""Real file system of a few MB, mounted for a test."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.programs import MKFS, MOUNT

SPARE_BYTES = 320 << 20
"""Extra size of a loop device, because mkfs refuses small ones. A file takes up what is left of it."""


@contextmanager
def small_disk(mount: Path, size_kb: int, kind: str = "tmpfs") -> Iterator[Path]:
    """Mount a file system with `size_kb` of free space: tmpfs, or one of `MKFS` in a loop device.

    Skip the test, with a reason, where mounting is not allowed.
    """
    mount.mkdir()
    source = ["-o", f"size={size_kb}k", "ironkv-test"]
    if kind != "tmpfs":
        image = mount.with_suffix(".image")
        with image.open("wb") as out:
            out.truncate((size_kb << 10) + SPARE_BYTES)
        subprocess.run([MKFS[kind].require(), "-q", image], capture_output=True, check=True)
        source = ["-o", "loop", str(image)]
    words = [MOUNT.require(), "-t", kind, *source, str(mount)]
    if os.geteuid() != 0 or subprocess.run(words, capture_output=True, check=False).returncode != 0:
        pytest.skip(f"NOT TESTED: a full disk. This needs root, and the right to mount {kind}")
    try:
        if kind != "tmpfs":
            image.unlink()  # the loop device keeps it open
            # Btrfs only estimates its free space until it has assigned all of the device to data or metadata.
            with (mount / "kept free").open("wb") as out:
                os.posix_fallocate(out.fileno(), 0, size_kb << 10)
            fill_completely(mount).rename(mount / "ballast")
            (mount / "kept free").unlink()
            subprocess.run(["sync", "-f", mount], check=True)
        yield mount
    finally:
        subprocess.run(["umount", "-l", str(mount)], check=True)


def fill_completely(disk: Path) -> Path:
    """Fill the disk as another program would. Return the file."""
    filler = disk / "filler"
    with filler.open("wb", buffering=0) as out, suppress(OSError):
        if size := max(0, shutil.disk_usage(disk).free - (4 << 20)):  # much faster than writing it
            with suppress(OSError):
                os.posix_fallocate(out.fileno(), 0, size)
            out.seek(0, os.SEEK_END)
        while True:
            out.write(bytes(64 << 10))
    return filler
