"""Compared servers: starts redis-server, and fills a server with the keys of redis-benchmark."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import free_ports, wait_for

IRONKV = "ironkv"
REDIS_ALWAYS = "redis-always"
TITLES = {
    IRONKV: "IronKV, 3 nodes",
    REDIS_ALWAYS: "redis, appendfsync always",
}

KEYS = 100_000
VALUE_BYTES = 64
_PRELOAD_CHUNK = 1_000
FSYNC_ALWAYS = ("--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0")
"""Options of a durable Redis. It does not rewrite its log, which would add a process to the measurement."""
_BUILT = Path(__file__).resolve().parents[1] / "build" / "redis" / "bin"
"""Directory of the Redis that the tests compare with. Distributions often have an older one."""


class Redis:
    def __init__(self, port: int, process: int) -> None:
        self._port = port
        self.process = process

    def port(self) -> int:
        return self._port


@contextlib.contextmanager
def redis(parent: Path, *options: str) -> Iterator[Redis]:
    """Run a redis-server on a free port, in its own directory."""
    directory = Path(tempfile.mkdtemp(prefix="redis-", dir=parent))
    (port,) = free_ports(1)
    command = [
        server_program(),
        "--port",
        str(port),
        "--bind",
        "127.0.0.1",
        "--dir",
        str(directory),
        "--save",
        "",
        *options,
    ]
    with (directory / "redis.log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
    try:
        wait_for(lambda: _answers(port), f"redis-server on port {port}")
        yield Redis(port, process.pid)
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(directory, ignore_errors=True)


def server_program() -> str:
    """Return the path of redis-server. Ends this program if it is missing."""
    program = shutil.which("redis-server", path=_BUILT) or shutil.which("redis-server")
    if program is None:
        raise SystemExit("redis-server is not installed (Debian: apt install redis-server redis-tools)")
    return program


def redis_version() -> str:
    """Return the version of redis-server."""
    text = subprocess.run([server_program(), "--version"], capture_output=True, text=True, check=True).stdout
    return text.partition("v=")[2].split()[0]


def benchmark_program() -> str:
    """Return the path of redis-benchmark. Ends this program if it is missing."""
    program = shutil.which("redis-benchmark")
    if program is None:
        raise SystemExit("redis-benchmark is not installed (Debian: apt install redis-tools)")
    return program


def preload(port: int, count: int = KEYS) -> None:
    """Set every key that redis-benchmark may request with `-r count`, so that each GET finds a value."""
    value = "x" * VALUE_BYTES
    with Client("127.0.0.1", port, timeout=60) as client:
        for start in range(0, count, _PRELOAD_CHUNK):
            keys = range(start, min(count, start + _PRELOAD_CHUNK))
            for reply in client.pipeline([("SET", f"key:{k:012d}", value) for k in keys]):
                if reply != "OK":
                    raise SystemExit(f"the server on port {port} refused a SET: {reply!r}")


def _answers(port: int) -> bool:
    with contextlib.suppress(OSError, ErrorReply), Client("127.0.0.1", port, timeout=5) as client:
        return client.call("PING") == "PONG"
    return False
