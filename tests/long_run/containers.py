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
PERIOD_US: Final = 100_000
"""The kernel's default period for a quota of processor time."""
V1_LIMITS: Final = {"memory": "memory.limit_in_bytes", "cpu": "cpu.cfs_quota_us"}
"""File with the limit of each controller in version 1 of control groups."""


class NoContainer(Exception):
    """This machine does not let the run make a control group or mount a disk."""


@contextmanager
def control_group(name: str, limit_mb: int) -> Iterator[tuple[str, ...]]:
    """Make a group with a limit of memory. Yield the words that run a command in it."""
    with _group(name, "memory", limit_mb * MB) as processes:
        yield "sh", "-c", 'echo $$ >"$0" && exec "$@"', str(processes)


@contextmanager
def throttled(pid: int, cores: float) -> Iterator[None]:
    """Limit the processor time of a running child process."""
    with _group(str(pid), "cpu", int(cores * PERIOD_US)) as processes:
        processes.write_text(str(pid))
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                (processes.parent.parent / processes.name).write_text(str(pid))


@contextmanager
def _group(name: str, controller: str, limit: int) -> Iterator[Path]:
    """Make a group below that of this process, and yield the file that lists its processes."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {each: path.lstrip("/") for _, controllers, path in lines for each in controllers.split(",")}
    if controller in paths:
        parent = Path("/sys/fs/cgroup", controller, paths[controller])
        limit_file = V1_LIMITS[controller]
    else:
        parent = Path("/sys/fs/cgroup", paths[""])
        limit_file = f"{controller}.max"
    group = parent / f"ironkv-{os.getpid()}-{name}"
    try:
        try:
            group.mkdir()
            (group / limit_file).write_text(str(limit))
        except OSError as error:
            raise NoContainer(f"no control group with a {controller} limit can be made: {error}") from error
        yield group / "cgroup.procs"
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
