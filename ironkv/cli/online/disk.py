"""Disk benchmark on this machine: the latency of a flush, and whether flushes are plausible."""

import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.admin.diagnosis.findings import Finding, fine, trouble, warning
from ironkv.admin.diagnosis.host_checks import IN_MEMORY, filesystem, quick
from ironkv.storage.disk_space import mount
from ironkv.storage.flush import flush

FLUSHES: Final = 200
LONGEST_S: Final = 10.0
QUICK_US: Final = 30
"""Microseconds below which a flush of 4 KiB cannot have reached a medium that survives a power cut."""
SLOW_US: Final = 20_000
VERY_SLOW_US: Final = 100_000


class Flushes(NamedTuple):
    """Latency in microseconds of writing 4 KiB with a flush."""

    median: float
    p99: float
    worst: float


def judge(directory: Path) -> Iterator[Finding]:
    """Measure the disk of a directory and yield findings. Raises OSError if the directory is not writable."""
    on = mount(directory)
    yield from filesystem(str(directory), on.kind, on.options)
    took = measure(directory)
    shown = f"writing 4 KiB with fsync: median {took.median / 1000:.2f} ms, p99 {took.p99 / 1000:.2f} ms, worst {took.worst / 1000:.1f} ms"
    label = f"{directory} ({on.kind})"
    if took.p99 > VERY_SLOW_US:
        yield trouble(
            "this disk",
            f"{label}: {shown}. Writes wait that long, and the leader will change often. Use a faster disk",
        )
    elif took.p99 > SLOW_US:
        yield warning(
            "this disk",
            f"{label}: {shown}. Raise raft.election_timeout_ms, or find out what else uses the disk",
        )
    else:
        yield fine("this disk", f"{label}: {shown}")
    if took.median < QUICK_US and on.kind not in IN_MEMORY:
        yield quick(str(directory), took.median)
    if cache := write_cache(directory):
        yield fine(
            "this disk",
            f"the cache mode is {cache}"
            + (
                ", so each fsync must empty the cache of the disk. No action is needed"
                if cache == "write back"
                else ""
            ),
        )


def measure(directory: Path) -> Flushes:
    """Measure small writes with a flush each, like those of the journal."""
    took: list[float] = []
    give_up = time.monotonic() + LONGEST_S
    with tempfile.TemporaryFile(dir=directory, prefix="ironkv-doctor-", buffering=0) as file:
        for _ in range(FLUSHES):
            file.write(b"\xa5" * 4096)
            began = time.perf_counter()
            flush(file.fileno())
            took.append((time.perf_counter() - began) * 1e6)
            if time.monotonic() > give_up:
                break
    took.sort()
    return Flushes(took[len(took) // 2], took[int(len(took) * 0.99)], took[-1])


def write_cache(directory: Path) -> str:
    """Return the kernel's cache mode of the device: `write back` or `write through`; empty if unknown."""
    device = os.stat(directory).st_dev
    block = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    for device_folder in (block, block.parent):  # a partition shares the queue of its disk
        try:
            return (device_folder / "queue" / "write_cache").read_text().strip()
        except OSError:
            continue
    return ""
