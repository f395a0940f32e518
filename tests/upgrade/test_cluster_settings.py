"""A rolling upgrade from the previous version changes no setting, and the next change reaches all nodes."""

from pathlib import Path

import pytest

from ironkv.admin.client.connection import mapped
from ironkv.state.tables.feature_level import LEVEL
from ironkv.testing import Cluster, wait_for
from tests.modules.archive.helpers import ironkv
from tests.support.upgrades import SETTINGS, has_one_digest, levels, upgrade
from tests.upgrade import PREVIOUS_COMMIT, environment_of

pytestmark = pytest.mark.nightly


def values(cluster: Cluster, name: str) -> list[str]:
    found = []
    for node in cluster.nodes:
        with node.connect() as client:
            found.append(mapped(client.call("CONFIG", "GET", name))[name])
    return found


def test_rolling_upgrade_keeps_nodes_that_differ(tmp_path: Path) -> None:
    old = environment_of(PREVIOUS_COMMIT, tmp_path)
    settings = {**SETTINGS, "limits": {"maxmemory": 100 << 20}}
    with Cluster(parent=tmp_path, settings=settings, environment=old) as cluster:
        first, second, third = cluster.nodes
        third.stop()
        file = third.settings.config
        file.write_text(file.read_text().replace(str(100 << 20), str(200 << 20)))
        cluster.start()
        cluster.write("CONFIG", "SET", "notify-keyspace-events", "Kg")
        upgrade(cluster, first)
        ran = ironkv("config", "set", first.address, "maxclients", "77")
        assert (ran.status, "until it restarts" in ran.out) == (0, True), ran
        assert values(cluster, "maxclients") == ["77"] * 3
        upgrade(cluster, second)
        upgrade(cluster, third)
        wait_for(lambda: levels(cluster) == {str(LEVEL)}, "the upgrade is finished")

        cluster.write("CONFIG", "SET", "timeout", "500")
        assert values(cluster, "timeout") == ["500"] * 3
        assert values(cluster, "maxmemory") == [str(size << 20) for size in (100, 100, 200)]
        assert values(cluster, "maxclients").count("77") == 1
        assert values(cluster, "notify-keyspace-events") == ["gK"] * 3
        assert "ironkv config set maxmemory" in " ".join(ironkv("doctor", first.address).out.split())

        assert ironkv("config", "set", first.address, "maxmemory", "150mb").status == 0
        for node in cluster.nodes:
            upgrade(cluster, node)
        cluster.wait_until_level()
        assert values(cluster, "maxmemory") == [str(150 << 20)] * 3
        wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")
