"""Finds out how much more memory this process can get from the machine, its container and `ulimit`.

All of this is independent of `limits.maxmemory`. Writes must always leave a *reserve* of `RESERVE` bytes
free, so that reads, deletes and snapshots still work on a full node. *Unused* bytes are resident in the
process, but are not allocated to any object. Some of them count as free, because new values can reuse them.
"""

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
"""Fraction of the machine's available memory that writes may take. Other nodes may share the machine."""
RESERVE: Final = 64 << 20
"""Bytes that writes must leave free, for the caches of the log, for snapshots and for deletes."""
QUERY_RESERVE_SHARE: Final = 0.5
"""Fraction of `RESERVE` that a read may use. Reads must work on a full node, and free their memory again."""
OTHERS_IN_CONTAINER: Final = 32 << 20
"""Bytes of a container that are left for others: the process of a health probe, and the kernel's page tables.

The archive's uploader process is not included. If memory runs out, the kernel kills the uploader first, and
the node restarts it.
"""


@cache
def container_size() -> int | None:
    """Return the container's memory limit in bytes, or None. `ReachableLimit.fit` clears the cached value."""
    return memory_limit()


def _container_limit() -> int | None:
    """Return the bytes that this process may take of its container, or None outside of one."""
    limit = container_size()
    return None if limit is None else limit - min(OTHERS_IN_CONTAINER, limit // 16)


def usable_in_container() -> int:
    """Return the resident size in bytes at which writes are refused in this container, or UNLIMITED."""
    limit = _container_limit()
    return UNLIMITED if limit is None else limit - RESERVE


def available_bytes(unused: int) -> int:
    """Return how many more bytes writes may allocate now. The result may be negative.

    `unused` is the number of unused bytes in this process. A limit is ignored if the operating system does
    not report how much of it is in use.
    """
    machine = _fields("/proc/meminfo")
    free = int(machine["MemAvailable"] * SHARE_OF_MACHINE) if "MemAvailable" in machine else UNLIMITED
    return min(free - RESERVE, below_limits()) + reusable(unused)


def until_full(unused: int) -> int:
    """Return the bytes by which many small writes can grow this process until `available_bytes` is 0."""
    free = _fields("/proc/meminfo").get("MemAvailable", UNLIMITED)
    kept = int((RESERVE - reusable(unused)) / SHARE_OF_MACHINE)
    return min(free - kept, below_limits() + reusable(unused))


def reusable(unused: int) -> int:
    """Return how many `unused` bytes count as free. There is a cap, because new values may not fit there."""
    return min(unused, RESERVE // 2)


def free_for_query() -> int:
    """Return how many bytes a search query, or any other read, may still allocate.

    Unlike a write, a read may use half of the reserve. Unused bytes count as free only up to another quarter
    of the reserve, so the last quarter is always really free. It is needed for log entries and network
    messages, which are too large to reuse fragmented memory.
    """
    return available_bytes(min(process_memory.unused, RESERVE // 4)) + int(QUERY_RESERVE_SHARE * RESERVE)


def free_for_lua() -> int:
    """Return the bytes that Lua may allocate within the limits of the machine, container and `ulimit`."""
    return min(_fields("/proc/meminfo").get("MemAvailable", UNLIMITED), below_limits())


def below_limits() -> int:
    """Return the bytes until this process reaches the limit of its container or `ulimit`, minus `RESERVE`."""
    limits = _limits()
    own = _fields("/proc/self/status") if limits else {}
    free = (limit - own[field] for field, limit in limits.items() if field in own)
    return min(free, default=UNLIMITED) - RESERVE


def without_fragmentation(counted: int) -> int:
    """Return the bytes that are free within the limits of the container and `ulimit`, minus the reserve.

    For `ulimit`, the size of the process is taken to be its allocated memory plus `counted` bytes of
    fragmentation, however much fragmentation there really is. For a container, the real fragmentation counts
    in full, because those pages are resident, and large values cannot use them.
    """
    free = min(_limits().values(), default=UNLIMITED) - process_memory.bytes() - counted
    if (container := _container_limit()) is not None:
        free = min(free, container - process_memory.own_bytes())
    return free - RESERVE


def _limits() -> dict[str, int]:
    """Return the limits of this process in bytes, by the field of /proc/self/status that each applies to."""
    limits = {
        "RssAnon": _container_limit(),
        "VmSize": resource.getrlimit(resource.RLIMIT_AS)[0],
        "VmData": resource.getrlimit(resource.RLIMIT_DATA)[0],
    }
    return {field: limit for field, limit in limits.items() if limit and limit != resource.RLIM_INFINITY}


def has_limit_on_addresses() -> bool:
    """Return whether `ulimit -d` or `-v` is set. Both count address space, even if it is not resident."""
    return bool(_limits().keys() & {"VmSize", "VmData"})


def _fields(path: str) -> dict[str, int]:
    """Return the few memory sizes that this module needs from a file in /proc, as {field name: bytes}.

    The result is empty if the file is missing. The other fifty lines are not parsed, because this is called
    every 10 ms while a script runs.
    """
    try:
        with open(path, "rb", buffering=0) as file:
            text = file.readall()
    except OSError:
        return {}
    return {name.decode(): int(size) << 10 for name, size in _find_sizes(b"\n" + text)}
