"""A node and its tools work in a small address space, also on files that were written in a large one."""

import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.testing import Server

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason="needs ulimit -v")]


@pytest.mark.parametrize("gib", [512, 4])
def test_node_and_tools_start(gib: int, tmp_path: Path) -> None:
    limited = ("sh", "-c", f'ulimit -v {gib << 20} && exec "$@"', "sh", sys.executable, "-m")
    with Server(parent=tmp_path) as server:
        server.command = (*limited, "ironkv")
        for count in (1, 2):
            server.start()
            with server.connect() as client:
                assert client.call("INCR", "starts") == count
                client.call("SAVE")
            server.stop()
        for tool in ("compact", "verify"):
            subprocess.run([*limited, "ironkv.cli", tool, server.data_dir], check=True, timeout=120)
