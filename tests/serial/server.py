"""The redis-server that replays logs."""

import contextlib
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from ironkv.testing import wait_for
from tests.programs import Installation


@contextlib.contextmanager
def running(installation: Installation | None) -> Iterator[Path | None]:
    """Run a server during the block, and yield its unix socket. Without an installation, yield None."""
    if installation is None:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="serial-") as directory:
        path = Path(directory) / "socket"
        options = ["--port", "0", "--unixsocket", str(path), "--save", "", "--dir", directory]
        with subprocess.Popen(
            [installation.program("server"), *options], stdout=subprocess.DEVNULL
        ) as server:
            try:
                wait_for(lambda: _listens(path), "redis-server listens")
                yield path
            finally:
                server.kill()


def _listens(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0
