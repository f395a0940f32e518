"""Checks of the nodes' machines, from the facts in INFO host."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, fine, trouble, warning
from ironkv.admin.diagnosis.node_status import RECENTLY, NodeStatus
from ironkv.storage.disk_space import NETWORK
from ironkv.system.cgroups import DATA_SHARE, safe_maxmemory
from ironkv.system.open_files import clients_within
from ironkv.system.units import size

IN_MEMORY: Final = frozenset({"tmpfs", "ramfs", "devtmpfs"})
LAYERED: Final = frozenset({"overlay", "aufs"})
UNFLUSHED: Final = frozenset({"nobarrier", "barrier=0"})
"""Mount options with which a flush does not reach the disk."""
USUAL_CLIENTS: Final = 10_000
"""Default of `maxclients`. A node lowers the setting if it may not open enough files."""
ENOUGH: Final = 100
"""Minimum number of journal writes for meaningful latencies."""
QUICK_US: Final = 30
"""Microseconds below which a journal write implies a cache in the disk."""
SLOW_US: Final = 50_000
LATE_US: Final = 100_000
ENOUGH_SAMPLES: Final = 1_000
"""Minimum number of samples of the event loop's delay for a warning.

With fewer samples, a single pause during startup could become the 99th percentile.
"""
STALLS_MAX: Final = 9
"""Recent stalls of the event loop that chance can explain."""
BACKLOG: Final = 511
FULL: Final = 0.85
SWAPPED: Final = 16 << 20


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Run all checks: yield the problems by node, or one positive finding for a check without problems."""
    reporting = [node for node in nodes if "host_cores" in node.info]
    for subject, check in CHECKS.items():
        found = [finding.about(node.id) for node in reporting for finding in check(node)]
        yield from found
        is_reported_elsewhere = check is _disk_space and any(node.lacks_disk_space for node in reporting)
        if reporting and not found and not is_reported_elsewhere:
            yield fine(subject, _all_clear(subject, reporting))
    for node in reporting:
        yield from _log(node)


def _log(node: NodeStatus) -> Iterator[Finding]:
    if error := node.info.get("host_log_error"):
        yield warning(
            "log",
            f"{node.id} cannot write its log ({error}), so log lines are lost. Check the file's owner and the "
            "free disk space, or the program that reads the log. Logging then resumes without a restart",
        ).about(node.id)


def _all_clear(subject: str, reporting: Sequence[NodeStatus]) -> str:
    if subject == "disk speed":
        measured = [node for node in reporting if node.number("host_journal_writes") >= ENOUGH]
        if not measured:
            return f"not measured, because there were fewer than {ENOUGH} writes {RECENTLY}"
        worst = max(node.number("host_journal_p99_usec") for node in measured)
        return f"99 % of the disk writes took {worst / 1000:.1f} ms or less, including fsync"
    if subject == "disk space":
        fullest = min(reporting, key=lambda node: node.number("host_disk_free"))
        return (
            f"at least {size(fullest.number('host_disk_free'))} free; the reserve is "
            f"{size(_reserve(fullest))}, which is kept free so that deletes still work on a nearly full disk"
        )
    return {"limits": "open files and address space are sufficient", "memory": "sufficient, and not swapped out",
            "disk": "/".join(sorted({node.info.get("host_disk_filesystem", "unknown") for node in reporting})),
            "kernel": "settings are suitable", "event loop": "no node is blocked"}[subject]  # fmt: skip


def _limits(node: NodeStatus) -> Iterator[Finding]:
    files = node.number("host_open_files")
    clients = node.number("maxclients")
    if files >= 0 and clients >= clients_within(files) < USUAL_CLIENTS:
        yield warning(
            "limits", f"{node.id} may open only {files:,} files, which allows no more than {clients_within(files):,} clients. "
            "Raise the limit (LimitNOFILE=, ulimit -n)",
        )  # fmt: skip
    space = node.number("host_address_space")
    if space >= 0:
        yield warning(
            "limits",
            f"{node.id}'s address space is limited to {size(space)}, which also limits the size of its files. Remove "
            "the limit (ulimit -v)",
        )


