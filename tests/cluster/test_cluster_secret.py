"""A secret is added to a running cluster (docs/guides/security.md) without downtime or lost writes."""

from __future__ import annotations

from pathlib import Path

import pytest

from ironkv.testing import Cluster, surroundings, wait_for
from tests.cluster.conftest import CALM, REJECTING
from tests.write_load import WriteLoad


def restart_with(cluster: Cluster, load: WriteLoad, **settings: str) -> None:
    """Restart the nodes one by one with these [cluster] settings. Wait until all are level after each."""
    added = {f"IRONKV_CLUSTER_{name.upper()}": value for name, value in settings.items()}
    for node in cluster.nodes:
        node.stop()
        node.environment = {**surroundings(), **added}
        node.start()
        cluster.wait_for_leader()
        cluster.wait_until_level()
        load.wait_acknowledged(50)


@pytest.mark.nightly
def test_a_running_cluster_gets_a_secret(tmp_path: Path) -> None:
    secret = "the first secret of all"
    open_to_all = {**CALM, **REJECTING, "cluster": {"allow_insecure": True}}
    with Cluster(parent=tmp_path, settings=open_to_all) as cluster:
        with WriteLoad.on(cluster.nodes) as load:
            load.wait_acknowledged(50)
            restart_with(cluster, load, secret=secret)
            restart_with(cluster, load, secret=secret, allow_insecure="false")
        assert load.unknown == 0
        with cluster.connect_to_leader() as client:
            assert load.check(client) == []

        stranger = cluster.nodes[2]
        stranger.stop()
        stranger.environment = surroundings()
        stranger.start()
        refusal = "it has no cluster.secret, this node has one"
        wait_for(lambda: refusal in cluster.nodes[0].log_tail(), "the others refuse a node without it")
