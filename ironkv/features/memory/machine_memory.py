"""Machine memory: how much more memory this process can get, whatever `limits.maxmemory` says."""

from __future__ import annotations

import resource
from functools import cache
from pathlib import Path
from typing import Final

from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.system.cgroups import memory_limit

UNLIMITED: Final = 1 << 60
SHARE_OF_MACHINE: Final = 0.25
"""Share of the machine's available memory that writes may take at once. Other nodes may need as much."""
RESERVE: Final = 64 << 20
"""Bytes that stay free for the log's caches, for snapshots and for deletes."""
QUERY_RESERVE_SHARE: Final = 0.5
"""Share of that reserve that a read may take. It gives the memory back, and must work on a full node."""

_container_limit: Final = cache(memory_limit)


def available_bytes(unused: int) -> int:
    """Return the bytes that writes may take. `unused` bytes of the process are free for small objects.

    A limit counts only where the system reports what is used of it.
    """
    machine = _fields("/proc/meminfo")
    free = int(machine["MemAvailable"] * SHARE_OF_MACHINE) if "MemAvailable" in machine else UNLIMITED
    return min(free - RESERVE, below_limits()) + min(unused, RESERVE // 2)


def free_for_query() -> int:
    """Return the bytes that a query, or any other read, may still take from the machine.

    Unused bytes count less than for writes, so that a quarter of the reserve always stays free. The log's
    entries and frames are large objects, which do not fit into the gaps between small ones.
    """
    return available_bytes(min(process_memory.unused, RESERVE // 4)) + int(QUERY_RESERVE_SHARE * RESERVE)


def below_limits() -> int:
    """Return the bytes that the container and `ulimit` leave to this process, apart from the reserve."""
    limits = {
        "RssAnon": _container_limit(),
        "VmSize": resource.getrlimit(resource.RLIMIT_AS)[0],
        "VmData": resource.getrlimit(resource.RLIMIT_DATA)[0],
    }
    free = UNLIMITED
    own = None
    for field, limit in limits.items():
        if limit is not None and limit != resource.RLIM_INFINITY:
            own = own or _fields("/proc/self/status")
            if field in own:
                free = min(free, limit - own[field])
    return free - RESERVE


def _fields(path: str) -> dict[str, int]:
    """Return the sizes in a file of /proc in bytes, by name. There are none without this file."""
    try:
        lines = [line.split() for line in Path(path).read_text(errors="replace").splitlines()]
    except OSError:
        return {}
    return {words[0].rstrip(":"): int(words[1]) << 10 for words in lines if words[2:] == ["kB"]}
