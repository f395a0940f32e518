"""What a node has in a container: control groups for its memory and CPU time, and a disk of its own.

`ulimit -d` counts addresses, also those of pages that the node has returned, and a node learns of its limit
by a MemoryError. A control group counts the pages in use, including those of the node's child processes, and
the kernel ends a process that takes too many.
"""

import os
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

MB: Final = 1 << 20
PERIOD_US: Final = 100_000
"""The kernel's default period for a quota of CPU time."""
EMPTIED_S: Final = 10.0
"""Seconds that the processes of a group may take to end after they were killed."""


class NoContainer(Exception):
    """This machine does not let the run make a control group or mount a disk."""


@contextmanager
def _group(controller: str, name: str) -> Iterator[Path]:
    """Make a group below that of this process. With cgroup v2, all controllers share that folder."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    paths = {each: path.lstrip("/") for _, controllers, path in lines for each in controllers.split(",")}
    hierarchy = controller if controller in paths else ""
    group = Path("/sys/fs/cgroup", hierarchy, paths[hierarchy], f"ironkv-{os.getpid()}-{name}")
    try:
        group.mkdir(exist_ok=True)
    except OSError as error:
        raise NoContainer(f"no control group can be made: {error}") from error
    try:
        yield group
    finally:
        deadline_s = time.monotonic() + EMPTIED_S
        while group.exists() and time.monotonic() < deadline_s:
            with suppress(OSError):
                group.rmdir()
            time.sleep(0.1)


def _set_limit(group: Path, values: Mapping[str, object]) -> None:
    """Write the file that the group has. `values` has one name for each version of control groups."""
    for name, value in values.items():
        if (group / name).exists():
            (group / name).write_text(str(value))
            return
    raise NoContainer(f"a new control group has no {' or '.join(values)}")


def _limit_memory(group: Path, limit_mb: int) -> None:
    _set_limit(group, {"memory.limit_in_bytes": limit_mb * MB, "memory.max": limit_mb * MB})


def _limit_cores(group: Path, cores: float) -> None:
    quota_us = round(cores * PERIOD_US)
    _set_limit(group, {"cpu.cfs_quota_us": quota_us, "cpu.max": quota_us})


def _inside(group: Path) -> tuple[str, ...]:
    return "sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")


@contextmanager
def control_group(name: str, limit_mb: int) -> Iterator[tuple[str, ...]]:
    """Make a group with a limit of memory. Yield the words that run a command in it."""
    with _group("memory", name) as group:
        _limit_memory(group, limit_mb)
        yield _inside(group)


@contextmanager
def throttled(pid: int, cores: float) -> Iterator[None]:
    """Limit the CPU time of a running child process."""
    with _group("cpu", str(pid)) as group:
        _limit_cores(group, cores)
        (group / "cgroup.procs").write_text(str(pid))
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                (group.parent / "cgroup.procs").write_text(str(pid))


class Container:
    """Limits of memory and CPU time that can change. They last until `stack` closes."""

    def __init__(self, stack: ExitStack, name: str, limit_mb: int) -> None:
        """Make the groups. Raises NoContainer."""
        self._memory = stack.enter_context(_group("memory", name))
        self._cpu = stack.enter_context(_group("cpu", name))
        self.inside = (*_inside(self._memory), *_inside(self._cpu))
        """The words that run a command in the container."""
        self.limit_memory(limit_mb)
        # A real node has a machine of its own. With the default weight, the twenty processes of the clients
        # would leave it less than any quota does.
        _set_limit(self._cpu, {"cpu.shares": 10 * 1024, "cpu.weight": 10 * 100})
        self._lift_quota()

    def limit_memory(self, limit_mb: int) -> None:
        _limit_memory(self._memory, limit_mb)

    @contextmanager
    def throttled(self, cores: float) -> Iterator[None]:
        _limit_cores(self._cpu, cores)
        try:
            yield
        finally:
            self._lift_quota()

    def _lift_quota(self) -> None:
        _set_limit(self._cpu, {"cpu.cfs_quota_us": -1, "cpu.max": "max"})


@contextmanager
def disk(mount: Path, size_mb: int) -> Iterator[None]:
    """Mount an empty ext4 file system. The files of a tmpfs would count as memory of their writer."""
    mount.mkdir(exist_ok=True)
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