def _memory(node: NodeStatus) -> Iterator[Finding]:
    used = node.anonymous_memory
    whole = node.number("total_system_memory")
    limit = node.number("host_memory_limit")
    maximum = min(each for each in (limit, whole) if each > 0) if max(limit, whole) > 0 else 0
    maxmemory = node.number("maxmemory")
    safe = safe_maxmemory(maximum)
    # Without maxmemory, the whole process counts: a table that doubles cannot use fragmented memory.
    is_above_half = maxmemory > safe if maxmemory > 0 else used > DATA_SHARE * maximum
    if maximum and used > FULL * maximum:
        yield trouble(
            "memory",
            f"{node.id} uses {size(used)} of {size(maximum)} of memory, and will be OOM-killed when none is left. "
            "Lower maxmemory, delete keys, or give the node more memory",
        )
    elif maximum and is_above_half:
        yield warning(
            "memory",
            f"{node.id} may use {size(max(maxmemory, 0) or used)} of its {size(maximum)} of memory for data. One write to a huge "
            f"collection can then make every node run out of memory. Set maxmemory to at most {size(safe)}, or give the node "
            "more memory",
        )
    elif maximum and maxmemory == 0:
        yield warning(
            "memory",
            f"{node.id} has no maxmemory. Once its data takes more than half of its {size(maximum)}, one write to a "
            f"huge collection can make every node run out of memory. Set maxmemory to at most {size(safe)}",
        )
    if node.number("host_memory_swapped") > SWAPPED:
        yield warning(
            "memory",
            f"{size(node.number('host_memory_swapped'))} of {node.id}'s memory are swapped out, so commands may wait for "
            "the disk. Give the machine more memory, or disable swap",
        )


def _disk(node: NodeStatus) -> Iterator[Finding]:
    kind = node.info.get("host_disk_filesystem", "")
    options = node.info.get("host_disk_options", "")
    yield from filesystem(node.id, kind, options)


def filesystem(place: str, kind: str, options: str) -> Iterator[Finding]:
    """Yield the problems of a file system as a place for data. `place` is the node or the directory."""
    if kind in IN_MEMORY:
        yield warning(
            "disk",
            f"{place}'s data is in memory ({kind}): a restart of the machine loses all of it, acknowledged "
            "writes included. Put the data directory on a disk",
        )
    if kind in NETWORK:
        yield trouble(
            "disk",
            f"{place}'s data is on a network file system ({kind}), where file locks and fsync are unreliable. Use a local disk",
        )
    if kind in LAYERED:
        yield warning(
            "disk",
            f"{place}'s data is in the container's writable layer ({kind}) and is deleted with the container. Use a volume",
        )
    if lies := UNFLUSHED & set(options.split(",")):
        yield trouble(
            "disk",
            f"{place}'s file system is mounted with {', '.join(sorted(lies))}: a power cut may lose "
            "acknowledged writes. Mount it without that option",
        )


def _speed(node: NodeStatus) -> Iterator[Finding]:
    # The percentiles need many writes to show that a disk has become slow, and miss a disk that hangs.
    if (write_ms := node.number("host_journal_slow_write_ms")) > 0:
        yield warning(
            "disk speed",
            f"{node.id}: the latest disk write has taken {write_ms / 1000:.1f} s or more. Writes and elections wait "
            "if most nodes have such a disk. Check what else uses the disk, and whether it is throttled",
        )
    if node.number("host_journal_writes") < ENOUGH:
        return
    middle = node.number("host_journal_p50_usec")
    worst = node.number("host_journal_p99_usec")
    timeout_us = 1000 * int(node.config.get("raft.election_timeout_ms", 0))
    if timeout_us and worst > timeout_us:
        yield trouble(
            "disk speed", f"{node.id}: 1 % of the disk writes take {worst / 1e6:.1f} s or more, longer than the election "
            "timeout. Find out what else uses the disk",
        )  # fmt: skip
    elif worst > SLOW_US:
        yield warning(
            "disk speed",
            f"{node.id}: 1 % of the disk writes take {worst / 1000:.0f} ms or more. Find out what else uses the disk",
        )
    if middle < QUICK_US and node.info.get("host_disk_filesystem") not in IN_MEMORY:
        yield quick(node.id, middle)


