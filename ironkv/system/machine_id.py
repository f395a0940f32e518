"""Tells whether two processes share a machine or a disk, also from inside their containers."""

import hashlib
from contextlib import suppress
from functools import cache
from pathlib import Path


@cache
def machine_id() -> str:
    """Return a mark of the running kernel, which the containers of a machine share; empty if unknown."""
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()
        return hashlib.blake2b(boot, digest_size=4).hexdigest()
    return ""


def disk_id(path: Path) -> str:
    """Return a mark of the file system that has this directory; empty if unknown."""
    return machine_id() and f"{machine_id()}:{path.stat().st_dev}"
