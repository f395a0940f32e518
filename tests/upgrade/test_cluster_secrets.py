"""Each kind of cluster secret that the previous version accepts connects its nodes to upgraded ones."""

import re

import pytest

from ironkv.testing import Cluster, wait_for
from tests.cluster.conftest import CALM
from tests.support.secret_files import FILES, OLD, RAW, TEXT
from tests.support.upgrades import PREVIOUS, make_leader, upgrade, versions
from tests.upgrade import PREVIOUS_COMMIT, environment_of

pytestmark = pytest.mark.nightly

SETTINGS = [
    *({"secret_file": file} for file in (*FILES[1:], *RAW)),
    {"secret_file": FILES[1], "previous_secret": OLD.decode()},
    {"secret": f" {TEXT}\n"},
    {"secret": f"\ufeff{TEXT}"},
]


def fingerprint_of(node):
    with node.connect() as client:
        return re.search(rb"host_cluster_secret:(\w+)", client.call("INFO", "host"))[1]


@pytest.mark.parametrize("settings", SETTINGS)
def test_a_rolling_upgrade_keeps_the_nodes_connected(tmp_path, settings):
    if "secret_file" in settings:
        (tmp_path / "secret").write_bytes(settings["secret_file"])
        settings = {**settings, "secret_file": str(tmp_path / "secret")}
    previous = environment_of(PREVIOUS_COMMIT, tmp_path)
    # With two nodes, each write needs the connection between them.
    with Cluster(2, parent=tmp_path, settings={**CALM, "cluster": settings}, environment=previous) as cluster:
        assert versions(cluster) == [PREVIOUS] * 2
        old, _ = cluster.nodes
        upgrade(cluster, cluster.nodes[1])
        assert versions(cluster).count(PREVIOUS) == 1
        assert fingerprint_of(old) == fingerprint_of(cluster.nodes[1]), "or /health fails on all nodes"
        for node in cluster.nodes:
            make_leader(cluster, node)
            cluster.write("INCR", "writes")
        newcomer = cluster.newcomer("node3", old)
        newcomer.environment = cluster.nodes[1].environment
        newcomer.start()
        cluster.nodes.append(newcomer)
        wait_for(
            lambda: (facts := newcomer.facts()) and facts.applied > 0,
            "a new node has joined through an old one",
        )
        upgrade(cluster, old)
        assert cluster.write("INCR", "writes") == 3
