"""Machine memory: how much more memory this process can get, whatever `limits.maxmemory` says."""

from __future__ import annotations

import re
import resource
from functools import cache
from typing import Final

from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.commands.costs.model import UNKNOWN
from ironkv.system.cgroups import memory_limit

_find_sizes: Final = re.compile(rb"\n(MemAvailable|RssAnon|VmSize|VmData):\s+(\d+) kB").findall
"""Finds the fields of /proc/meminfo and /proc/self/status that this module uses."""
UNLIMITED: Final = UNKNOWN
SHARE_OF_MACHINE: Final = 0.25
"""Share of the machine's available memory that writes may take at once. Other nodes may need as much."""
RESERVE: Final = 64 << 20
"""Bytes that stay free for the log's caches, for snapshots and for deletes."""
QUERY_RESERVE_SHARE: Final = 0.5
"""Share of that reserve that a read may take. It gives the memory back, and must work on a full node."""
OTHERS_IN_CONTAINER: Final = 32 << 20
"""Bytes of a container that are not the node's: a probe's process, and the kernel's page tables.

The uploader of an archive is not included. The kernel ends it first, and the node starts it again.
"""


@cache
def container_size() -> int | None:
    """Return the limit of the container in bytes, or None. `ReachableLimit.fit` has it read again."""
    return memory_limit()


def _container_limit() -> int | None:
    """Return the bytes that this process may take of its container, or None outside of one."""
    limit = container_size()
    return None if limit is None else limit - min(OTHERS_IN_CONTAINER, limit // 16)


def usable_in_container() -> int:
    """Return the resident size up to which the container has room for writes, or UNLIMITED."""
    limit = _container_limit()
    return UNLIMITED if limit is None else limit - RESERVE


def available_bytes(unused: int) -> int:
    """Return the bytes that writes may take. `unused` bytes of the process are free for small objects.

    A limit counts only where the system reports what is used of it.
    """
    machine = _fields("/proc/meminfo")
    free = int(machine["MemAvailable"] * SHARE_OF_MACHINE) if "MemAvailable" in machine else UNLIMITED
    return min(free - RESERVE, below_limits()) + reusable(unused)


def until_full(unused: int) -> int:
    """Return the bytes by which this process can grow, write by write, until `available_bytes` is 0."""
    free = _fields("/proc/meminfo").get("MemAvailable", UNLIMITED)
    kept = int((RESERVE - reusable(unused)) / SHARE_OF_MACHINE)
    return min(free - kept, below_limits() + reusable(unused))


def reusable(unused: int) -> int:
    """Return how many of a process's `unused` bytes count as free. New values may not fit into them."""
    return min(unused, RESERVE // 2)


def free_for_query() -> int:
    """Return the bytes that a query, or any other read, may still take from the machine.

    Unused bytes count less than for writes, so that a quarter of the reserve always stays free. The log's
    entries and frames are large objects, which do not fit into the gaps between small ones.
    """
    return available_bytes(min(process_memory.unused, RESERVE // 4)) + int(QUERY_RESERVE_SHARE * RESERVE)


def free_for_lua() -> int:
    """Return the bytes that the machine, the container and `ulimit` all leave to this process."""
    return min(_fields("/proc/meminfo").get("MemAvailable", UNLIMITED), below_limits())


def below_limits() -> int:
    """Return the bytes that the container and `ulimit` leave to this process, apart from the reserve."""
    limits = _limits()
    own = _fields("/proc/self/status") if limits else {}
    free = (limit - own[field] for field, limit in limits.items() if field in own)
    return min(free, default=UNLIMITED) - RESERVE


def without_fragmentation(counted: int) -> int:
    """Return what `below_limits` would be if gaps took only `counted` bytes of the addresses under `ulimit`.

    Gaps in a container always count. They are pages in use, and no large value fits into them.
    """
    free = min(_limits().values(), default=UNLIMITED) - process_memory.bytes() - counted
    if (container := _container_limit()) is not None:
        free = min(free, container - process_memory.own_bytes())
    return free - RESERVE


def _limits() -> dict[str, int]:
    """Return the limits of this process in bytes, by the field of /proc/self/status that each limits."""
    limits = {
        "RssAnon": _container_limit(),
        "VmSize": resource.getrlimit(resource.RLIMIT_AS)[0],
        "VmData": resource.getrlimit(resource.RLIMIT_DATA)[0],
    }
    return {field: limit for field, limit in limits.items() if limit and limit != resource.RLIM_INFINITY}


def has_limit_on_addresses() -> bool:
    """Return whether `ulimit` limits this process. It also counts pages that were returned."""
    return bool(_limits().keys() & {"VmSize", "VmData"})


def _fields(path: str) -> dict[str, int]:
    """Return the sizes that `_find_sizes` names from a file of /proc, in bytes. A missing file has none.

    A script may ask every 10 ms, so the other fifty lines are not parsed.
    """
    try:
        with open(path, "rb", buffering=0) as file:
            text = file.readall()
    except OSError:
        return {}
    return {name.decode(): int(size) << 10 for name, size in _find_sizes(b"\n" + text)}
