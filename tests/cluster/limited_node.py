"""Node on a system that lacks features: `python -m tests.cluster.limited_node FEATURE,FEATURE ARGUMENT…`.

The features are taken away before IronKV is imported. A name with a dot is an attribute of a module.
`memory=MB` limits the memory, and `turns` records how long the event loop is busy at a time.
"""

import asyncio
import ctypes
import errno
import fcntl
import importlib
import os
import resource
import sys
import sysconfig
import time
from collections.abc import Awaitable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

CONDA_FORGE = "os.RWF_DSYNC,os.copy_file_range,os.memfd_create,os.pidfd_open,signal.pidfd_send_signal"
"""Features that the Python of conda-forge lacks."""
MACOS = (
    f"{CONDA_FORGE},/proc,/sys,os.eventfd,os.O_DIRECT,os.fdatasync,os.sched_getaffinity,os.pwritev,"
    "os.posix_fadvise,os.posix_fallocate,resource.prlimit,resource.RUSAGE_THREAD,time.CLOCK_BOOTTIME,"
    "time.pthread_getcpuclockid,socket.SO_PEERCRED,socket.TCP_KEEPIDLE,socket.TCP_USER_TIMEOUT,linux"
)
"""Features that macOS lacks."""
F_FULLFSYNC = 51
FULL_FLUSHES = "full-flushes"
"""File that gets the inode of each file whose flush would have emptied the drive's cache on macOS."""
TURNS = "turns"
"""File that gets the seconds of processor time of each turn of the event loop that takes `LONG_TURN_S`."""
LONG_TURN_S = 0.02


def hide(*prefixes: str) -> None:
    """Let files with these prefixes be missing."""

    def audit(event: str, arguments: tuple[object, ...]) -> None:
        if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(prefixes):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])

    real_exists = Path.exists

    def exists(path: Path) -> bool:  # stat(2) has no audit event
        return not str(path).startswith(prefixes) and real_exists(path)

    sys.addaudithook(audit)
    Path.exists = exists  # type: ignore[method-assign, assignment]


def refuse_direct_io() -> None:
    """Refuse O_DIRECT, as some file systems do."""

    def audit(event: str, arguments: tuple[object, ...]) -> None:
        if event == "open" and isinstance(arguments[2], int) and arguments[2] & os.O_DIRECT:
            raise OSError(errno.EINVAL, "Invalid argument")

    sys.addaudithook(audit)


def refuse_system_calls() -> None:
    """Let syscall(2) fail, as io_setup does in a kernel without asynchronous I/O, or under seccomp."""

    def syscall(*arguments: object) -> int:
        ctypes.set_errno(errno.ENOSYS)
        return -1

    ctypes.CDLL.syscall = staticmethod(syscall)  # type: ignore[attr-defined]


def imitate_macos() -> None:
    """Add what macOS has instead of Linux's features, and count memory in its unit."""
    # These must see the true system, because they would load parts of macOS.
    for name in ("uvloop", "urllib.request", "ctypes.util"):
        importlib.import_module(name)
    sysconfig.get_config_vars()
    # Linux refuses the option SO_NWRITE, and the sockets of uvloop cannot be patched to imitate it.
    importlib.import_module("ironkv.system.hangup")

    def audit(event: str, arguments: tuple[object, ...]) -> None:
        if event == "ctypes.dlsym" and arguments[1] in ("malloc_trim", "mallinfo2", "mallopt", "prctl"):
            raise AttributeError(f"{arguments[1]}: symbol not found")

    sys.addaudithook(audit)
    real_fcntl = fcntl.fcntl
    real_usage = resource.getrusage

    def control(fd: int, command: int, *more: Any) -> object:
        if command != F_FULLFSYNC:
            return real_fcntl(fd, command, *more)
        os.fsync(fd)
        with open(FULL_FLUSHES, "a") as file:
            return file.write(f"{os.fstat(fd).st_ino}\n")

    def usage(who: int) -> SimpleNamespace:
        real = real_usage(who)
        fields = {name: getattr(real, name) for name in dir(real) if name.startswith("ru_")}
        return SimpleNamespace(**fields | {"ru_maxrss": 1024 * real.ru_maxrss})

    vars(fcntl).update(F_FULLFSYNC=F_FULLFSYNC, fcntl=control)
    vars(resource).update(getrusage=usage)
    vars(os).update(process_cpu_count=os.cpu_count)
    vars(sys).update(platform="darwin")


def record_turns() -> None:
    """Append long turns to `TURNS`. Unlike the time on a clock, processor time ignores other processes."""
    import uvloop

    run = uvloop.run

    def tick(before_s: float) -> None:
        if (took_s := time.thread_time() - before_s) >= LONG_TURN_S:
            with open(TURNS, "a") as file:
                print(f"{took_s:.3f}", file=file)
        asyncio.get_running_loop().call_later(LONG_TURN_S / 2, tick, time.thread_time())

    async def with_ticks(main: Awaitable[Any]) -> Any:
        tick(time.thread_time())
        return await main

    vars(uvloop).update(run=lambda main: run(with_ticks(main)))


def take_away(feature: str) -> None:
    match feature:
        case "direct-io":
            refuse_direct_io()
        case "asynchronous-io":
            refuse_system_calls()
        case "linux":
            imitate_macos()
        case "turns":
            record_turns()
        case _ if feature.startswith("memory="):
            limit = int(feature.removeprefix("memory=")) << 20
            resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
        case _ if feature.startswith("/"):
            hide(feature)
        case _:
            module, name = feature.split(".")
            vars(importlib.import_module(module)).pop(name, None)


if __name__ == "__main__":
    for each in sys.argv.pop(1).split(","):
        take_away(each)
    from ironkv.__main__ import main

    main()
