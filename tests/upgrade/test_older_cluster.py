"""A running cluster from before the previous version is told its two ways, and can stop for the upgrade."""

import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from ironkv.state.tables import feature_level
from ironkv.testing import Cluster, surroundings, wait_for
from tests.cluster.conftest import VERY_CALM
from tests.support.upgrades import install, levels
from tests.upgrade import PREVIOUS_VERSION, environment_of

pytestmark = pytest.mark.nightly

COMMIT_OF_0_10: Final = "f8c094e5342d7191c29a832613555ab2b36ee184"
REMEDY: Final = f"Upgrade to {PREVIOUS_VERSION} first, or stop all nodes and proxies"


def status(cluster: Cluster) -> tuple[int, str]:
    """Return the exit status and the words of this version's `ironkv status`."""
    command = [sys.executable, "-m", "ironkv.cli", "status", cluster.nodes[0].address]
    done = subprocess.run(command, env=surroundings(), capture_output=True, text=True, check=False)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


def test_status_stops_the_rolling_upgrade_and_a_stop_upgrades_the_cluster(tmp_path: Path) -> None:
    old = environment_of(COMMIT_OF_0_10, tmp_path)
    with Cluster(parent=tmp_path, settings=VERY_CALM, environment=old) as cluster:
        cluster.write("RPUSH", "jobs", "a", "b")
        exit_status, text = status(cluster)
        assert exit_status == 1
        assert f"on node1, node2, node3. {REMEDY}" in text

        install(cluster, cluster.nodes[0], surroundings())  # the tools may be on a node's machine
        exit_status, text = status(cluster)
        assert exit_status == 1
        assert f"on node2, node3. {REMEDY}" in text

        cluster.stop()
        for node in cluster.nodes:
            node.environment = surroundings()
        cluster.start()
        wait_for(lambda: levels(cluster) == {str(feature_level.LEVEL)}, "the cluster has the new level")
        assert cluster.write("LRANGE", "jobs", 0, -1) == [b"a", b"b"]
        assert REMEDY not in status(cluster)[1]
