"""Fork server: starts nodes from a process that has already imported their modules.

Imports take most of the CPU time of a node's start, and the tests start hundreds of nodes. Such a node
is a process like any other, with its own session, environment, directory and files, and runs the same command
line.

Each test process has `SERVERS` fork servers. Strings hash differently in each, so not all nodes of a cluster
iterate over sets in the same order. When the test process exits, a fork server kills its nodes and exits.
"""

import atexit
import contextlib
import gc
import itertools
import json
import os
import runpy
import select
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import IO, Any

from ironkv.testing import Node, surroundings

ROOT = Path(__file__).resolve().parents[1]
SERVERS = 2
NUMBER = struct.Struct("i")
REQUEST_BYTES = 1 << 17
AT_START = ("PYTHON", "LD_", "MALLOC_", "LC_", "LANG", "TZ")
"""Prefixes of the variables that take effect when a process starts. A fork server cannot change them."""
PROGRAM = """
import importlib, sys
from tests import fork_server
fork_server.install()
sys.exit(importlib.import_module(sys.argv[1]).main(sys.argv[2:]))
"""
"""Code for `python -c MODULE ARGUMENT…`: runs the module's `main`, whose nodes come from fork servers."""
_turns = itertools.cycle(range(SERVERS))
_launch = Node._launch


def install() -> None:
    """Let fork servers start the nodes of this process."""
    if sys.platform == "linux":  # other systems have no local sockets of the type SOCK_SEQPACKET
        Node._launch = _fork_or_launch  # type: ignore[method-assign]


def _fork_or_launch(node: Node, words: Sequence[str], log: IO[bytes]) -> Any:
    requests, own = _server(next(_turns))
    environment = os.environ if node.environment is None else node.environment
    if tuple(words[:2]) == (sys.executable, "-m") and _at_start(environment) == _at_start(own):
        return ForkedProcess(requests, words[2:], environment, node.directory, log)
    return _launch(node, words, log)


def _at_start(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith(AT_START)}


@cache
def _server(_: int) -> tuple[socket.socket, Mapping[str, str]]:
    """Start a fork server. Return the socket for requests, and its environment."""
    requests, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    environment = surroundings()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.fork_server"],
            cwd=ROOT, env=environment, stdin=theirs, start_new_session=True,
        )  # fmt: skip
    atexit.register(requests.close)
    atexit.register(process.wait)
    atexit.register(requests.shutdown, socket.SHUT_RDWR)  # runs first, and tells the server to end
    return requests, environment


class ForkedProcess:
    """A process that a fork server started. It has the methods of `subprocess.Popen` that `Node` uses."""

    def __init__(
        self,
        requests: socket.socket,
        words: Sequence[str],
        environment: Mapping[str, str],
        directory: Path,
        log: IO[bytes],
    ) -> None:
        self._words = words
        self._status: int | None = None
        reading, writing = os.pipe()
        self._report = open(reading, "rb", buffering=0)  # noqa: SIM115
        request = json.dumps([[*words], {**environment}, str(directory)])
        with open(writing, "wb") as report:
            socket.send_fds(requests, [request.encode()], [log.fileno(), report.fileno()])
        self.pid = self._number()

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.wait(0)
        return None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the end, and return the exit status. Raises subprocess.TimeoutExpired."""
        if self._status is None:
            ended = select.poll()
            ended.register(self._report, select.POLLIN)
            if not ended.poll(None if timeout is None else 1000 * timeout):
                raise subprocess.TimeoutExpired(self._words, timeout or 0)
            self._status = self._number()
            self._report.close()
        return self._status

    def _number(self) -> int:
        number: int = NUMBER.unpack(self._report.read(NUMBER.size))[0]
        return number


def serve(requests: socket.socket) -> list[str]:
    """Fork a process for each request, and report its exit status when it ends.

    Returns only in the new processes: the words of the command line after `-m`.
    """
    reports: dict[int, int] = {}  # the pipe for reports, by pid
    # A pidfd would be simpler than the signal, but the Python of conda-forge has no `os.pidfd_open`.
    signals, wakeup = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wakeup)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while True:
        ready, _, _ = select.select([signals, requests], [], [])
        if signals in ready:
            os.read(signals, 4096)
            _report_ended(reports)
            continue
        request, files, _, _ = socket.recv_fds(requests, REQUEST_BYTES, 2)
        if not request:
            for pid in reports:
                os.kill(pid, signal.SIGKILL)
            os._exit(0)
        log, report = files
        if not (pid := os.fork()):
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            requests.detach()
            return _enter(log, report, *json.loads(request))
        os.close(log)
        reports[pid] = report


def _report_ended(reports: dict[int, int]) -> None:
    """Send the exit status of each process that has ended, and remove it from `reports`."""
    for pid in [*reports]:
        ended, status = os.waitpid(pid, os.WNOHANG)
        if ended:
            with contextlib.suppress(BrokenPipeError), open(reports.pop(pid), "wb") as pipe:
                pipe.write(NUMBER.pack(os.waitstatus_to_exitcode(status)))


def _enter(log: int, report: int, words: list[str], environment: dict[str, str], directory: str) -> list[str]:
    """Give this process the surroundings that `subprocess.Popen` would give it, and report its pid."""
    os.setsid()
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.write(report, NUMBER.pack(os.getpid()))
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    return words


def main() -> None:
    import ironkv.node.node
    import ironkv.web.node_adapter  # noqa: F401

    gc.collect()
    gc.freeze()
    module, *sys.argv[1:] = serve(socket.socket(fileno=0))
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
