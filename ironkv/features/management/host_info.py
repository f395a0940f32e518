"""Host info: limits, memory, disk and clock of this machine, as the operating system reports them.

This module only collects facts. `ironkv doctor` evaluates them for all nodes. A value that the system
does not report is left out.
"""

import contextlib
import hashlib
import os
import re
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ironkv.storage.disk_space import mount
from ironkv.system import clock
from ironkv.system.cgroups import process_limit
from ironkv.system.log_output import log_status

THP: Final = Path("/sys/kernel/mm/transparent_hugepage")


def host_info(data_dir: Path) -> dict[str, object]:
    """Return the facts by name. Sizes are in bytes; times in microseconds end with `_usec`."""
    return dict([*_clock(), *_limits(), *_memory(), *_network(), *_disk(data_dir), *_log()])


def fingerprint(secret: bytes) -> str:
    """Return a hash of `secret` in four hex digits, or `none` if the secret is empty.

    `ironkv doctor` compares these hashes to find nodes that are configured with different secrets. The hash
    is too short to help an attacker guess the secret.
    """
    return hashlib.blake2b(secret, digest_size=2, person=b"ironkv doctor").hexdigest() if secret else "none"


Facts = Iterator[tuple[str, object]]


def _clock() -> Facts:
    yield "clock_usec", int(clock.wall_s() * 1e6)
    yield "clock_source", clock.source()
    yield "clock_may_stop", int(clock.may_stop())
    yield "cores", len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _limits() -> Facts:
    for name, which in (("open_files", resource.RLIMIT_NOFILE), ("address_space", resource.RLIMIT_AS)):
        soft, _ = resource.getrlimit(which)
        if soft != resource.RLIM_INFINITY:
            yield name, soft


def _memory() -> Facts:
    if limit := process_limit():
        yield "memory_limit", limit
    status = _read("/proc/self/status")
    for name, field in (("memory_anonymous", "RssAnon"), ("memory_swapped", "VmSwap")):
        if found := re.search(rf"^{field}:\s+(\d+) kB", status, re.MULTILINE):
            yield name, int(found[1]) * 1024
    if text := _read("/proc/sys/vm/overcommit_memory"):
        yield "overcommit_memory", text
    for name, file in (("thp", "enabled"), ("thp_defrag", "defrag")):
        if chosen := re.search(r"\[(.+?)\]", _read(THP / file)):
            yield name, chosen[1]


def _network() -> Facts:
    if text := _read("/proc/sys/net/core/somaxconn"):
        yield "somaxconn", text


def _disk(directory: Path) -> Facts:
    on = mount(directory)
    if str(absolute := directory.absolute()).isprintable():  # a line break would end the INFO field
        yield "data_dir", absolute
    yield "disk_filesystem", on.kind
    yield "disk_options", on.options
    with contextlib.suppress(OSError):
        space = os.statvfs(directory)
        yield "disk_total", space.f_blocks * space.f_frsize
        yield "disk_free", space.f_bavail * space.f_frsize


def _log() -> Facts:
    status = log_status()
    yield "log_lost_lines", status.lost_lines
    yield "log_error", " ".join(status.error.split())


def _read(path: str | Path) -> str:
    try:
        return Path(path).read_text(errors="replace").strip()  # /proc/self/status has the name of the process
    except OSError:
        return ""
