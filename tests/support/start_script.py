"""`start_cluster.sh`, run in a temporary directory."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.cluster.conftest import CALM

SCRIPT = Path(__file__).resolve().parents[2] / "start_cluster.sh"


class Script:
    """Runner of the script in a temporary directory. `nodes` reads the pid files that the script writes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.nodes = cluster.nodes

    def run(self, *words: str, password: str = "") -> subprocess.CompletedProcess[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("IRONKV_")}
        environment["IRONKV_START_DIR"] = str(self.cluster.directory)
        environment["IRONKV_START_PYTHON"] = sys.executable
        environment["REDISCLI_AUTH"] = password
        return subprocess.run(
            [str(SCRIPT), *words],
            cwd="/",
            env=environment,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def pids(self) -> list[int | None]:
        return [process.pid if (process := node.process()) else None for node in self.nodes]


@pytest.fixture
def script(tmp_path: Path) -> Iterator[Script]:
    cluster = Cluster(parent=tmp_path, settings=CALM)
    try:
        yield Script(cluster)
    finally:
        cluster.close()
