"""A cluster that is too old for a rolling upgrade is told its two ways, and keeps its data."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from ironkv.state.tables import feature_level
from ironkv.testing import Cluster, free_ports, surroundings, wait_for
from ironkv.version import full_version
from tests.cluster.conftest import VERY_CALM
from tests.support.ports import port_for_a_cluster
from tests.support.upgrades import (
    HOLD,
    SETTINGS,
    Environment,
    has_one_digest,
    install,
    levels,
    make_leader,
    running,
    versions,
)
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_VERSION, environment_of

pytestmark = pytest.mark.nightly

COMMIT_OF_0_10: Final = "f8c094e5342d7191c29a832613555ab2b36ee184"
COMMIT_OF_RC1: Final = "c1819177d3743a79208282732fdfc0b345cfdf26"
REMEDY: Final = f"Upgrade to {PREVIOUS_VERSION} first, or stop all nodes and proxies"
REMEDY_FOR_A_HOLD: Final = f"Finish the upgrade to {PREVIOUS_VERSION} first"
GUIDE: Final = "docs/upgrade.md#upgrade-from-an-older-version"
JOBS: Final = [b"in the snapshot", b"in the log"]


def status(cluster: Cluster) -> tuple[int, str]:
    """Return the exit status and the words of this version's `ironkv status`."""
    command = [sys.executable, "-m", "ironkv.cli", "status", cluster.nodes[-1].address]
    done = subprocess.run(command, env=surroundings(), capture_output=True, text=True, check=False)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


@contextmanager
def cluster_of(commit: str, folder: Path) -> Iterator[Cluster]:
    old = environment_of(commit, folder)
    with Cluster(parent=folder, settings={**SETTINGS, **VERY_CALM}, environment=old) as cluster:
        yield cluster


def add_data(cluster: Cluster) -> None:
    cluster.write("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@read")
    cluster.write("RPUSH", "jobs", JOBS[0])
    for node in cluster.nodes:
        with node.connect() as client:
            client.call("SAVE")
    cluster.write("RPUSH", "jobs", JOBS[1])


def restart_all(cluster: Cluster, version: Environment) -> None:
    cluster.stop()
    for node in cluster.nodes:
        node.environment = version
    cluster.start()


def check_upgraded(cluster: Cluster, level: int) -> None:
    """Require this version at `level` on all nodes, with all data of `add_data`."""
    assert versions(cluster) == [full_version()] * 3
    wait_for(lambda: levels(cluster) == {str(level)}, "the cluster has the new level")
    cluster.write("SET", "after", "the upgrade")
    wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")
    for node in cluster.nodes:
        with node.connect() as client:
            assert client.pipeline([["AUTH", "app", "secret"], ["LRANGE", "jobs", 0, -1]]) == ["OK", JOBS]
    assert GUIDE not in status(cluster)[1]


@pytest.mark.parametrize("commit", [COMMIT_OF_0_10, COMMIT_OF_RC1], ids=["0.10.0", "1.0.0rc1"])
def test_status_stops_the_rolling_upgrade_and_a_stop_upgrades_the_cluster(
    tmp_path: Path, commit: str
) -> None:
    with cluster_of(commit, tmp_path) as cluster:
        add_data(cluster)
        exit_status, text = status(cluster)
        assert exit_status == 1
        assert f"on node1, node2, node3. {REMEDY}" in text
        restart_all(cluster, surroundings())
        check_upgraded(cluster, feature_level.LEVEL)


