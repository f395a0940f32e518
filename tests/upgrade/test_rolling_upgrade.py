"""A real rolling upgrade from the previous version, while clients write through a proxy of that version."""

from functools import partial
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client
from ironkv.state.tables import feature_level
from ironkv.testing import TIMEOUT, Cluster, ShardedCluster, wait_for
from ironkv.version import full_version
from tests.support.upgrades import PREVIOUS, SETTINGS, has_one_digest, levels, make_leader, upgrade, versions
from tests.support.write_load import WriteLoad
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, environment_of

pytestmark = pytest.mark.nightly


def write_with_a_new_password(cluster: Cluster, password: str) -> None:
    """Revoke a password. The leader must then believe the new logins of each node, whatever its version."""
    cluster.write("ACL", "SETUSER", "app", "reset", "on", f">{password}", "~app", "+set")
    for node in cluster.nodes:
        with node.connect() as client:
            assert client.pipeline([["AUTH", "app", password], ["SET", "app", 1]]) == ["OK", "OK"]


def write_under_each_leader(cluster: Cluster, prefix: str) -> WriteLoad:
    """Let each node lead in turn, and check that all nodes reach the same state whatever their version."""
    with WriteLoad.on(cluster.nodes, prefix=prefix) as load:
        for node in cluster.nodes:
            make_leader(cluster, node)
            load.wait_acknowledged(100)
            write_with_a_new_password(cluster, f"{prefix}{node.id}")
    wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")
    return load


def test_rolling_upgrade_loses_no_write_and_causes_no_error(tmp_path: Path) -> None:
    previous = environment_of(PREVIOUS_COMMIT, tmp_path)
    with Cluster(parent=tmp_path, settings=SETTINGS, environment=previous) as cluster:
        to_proxy = partial(Client, "127.0.0.1", cluster.proxy().port, TIMEOUT)
        loads = []
        for node in cluster.nodes:
            assert levels(cluster) == {str(PREVIOUS_LEVEL)}
            assert versions(cluster)[cluster.nodes.index(node)] == PREVIOUS
            with WriteLoad([to_proxy] * 4, prefix=f"while {node.id} is upgraded:") as proxied:
                proxied.wait_acknowledged(100)
                upgrade(cluster, node)
                proxied.wait_acknowledged(100)
            assert proxied.errors == []
            loads += [proxied, write_under_each_leader(cluster, f"after {node.id}:")]
        assert versions(cluster) == [full_version()] * 3
        wait_for(lambda: levels(cluster) == {str(feature_level.LEVEL)}, "the cluster has the new level")
        cluster.kill_all()
        cluster.start()
        for node in cluster.nodes:
            with node.connect() as client:
                assert [complaint for load in loads for complaint in load.check(client)] == []


def test_rolling_upgrade_of_shards_loses_no_write_and_causes_no_error(tmp_path: Path) -> None:
    """After each node, slots move and the users change, so shards of two versions work together."""
    previous = environment_of(PREVIOUS_COMMIT, tmp_path)
    with ShardedCluster(2, parent=tmp_path, settings=SETTINGS, environment=previous) as cluster:
        to_proxy = partial(Client, "127.0.0.1", cluster.proxy().port, TIMEOUT)
        shards = [*cluster.shards.values()]
        assert [versions(shard) for shard in shards] == [[PREVIOUS] * 3] * 2
        with WriteLoad([to_proxy] * 4) as load:
            for step in range(6):
                shard = shards[step % 2]
                node = shard.nodes[step // 2]
                load.wait_acknowledged(100)
                upgrade(shard, node)
                make_leader(shard, node)
                cluster.move("0-999", "shard1" if step % 2 else "shard2")
                cluster.first.write("ACL", "SETUSER", f"user{step}")
            load.wait_acknowledged(100)
        assert load.errors == []
        assert [versions(shard) for shard in shards] == [[full_version()] * 3] * 2
        for shard in shards:
            wait_for(partial(has_one_digest, shard), "all nodes of a shard have the same digest")
        wait_for(lambda: shards[1].write("ACL", "GETUSER", "user5"), "the second shard has the last user")
        with to_proxy() as client:
            assert load.check(client) == []
