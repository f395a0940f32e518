"""Nodes that the fork server starts are like those of `subprocess.Popen`."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.admin.local.processes import Process
from ironkv.testing import Cluster, wait_for
from tests.fork_server import ROOT, ForkedProcess

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(sys.platform != "linux", reason="the fork server needs Linux"),
]
INTERRUPTED = """
import os, signal, sys
from pathlib import Path
from ironkv.testing import Cluster
from tests import fork_server
fork_server.install()
with Cluster(1, parent=Path(sys.argv[1])) as cluster:
    print(cluster.nodes[0].process().pid, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_exit_status_is_that_of_the_process(tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path) as cluster:
        (node,) = cluster.nodes
        assert isinstance(node._child, ForkedProcess)
        with pytest.raises(subprocess.TimeoutExpired):
            node.exit_status(0)
        node.terminate()
        assert node.exit_status() == 0
        process = node.start()
        assert os.getsid(process.pid) == process.pid
        process.send(signal.SIGKILL)
        assert node.exit_status() == -signal.SIGKILL


def test_nodes_end_with_the_test_process(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", INTERRUPTED, tmp_path], cwd=ROOT, capture_output=True, check=False
    )
    assert done.returncode == -signal.SIGKILL
    wait_for(lambda: Process.seen(int(done.stdout)) is None, "the node has ended")
