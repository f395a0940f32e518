"""Memory limits of this process from cgroups and `ulimit`, and the defaults that are derived from them."""

import os
import resource
from pathlib import Path
from typing import Final

DATA_SHARE: Final = 0.5
"""Fraction of a node's memory for the data plus the empty process (design/costs-and-memory.md).

The rest is kept free for operations whose memory depends on the size of the data, however small the request
is. For example, one SADD can make a full hash table double, and the new table can be as large as the whole
set was.
"""
PROCESS_BYTES: Final = 64 << 20
"""Memory that is set aside for a node without keys. It needs about 50 MB, depending on the Python version."""
CLIENTS_SHARE: Final = 0.125
"""Share of a container's memory, or of a process's limit, that the buffers of clients may take."""
CLIENTS_SHARE_OF_MACHINE: Final = 0.25
_FILES: Final = {
    "": ("sys/fs/cgroup", "memory.max"),
    "memory": ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
}
"""Mount point and name of the limit file, by controller. Version 2 has one hierarchy for all controllers."""


def memory_limit(root: Path = Path("/")) -> int | None:
    """Return the smallest limit of this process's cgroup and its parents in bytes, or None without one."""
    try:
        lines = (root / "proc/self/cgroup").read_bytes().split(b"\n")
    except OSError:
        return None
    limits = []
    for _, controllers, path in (os.fsdecode(line).split(":", 2) for line in lines if line):
        for controller in controllers.split(","):
            if controller in _FILES:
                mount, name = _FILES[controller]
                group = Path(path.lstrip("/"))
                # A container sees its own cgroup as the root, while `path` may be that on the host.
                limits += [_read(root / mount / each / name) for each in (group, *group.parents)]
    return min((limit for limit in limits if limit), default=None)


def _read(file: Path) -> int | None:
    try:
        limit = int(file.read_text())
    except OSError, ValueError:  # "max" means no limit
        return None
    return limit if limit < 1 << 60 else None  # version 1 writes the largest number for no limit


def process_limit() -> int | None:
    """Return the bytes that the container and `ulimit -d` allow this process, or None without a limit."""
    return min(filter(None, (memory_limit(), ulimit_on_data())), default=None)


def ulimit_on_data() -> int | None:
    """Return the bytes that `ulimit -d` allows this process, or None without a limit."""
    limit = resource.getrlimit(resource.RLIMIT_DATA)[0]
    return None if limit in (0, resource.RLIM_INFINITY) else limit


def machine_bytes() -> int:
    """Return the total memory of the machine in bytes."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def replay_cache_bytes() -> int:
    """Return the bytes that an offline tool may spend on keeping collections unpacked while it replays a log.

    That is an eighth of the memory that is left if the data takes as much as a node allows by default.
    """
    return int((process_limit() or machine_bytes()) * (1 - DATA_SHARE)) // 8


def safe_maxmemory(memory: int) -> int:
    """Return the highest safe `maxmemory` in bytes for a node that has `memory` bytes in total.

    Half of the memory is kept free for peaks such as rehashing, and 64 MB are set aside for the process
    itself. So 1,024 MB give 448 MB. For a tiny node, that formula would give 0 or less, and 0 means no limit.
    The result is therefore at least a sixteenth of `memory`.
    """
    half = int(memory * DATA_SHARE)
    return max(half - PROCESS_BYTES, half // 8)


def default_maxmemory() -> int:
    """Return the default of `limits.maxmemory` in bytes, for the machine or for a lower limit."""
    return safe_maxmemory(min(machine_bytes(), process_limit() or machine_bytes()))


def default_maxmemory_clients() -> int:
    """Return the default limit in bytes for all client buffers, given the machine's and cgroup's memory."""
    of_machine = machine_bytes() * CLIENTS_SHARE_OF_MACHINE
    limit = memory_limit()
    return int(min(of_machine, limit * CLIENTS_SHARE) if limit else of_machine)


def clients_share_of_process() -> int | None:
    """Return the bytes that client buffers may use under `ulimit -d` and `-v`, or None without a limit."""
    data, space = (resource.getrlimit(each)[0] for each in (resource.RLIMIT_DATA, resource.RLIMIT_AS))
    limits = [] if data == resource.RLIM_INFINITY else [data]
    if space != resource.RLIM_INFINITY:
        limits.append(space - _mapped_bytes())
    return max(int(min(limits) * CLIENTS_SHARE), 1 << 20) if limits else None


def _mapped_bytes() -> int:
    """Return the bytes of address space in mappings such as LMDB's terabyte, or 0 if that is unknown."""
    try:
        pages = Path("/proc/self/statm").read_text().split()
    except OSError:
        return 0
    return (int(pages[0]) - int(pages[5])) * resource.getpagesize()
