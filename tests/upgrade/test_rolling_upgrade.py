"""A real rolling upgrade from the previous version, while clients write through a proxy of that version."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from bench import history
from ironkv import __version__
from ironkv.admin.client.connection import Client
from ironkv.state.tables import feature_level
from ironkv.testing import TIMEOUT, Cluster, Node, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, PREVIOUS_VERSION
from tests.write_load import WriteLoad

pytestmark = pytest.mark.nightly


def field_of_all(cluster: Cluster, name: str) -> list[str]:
    """Return a field of INFO from each node, or an empty string from a node that does not answer."""
    return [facts.all[name] if facts else "" for facts in cluster.facts().values()]


def versions(cluster: Cluster) -> list[str]:
    return [each.partition("+")[0] for each in field_of_all(cluster, "ironkv_version")]


def levels(cluster: Cluster) -> set[str]:
    return set(field_of_all(cluster, "raft_feature_level"))


def upgrade(cluster: Cluster, node: Node) -> None:
    assert node.stop()
    node.environment = surroundings()
    cluster.start()


def make_leader(cluster: Cluster, node: Node) -> None:
    if cluster.wait_for_leader() is not node:
        cluster.write("RAFT", "TRANSFER", node.id)
    wait_for(lambda: cluster.leader() is node, f"{node.id} leads")


def has_one_digest(cluster: Cluster) -> bool:
    digests = set()
    for node in cluster.nodes:
        with node.connect() as client:
            digests.add(client.call("DEBUG", "DIGEST"))
    return len(digests) == 1


def write_under_each_leader(cluster: Cluster, prefix: str) -> WriteLoad:
    """Let each node lead in turn, and check that all nodes reach the same state whatever their version."""
    with WriteLoad.on(cluster.nodes, prefix=prefix) as load:
        for node in cluster.nodes:
            make_leader(cluster, node)
            load.wait_acknowledged(100)
    wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")
    return load


def test_rolling_upgrade_loses_no_write_and_causes_no_error(tmp_path: Path) -> None:
    code = tmp_path / "previous"
    if not history.extract(PREVIOUS_COMMIT, code):
        pytest.skip(f"this tree lacks the history of version {PREVIOUS_VERSION} (git fetch --unshallow)")
    settings = {**CALM, "server": {"enable_debug_command": "local"}}
    with Cluster(parent=tmp_path, settings=settings, environment={"PYTHONPATH": str(code)}) as cluster:
        to_proxy = partial(Client, "127.0.0.1", cluster.proxy().port, TIMEOUT)
        loads = []
        for node in cluster.nodes:
            assert levels(cluster) == {str(PREVIOUS_LEVEL)}
            assert versions(cluster)[cluster.nodes.index(node)] == PREVIOUS_VERSION
            with WriteLoad([to_proxy] * 4, prefix=f"while {node.id} is upgraded:") as proxied:
                proxied.wait_acknowledged(100)
                upgrade(cluster, node)
                proxied.wait_acknowledged(100)
            assert proxied.errors == []
            loads += [proxied, write_under_each_leader(cluster, f"after {node.id}:")]
        assert versions(cluster) == [__version__] * 3
        wait_for(lambda: levels(cluster) == {str(feature_level.LEVEL)}, "the cluster has the new level")
        cluster.kill_all()
        cluster.start()
        for node in cluster.nodes:
            with node.connect() as client:
                assert [complaint for load in loads for complaint in load.check(client)] == []
