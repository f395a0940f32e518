"""A real Redis or Valkey as the source of a migration."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import free_ports, wait_for
from tests.programs import REDIS, REDIS_7_0, VALKEY, Installation, Release

PASSWORD = "the source's secret"
SERVERS = (REDIS, VALKEY, REDIS_7_0)
"""Servers from which and to which data must move."""


class SourceServer:
    """A redis-server with a password and a config file."""

    def __init__(self, installation: Installation, port: int, directory: Path) -> None:
        self.port = port
        self.directory = directory
        self.installation = installation
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, *options: str) -> None:
        """Start the server with its config file and further options."""
        self._process = subprocess.Popen(
            [self.installation.program("server"), str(self.directory / "redis.conf"), *options],
            stdout=subprocess.DEVNULL,
            stdin=subprocess.DEVNULL,
        )
        wait_for(self.is_ready, "the redis-server answers", 20)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def connect(self) -> Client:
        client = Client("127.0.0.1", self.port, 20.0)
        client.authenticate(PASSWORD)
        return client

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError, ErrorReply), self.connect() as client:
            return client.call("PING") == "PONG"
        return False


@contextlib.contextmanager
def running_source(path: Path, *options: str, wanted: Release = REDIS) -> Iterator[SourceServer]:
    """Run a server in `path` during the block, or skip the test if it is not installed."""
    installation = wanted.require()
    path.mkdir(exist_ok=True)
    (path / "redis.conf").touch()
    (port,) = free_ports(1)
    settings = {
        "port": str(port), "bind": "127.0.0.1", "save": "", "appendonly": "no", "dir": str(path),
        "requirepass": PASSWORD, "repl-backlog-size": "64mb", "repl-diskless-sync-delay": "0",
    }  # fmt: skip
    source = SourceServer(installation, port, path)
    try:
        source.start(*(word for name, value in settings.items() for word in (f"--{name}", value)), *options)
        yield source
    finally:
        source.kill()