def quick(place: str, us: float) -> Finding:
    """Return a warning about flushes that are too fast for a disk without a protected cache."""
    return warning(
        "disk speed", f"{place}: fsync takes only {us:.0f} µs. That is safe if the disk's cache is protected by "
        "capacitors or a battery. Otherwise the disk ignores fsync, as a virtual disk with cache=unsafe does, and a "
        "power cut may lose acknowledged writes",
    )  # fmt: skip


def _disk_space(node: NodeStatus) -> Iterator[Finding]:
    """Warn when a node is close to refusing writes for lack of disk space.

    The check uses the node's own figure for the space left. The disk's free space alone would mislead,
    because the node reuses free pages inside its files, which never shrink.
    """
    free = node.number("host_disk_free")
    whole = node.number("host_disk_total")
    if free < 0 or node.lacks_disk_space:
        return
    spare = node.number("ironkv_disk_bytes_spare")
    if spare < 0.1 * whole:
        yield warning(
            "disk space",
            f"{node.id} has {size(free)} of free disk space, and will reject commands that add data after "
            f"another {size(spare)}. Free up space, or enlarge the disk",
        )


def _reserve(node: NodeStatus) -> int:
    """Return the bytes that the node keeps free. On a small disk this is less than `disk.reserve`."""
    return max(node.number("host_disk_reserve"), 0)


def _kernel(node: NodeStatus) -> Iterator[Finding]:
    """Warn about kernel settings that can make allocations fail, pause the node, or drop connections.

    Redis has further warnings about overcommit and huge pages, because it forks for snapshots. IronKV does
    not fork for snapshots, so it does not need those warnings.
    """
    if node.info.get("host_overcommit_memory") == "2":
        yield warning(
            "kernel",
            f"{node.id}: vm.overcommit_memory is 2, so allocations can fail while memory is free. Set it to 0 or 1",
        )
    if node.info.get("host_thp") == "always" and node.info.get("host_thp_defrag") == "always":
        yield warning(
            "kernel",
            f"{node.id}: the kernel pauses processes to create huge pages. Set transparent_hugepage/defrag to madvise",
        )
    backlog = node.number("host_somaxconn")
    if 0 <= backlog < BACKLOG:
        yield warning(
            "kernel",
            f"{node.id}: net.core.somaxconn is {backlog}, so connections may be dropped when many clients connect at once. Set it "
            "to 4096",
        )


def _loop(node: NodeStatus) -> Iterator[Finding]:
    late = node.number("host_loop_late_p99_usec")
    if (percent := node.number("host_stalled_percent")) > 0:
        yield warning(
            "event loop",
            f"{node.id} is stalled for {percent} % of the time without using the CPU. Look for swapping, blocking "
            "writes to the log file, or CPU steal by the hypervisor. A stalled leader hands over to a follower "
            "after about 10 s, unless no follower is healthy or an operator has chosen this leader",
        )
    elif late > LATE_US and node.number("host_loop_samples") >= ENOUGH_SAMPLES:
        yield warning(
            "event loop",
            f"{node.id}'s event loop is often blocked for {late / 1000:.0f} ms or more. Look for slow commands (SLOWLOG GET) or a "
            "shortage of CPU",
        )
    elif (stalls := node.number("recent_stalls")) > STALLS_MAX:  # a long stall is only one sample of many
        yield warning(
            "event loop",
            f"{node.id}'s event loop was blocked for half a second or more {stalls:,} times {RECENTLY}. Look for "
            "slow commands (SLOWLOG GET), swapping or pauses of the virtual machine",
        )


CHECKS: Final[dict[str, Callable[[NodeStatus], Iterator[Finding]]]] = {
    "limits": _limits,
    "memory": _memory,
    "disk": _disk,
    "disk speed": _speed,
    "disk space": _disk_space,
    "kernel": _kernel,
    "event loop": _loop,
}
