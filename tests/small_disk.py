"""Real file system of a few MB, mounted for a test."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.programs import MOUNT


@contextmanager
def small_disk(mount: Path, size_kb: int) -> Iterator[Path]:
    """Mount an empty file system. Skip the test, with a reason, where mounting is not allowed."""
    mount.mkdir()
    words = [MOUNT.require(), "-t", "tmpfs", "-o", f"size={size_kb}k", "ironkv-test", str(mount)]
    if os.geteuid() != 0 or subprocess.run(words, capture_output=True, check=False).returncode != 0:
        pytest.skip("NOT TESTED: a full disk. Mounting a small file system needs root and the right to mount")
    try:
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
