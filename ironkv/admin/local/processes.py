"""Process identity, and whether a port is free.

The system reuses pids, so a pid alone does not identify a process. The pid file also contains the start time,
and a process gets a signal only if both still match.
"""

import contextlib
import errno
import os
import signal
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ironkv.system.process_info import IS_LINUX, PROC, output_of


@dataclass(frozen=True, slots=True)
class Process:
    """A process, identified by its pid and its start time."""

    pid: int
    born: str

    @classmethod
    def seen(cls, pid: int) -> Process | None:
        """Return the process that has this pid now; None if it has exited or is a zombie."""
        born = _born(pid)
        return None if born is None else cls(pid, born)

    def is_alive(self) -> bool:
        return _born(self.pid) == self.born

    def send(self, number: signal.Signals) -> bool:
        """Send a signal to this process. Return False if it has exited."""
        with contextlib.suppress(ProcessLookupError), _open_pidfd(self.pid) as descriptor:
            if not self.is_alive():
                return False
            if descriptor is None or not hasattr(signal, "pidfd_send_signal"):
                os.kill(self.pid, number)
            else:
                signal.pidfd_send_signal(descriptor, number)
            return True
        return False

    def wait_gone(self, timeout: float) -> bool:
        """Wait until the process has exited. Return False if it still runs after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while self.is_alive():
            if time.monotonic() > deadline:
                return False
            time.sleep(0.01)
        return True

    def save(self, path: Path) -> None:
        """Write the pid file atomically."""
        draft = path.with_name(path.name + ".new")
        draft.write_text(f"{self.pid}\n{self.born}\n")
        draft.replace(path)

    @classmethod
    def load(cls, path: Path) -> Process | None:
        """Return the process of a pid file; None if it does not run."""
        try:
            pid, born = path.read_text().splitlines()[:2]
            process = cls(int(pid), born)
        except OSError, ValueError:
            return None
        return process if process.is_alive() else None


def port_is_free(host: str, port: int) -> bool:
    """Check whether a server could listen on this address now. Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        # Servers set this option, too: connections in TIME_WAIT then do not block the port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
            probe.listen(1)
        except OSError as error:
            if error.errno in (errno.EADDRINUSE, errno.EACCES):
                return False
            raise
    return True


@contextlib.contextmanager
def _open_pidfd(pid: int) -> Iterator[int | None]:
    """Open a pidfd, so that a signal cannot reach a later process with the same pid.

    Yields None where the system has no pidfd. Raises ProcessLookupError.
    """
    try:
        descriptor = os.pidfd_open(pid)
    except (AttributeError, OSError) as error:
        if isinstance(error, ProcessLookupError):
            raise
        yield None
        return
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _born(pid: int) -> str | None:
    """Return the start time of the process `pid`, or None if that process has exited or does not exist.

    The result is an opaque string, which tells the process from a later one with the same pid.
    """
    if not IS_LINUX:
        state_and_start = output_of("ps", "-o", "state=,lstart=", "-p", str(pid)).split(maxsplit=1)
        if len(state_and_start) < 2 or state_and_start[0].startswith("Z"):
            return None
        return state_and_start[1].strip()
    try:
        stat = (PROC / str(pid) / "stat").read_text(errors="replace")
    except OSError:
        return None
    # The command in parentheses may contain spaces and parentheses; the fields after it do not.
    fields = stat.rpartition(")")[2].split()
    state = fields[0]
    start_ticks = fields[19]
    if state in "ZXx":
        return None
    boot = (PROC / "sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{start_ticks}"
