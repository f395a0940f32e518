"""A small helper process that kills a test run's nodes and deletes their directories if the run is killed.

The nodes run in the watchdog's process group. The watchdog reads from a pipe whose other end belongs to the
test process. When the test process dies, the kernel closes the pipe, and the watchdog kills the whole group.
That also reaches nodes that are paused or still starting. Linux's PR_SET_PDEATHSIG would not do: it is not
portable, and it fires as soon as the *thread* that started a node exits.

The watchdog runs this file as a script, so the file imports only the standard library.
"""

import atexit
import contextlib
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterable
from typing import Final

END_S: Final = 0.5
"""Maximum seconds to wait for killed nodes. They may stay as zombies, if no process collects them."""
_watchdogs: list[_Watchdog] = []


def guard(directory: str) -> int:
    """Register a directory for deletion at exit, and return the process group that its nodes must join."""
    if _watchdogs:
        with contextlib.suppress(BrokenPipeError):  # the watchdog itself was killed
            return _watchdogs[-1].guard(directory)
    watchdog = _Watchdog()
    _watchdogs.append(watchdog)
    return watchdog.guard(directory)


class _Watchdog:
    """The watchdog, as the test process sees it."""

    def __init__(self) -> None:
        reading, self.pipe = os.pipe()
        self._directories: list[str] = []
        # Without the test's output: a program that reads that output to its end must not wait for this one.
        files = [
            (os.POSIX_SPAWN_DUP2, reading, 0),
            (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        # The kernel sends SIGHUP to a process group with a paused node when the group loses its parent.
        self._pid = os.posix_spawn(
            sys.executable, [sys.executable, "-I", "-S", __file__], os.environ,
            file_actions=files, setpgroup=0, setsigmask=(signal.SIGHUP, signal.SIGINT, signal.SIGTERM),
        )  # fmt: skip
        os.close(reading)

    def guard(self, directory: str) -> int:
        self._directories.append(os.path.abspath(directory))
        os.write(self.pipe, os.fsencode(self._directories[-1]) + b"\0")
        return self._pid

    def finish(self) -> None:
        """Do the watchdog's work here, so that nothing outlives a process that exits normally."""
        with contextlib.suppress(OSError):
            os.killpg(self._pid, signal.SIGKILL)
            while True:
                os.waitpid(-self._pid, 0)
        _delete(self._directories)


def _delete(directories: Iterable[str]) -> None:
    for directory in directories:
        shutil.rmtree(directory, ignore_errors=True)


def _finish_all() -> None:
    while _watchdogs:
        _watchdogs.pop().finish()


def _forget_all() -> None:
    """Close the pipes in a forked test process, which must neither kill the nodes nor keep them alive."""
    while _watchdogs:
        os.close(_watchdogs.pop().pipe)


def _watch() -> None:
    directories = [os.fsdecode(each) for each in sys.stdin.buffer.read().split(b"\0")[:-1]]
    group = os.getpid()
    if os.fork():
        os.wait()
        return
    os.setsid()  # a process group's leader cannot do this, and so could not survive the signal
    deadline = time.monotonic() + END_S
    with contextlib.suppress(OSError):
        while time.monotonic() < deadline:
            os.killpg(group, signal.SIGKILL)
            time.sleep(0.02)
    _delete(directories)


if __name__ == "__main__":
    _watch()
else:
    atexit.register(_finish_all)
    os.register_at_fork(after_in_child=_forget_all)
