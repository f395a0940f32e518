"""Proxy processes that replace each other, with or without the sockets of systemd."""

import contextlib
import signal
import socket
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ironkv.admin.local.cluster import TIMEOUT
from ironkv.admin.local.processes import Process
from ironkv.testing import Server, free_ports, surroundings
from tests.health.observers import tool

AS_SYSTEMD = """
import fcntl, os, sys
passed = [fcntl.fcntl(int(each), fcntl.F_DUPFD_CLOEXEC, 100) for each in sys.argv[1].split()]
for number, each in enumerate(passed, 3):
    os.dup2(each, number)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(passed)))
os.execv(sys.argv[2], sys.argv[2:])
"""


class Proxies:
    """One proxy after the other, with the same ports. It also plays the part of systemd."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.server = stack.enter_context(Server(parent=directory))
        self.port, self.http_port = free_ports(2)
        self.path = directory / "s"
        self._stack = stack
        self._manager = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self._manager.bind(str(directory / "notify"))
        self._manager.settimeout(TIMEOUT)
        self.stored: dict[str, socket.socket] = {}

    def start(self, *more: str, before: Sequence[str] = (), **variables: str) -> subprocess.Popen[bytes]:
        words = [sys.executable, "-m", "ironkv.cli", "proxy", "--bind=127.0.0.1", f"--port={self.port}"]
        words += [f"--unixsocket={self.path}", f"--http-port={self.http_port}", *more]
        stored = [each.fileno() for each in self.stored.values()]
        child = subprocess.Popen([*before, *words], env={**surroundings(), **variables}, pass_fds=stored)
        self._stack.callback(child.wait)
        self._stack.callback(child.kill)
        return child

    def replace(self) -> subprocess.Popen[bytes]:
        return self.start("--replace", self.server.address)

    def start_as_service(self, *more: str) -> subprocess.Popen[bytes]:
        """Start a proxy with the stored sockets, and follow its notifications until it is ready."""
        before = [
            sys.executable,
            "-c",
            AS_SYSTEMD,
            " ".join(str(each.fileno()) for each in self.stored.values()),
        ]
        child = self.start(
            *more, self.server.address, before=before, NOTIFY_SOCKET=self._manager.getsockname()
        )
        while True:
            text, descriptors, _, _ = socket.recv_fds(self._manager, 1000, 1)
            state = dict(line.split("=") for line in text.decode().splitlines())
            if "READY" in state:
                return child
            if "FDSTORE" in state:
                self.stored[state["FDNAME"]] = self._stack.enter_context(socket.socket(fileno=descriptors[0]))
            if "FDSTOREREMOVE" in state:
                self.stored.pop(state["FDNAME"]).close()

    def reload(self, main: int, *more: str) -> tuple[int, int]:
        """Run the unit's ExecReload. Return its exit status, and the id of the service's main process."""
        variables = {"NOTIFY_SOCKET": self._manager.getsockname(), "MAINPID": str(main)}
        status = self.start("--replace", *(more or [self.server.address]), **variables).wait(TIMEOUT)
        self._manager.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while text := self._manager.recv(1000).decode():
                assert text != "STOPPING=1"
                if text.startswith("MAINPID="):
                    main = int(text.removeprefix("MAINPID="))
                    process = Process.seen(main)
                    assert process is not None
                    self._stack.callback(process.send, signal.SIGKILL)
        return status, main

    def listed(self) -> list[dict[str, object]]:
        return list(tool("status", self.server)[1]["proxies"])

    def connect(self, *, unix: bool = False) -> socket.socket:
        if not unix:
            return socket.create_connection(("127.0.0.1", self.port), TIMEOUT)
        sock = socket.socket(socket.AF_UNIX)
        sock.connect(str(self.path))
        sock.settimeout(TIMEOUT)
        return sock

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Use all ports. A refused or reset connection fails, as does an unanswered write."""
        ended = threading.Event()

        def repeat(attempt: Callable[[], int]) -> int:
            replies = attempt()
            while not ended.wait(0.005):
                replies += attempt()
            return replies + attempt()

        def one_request(*, unix: bool) -> int:
            with self.connect(unix=unix) as sock, sock.makefile("rb") as replies:
                sock.sendall(b"INCR n\r\n")
                assert replies.readline().startswith(b":")
            return 1

        def pipeline() -> int:
            """Keep requests in flight, until the proxy closes the connection."""
            count = 0
            with self.connect() as sock, sock.makefile("rb") as replies:
                sock.sendall(b"INCR n\r\n" * 5)
                while line := replies.readline():
                    assert line.startswith(b":")
                    count += 1
                    if not ended.wait(0.002):
                        sock.sendall(b"INCR n\r\n")
                    else:
                        sock.shutdown(socket.SHUT_WR)
                        return count + len(replies.readlines())
            return count

        def probe() -> int:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.http_port}/livez", timeout=TIMEOUT):
                return 0

        attempts = [lambda: one_request(unix=False), lambda: one_request(unix=True), pipeline, probe]
        with ThreadPoolExecutor(len(attempts)) as pool:
            running = [pool.submit(repeat, each) for each in attempts]
            try:
                yield
            finally:
                ended.set()
        with self.server.connect() as client:
            assert client.call("GET", "n") == b"%d" % sum(each.result() for each in running)


@pytest.fixture
def proxies(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxies]:
    with contextlib.ExitStack() as stack:
        yield Proxies(tmp_path_factory.mktemp("p"), stack)  # the path of a Unix socket must be short
