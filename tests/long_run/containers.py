"""What a node has in a container: a control group that limits its memory, and a disk of its own.

`ulimit -d` counts addresses, also those of pages that the node has returned, and a node learns of its limit
by a MemoryError. A control group counts the pages in use, including those of the node's child processes, and
the kernel ends a process that takes too many.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

MB: Final = 1 << 20
EMPTIED_S: Final = 10.0
"""Seconds that the processes of a group may take to end after they were killed."""


class NoContainer(Exception):
    """This machine does not let the run make a control group or mount a disk."""


def _own_group() -> tuple[Path, str]:
    """Return the folder of this process's control group, and the name of the file with a limit."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {controllers: path.lstrip("/") for _, controllers, path in lines}
    if "memory" in paths:
        return Path("/sys/fs/cgroup/memory", paths["memory"]), "memory.limit_in_bytes"
    return Path("/sys/fs/cgroup", paths[""]), "memory.max"


@contextmanager
def control_group(name: str, limit_mb: int) -> Iterator[tuple[str, ...]]:
    """Make a group below that of this process. Yield the words that run a command in it."""
    parent, limit_file = _own_group()
    group = parent / f"ironkv-{os.getpid()}-{name}"
    try:
        try:
            group.mkdir()
            (group / limit_file).write_text(str(limit_mb * MB))
        except OSError as error:
            raise NoContainer(f"no control group with a memory limit can be made: {error}") from error
        yield "sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")
    finally:
        deadline_s = time.monotonic() + EMPTIED_S
        while group.exists() and time.monotonic() < deadline_s:
            with suppress(OSError):
                group.rmdir()
            time.sleep(0.1)


@contextmanager
def disk(mount: Path, size_mb: int) -> Iterator[None]:
    """Mount an empty ext4 file system. The files of a tmpfs would count as memory of their writer."""
    mount.mkdir()
    image = mount.with_suffix(".ext4")
    try:
        subprocess.run(["mkfs.ext4", "-q", "-m0", image, f"{size_mb}M"], capture_output=True, check=True)
        subprocess.run(["mount", "-o", "loop", image, mount], capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoContainer(f"no disk can be mounted: {error}") from error
    finally:
        image.unlink(missing_ok=True)  # the loop device keeps it
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", mount], check=True)
