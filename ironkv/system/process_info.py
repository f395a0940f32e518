"""Processes as the system reports them: their command lines, and which one listens on a port."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

PROC = Path("/proc")
IS_LINUX = Path("/proc/self/stat").exists()
_TCP_LISTEN = "0A"


def command_line(pid: int) -> str:
    """Return the command line of a process; empty if it is unknown."""
    if IS_LINUX:
        with contextlib.suppress(OSError):
            words = (PROC / str(pid) / "cmdline").read_bytes().split(b"\0")
            return " ".join(w.decode("utf-8", "replace") for w in words if w)
        return ""
    return output_of("ps", "-o", "command=", "-p", str(pid))


def port_owner(port: int) -> str:
    """Describe the process that listens on a local TCP port, as in `pid 4711 (redis-server *:6379)`.

    If no such process is visible, return a text that says it probably belongs to another user or container.
    """
    pids = sorted(set(listening_pids(port)))
    if pids:
        return ", ".join(f"pid {pid} ({command_line(pid) or 'unknown command'})" for pid in pids)
    return "a process of another user or container (try as root: ss -ltnp)"


def listening_pids(port: int) -> Iterator[int]:
    """Yield the visible processes that listen on a local TCP port. A process may appear more than once."""
    if not IS_LINUX:
        for word in output_of("lsof", "-nP", "-t", f"-iTCP:{port}", "-sTCP:LISTEN").split():
            yield int(word)
        return
    sockets = {f"socket:[{inode}]" for inode in _listening_inodes(port)}
    if not sockets:
        return
    for process in PROC.iterdir():
        if not process.name.isdigit():
            continue
        with contextlib.suppress(OSError):
            for descriptor in (process / "fd").iterdir():
                with contextlib.suppress(OSError):
                    if str(descriptor.readlink()) in sockets:
                        yield int(process.name)


def _listening_inodes(port: int) -> Iterator[str]:
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):
            for row in (PROC / "net" / table).read_text().splitlines()[1:]:
                fields = row.split()
                local = fields[1]
                state = fields[3]
                inode = fields[9]
                if state == _TCP_LISTEN and int(local.rpartition(":")[2], 16) == port:
                    yield inode


def output_of(*command: str) -> str:
    """Return what a command prints; empty if it is not installed.

    The command gets none of the user's time zone, language and terminal width. `ps` would otherwise print
    another start time for the same process, which would then be taken for a different one.
    """
    program = shutil.which(command[0]) or shutil.which(command[0], path=os.defpath)
    if program is None:
        return ""
    environment = {"LC_ALL": "C", "TZ": "UTC"}
    done = subprocess.run([program, *command[1:]], env=environment, capture_output=True, check=False)
    return done.stdout.decode(errors="replace").strip()
