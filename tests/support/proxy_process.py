"""`ironkv proxy` as a process, for the campaigns."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import free_ports, surroundings, wait_for


@contextlib.contextmanager
def running_proxy(nodes: Sequence[tuple[str, int]], log_path: Path, *options: str) -> Iterator[int]:
    """Run a proxy in front of these nodes, and yield its port once it serves."""
    with started_proxy(nodes, log_path, *options) as (port, _):
        yield port


@contextlib.contextmanager
def started_proxy(
    nodes: Sequence[tuple[str, int]], log_path: Path, *options: str
) -> Iterator[tuple[int, int]]:
    """Run a proxy as `running_proxy` does, but yield its port and its process id."""
    (port,) = free_ports(1)
    words = [sys.executable, "-m", "ironkv.cli", "proxy", "--port", str(port), *options]
    with log_path.open("ab") as log:
        process = subprocess.Popen(
            [*words, *(f"{host}:{each}" for host, each in nodes)],
            env=surroundings(), stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )  # fmt: skip

    def serves() -> bool:
        assert process.poll() is None, log_path.read_text()
        with contextlib.suppress(OSError, ErrorReply), Client("127.0.0.1", port, 10.0) as client:
            return client.call("EXISTS", "is anybody there") == 0
        return False

    try:
        wait_for(serves, "the proxy serves")
        yield port, process.pid
    finally:
        process.kill()
        process.wait()