@pytest.mark.parametrize("remedy", [REMEDY, REMEDY_FOR_A_HOLD], ids=["1.0.0rc1", "a held level"])
def test_the_rolling_restart_of_a_local_cluster_stops_no_node(tmp_path: Path, remedy: str) -> None:
    def run(version: Environment, *words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "ironkv.cli", "cluster", *words, "--dir", "demo"]
        environment = {**surroundings(), **version}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)

    try:
        run(environment_of(COMMIT_OF_RC1, tmp_path), "start", "--port", str(port_for_a_cluster()))
        if remedy == REMEDY_FOR_A_HOLD:
            run({**environment_of(PREVIOUS_COMMIT, tmp_path), **HOLD}, "restart")
        refused = run(HOLD, "restart", "--rolling")
        assert refused.returncode == 1
        assert remedy in " ".join(refused.stderr.split())
        assert "stopping" not in refused.stdout
    finally:
        run({}, "stop")


def test_a_node_and_a_proxy_refuse_older_nodes_and_the_node_can_go_back(tmp_path: Path) -> None:
    with cluster_of(COMMIT_OF_RC1, tmp_path) as cluster:
        add_data(cluster)
        first, *_, last = cluster.nodes
        make_leader(cluster, last)
        old = first.environment
        first.stop()
        first.environment = surroundings()
        first.start()
        wait_for(lambda: GUIDE in first.log_path.read_text(), "the upgraded node gives its advice")
        exit_status, text = status(cluster)  # the tools may be on that node's machine
        assert exit_status == 1
        assert f"on node2, node3. {REMEDY}" in text

        proxy = [sys.executable, "-m", "ironkv.cli", "proxy", "--port", str(*free_ports(1)), last.address]
        log_path = tmp_path / "proxy.log"
        with running(proxy, surroundings(), log_path):
            wait_for(lambda: GUIDE in log_path.read_text(), "the proxy gives its advice")

        cluster.write("RPUSH", "jobs", "while it was refused")
        install(cluster, first, old)
        make_leader(cluster, first)
        assert cluster.write("LRANGE", "jobs", 0, -1) == [*JOBS, b"while it was refused"]
        assert levels(cluster) == {"6"}


@pytest.fixture
def held(tmp_path: Path) -> Iterator[Cluster]:
    """Return a cluster of the previous version that holds the level of 1.0.0rc1."""
    with cluster_of(COMMIT_OF_RC1, tmp_path) as cluster:
        restart_all(cluster, {**surroundings(), **environment_of(PREVIOUS_COMMIT, tmp_path), **HOLD})
        add_data(cluster)
        assert levels(cluster) == {"6"}
        yield cluster


@pytest.mark.parametrize("hold", [HOLD, {}], ids=["with the hold", "without the hold"])
def test_a_stopped_cluster_that_has_held_its_level_opens(held: Cluster, hold: Environment) -> None:
    exit_status, text = status(held)
    assert exit_status == 1
    assert f"level 6 on node1, node2, node3. {REMEDY_FOR_A_HOLD}" in text
    restart_all(held, {**surroundings(), **hold})
    check_upgraded(held, feature_level.OLDEST_PEER if hold else feature_level.LEVEL)


def test_the_advice_for_a_held_level_works(held: Cluster) -> None:
    for node in held.nodes:
        with node.connect() as client:
            client.call("CONFIG", "SET", "cluster.hold_feature_level", "no")
    wait_for(lambda: levels(held) == {str(feature_level.OLDEST_PEER)}, "the level rises")
    assert GUIDE not in status(held)[1]
    for node in held.nodes:
        install(held, node, surroundings())
    check_upgraded(held, feature_level.LEVEL)


def test_ignoring_the_advice_for_a_held_level_loses_no_data(held: Cluster) -> None:
    """A follower of this version leaves the level alone, but a leader raises it despite the hold."""
    first, *others = held.nodes
    present = {**surroundings(), **HOLD}
    make_leader(held, others[0])
    install(held, first, present)
    assert levels(held) == {"6"}
    assert f"level 6 on node2, node3. {REMEDY_FOR_A_HOLD}" in status(held)[1]
    make_leader(held, first)
    wait_for(lambda: levels(held) == {str(feature_level.OLDEST_PEER)}, "the level rises")
    for node in others:
        install(held, node, present)
    check_upgraded(held, feature_level.OLDEST_PEER)
