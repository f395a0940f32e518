"""Empty nodes wait until RAFT FOUND creates their cluster."""

import shutil

import pytest

from ironkv.raft.configuration import Address, Configuration
from ironkv.storage.directory import write_identity


def waiting(make_cluster, size=3):
    cluster = make_cluster(size)
    cluster.is_new = False
    cluster.is_shard = True  # so that a single node has cluster.enabled
    return cluster


def found(cluster, name="node1", option=""):
    (reply,) = cluster.nodes[name].client().ask(f"RAFT FOUND {option}")
    return reply


def has_leader(cluster):
    return any(node.leading for node in cluster.advance(5_000).nodes.values())


def lose_disks(cluster, *names):
    for name in names:
        cluster.crash(name)
        shutil.rmtree(cluster.path / name)
    cluster.heal(lose=True)
    return cluster.boot(*names).advance(1_000)


@pytest.mark.parametrize("size", [1, 3])
def test_empty_nodes_wait_for_the_command_and_say_so(make_cluster, size, caplog):
    cluster = waiting(make_cluster, size).boot()
    assert not has_leader(cluster.advance(2_000))
    (info,) = cluster.nodes["node1"].client().ask("INFO raft")
    assert b"raft_awaits_founding:1" in info
    for text in (info.decode(), caplog.text):
        assert "`ironkv members found`" in text
        assert "`ironkv restore`" in text
    assert found(cluster) == 1
    assert has_leader(cluster)
    assert cluster.leader().client().ask("INCR order") == [1]
    for name in cluster.names:
        assert found(cluster, name) == found(cluster, name, "FORCE") == 0
    assert cluster.advance(1_000).leader().client().ask("INCR order") == [2]
    assert not has_leader(lose_disks(cluster, *cluster.names))


def test_command_that_comes_too_early_has_no_later_effect(make_cluster):
    cluster = waiting(make_cluster).boot("node1", "node2").advance(1_000)
    assert found(cluster).endswith("no connection to node3")
    cluster.boot("node3")
    assert found(cluster, "node3").startswith("-TRYAGAIN this node has just started")
    assert not has_leader(cluster)


def test_command_expires(make_cluster):
    cluster = waiting(make_cluster).boot().advance(1_000)
    cluster.isolate("node3")
    assert found(cluster) == 1
    assert not has_leader(cluster)
    cluster.heal(lose=True)
    assert not has_leader(cluster)


def test_command_at_every_node_founds_one_cluster(make_cluster):
    cluster = waiting(make_cluster).boot().advance(1_000)
    assert [found(cluster, name) for name in cluster.names] == [1, 1, 1]
    assert has_leader(cluster)
    assert len({node.links.cluster_id for node in cluster.nodes.values()}) == 1


def test_initial_node_with_data_prevents_even_a_forced_founding(make_cluster):
    cluster = make_cluster().boot()
    cluster.elect("node3")
    lose_disks(cluster, "node1", "node2").advance(1_000)
    for name in cluster.names:
        found(cluster, name, "FORCE")
    assert not has_leader(cluster)


@pytest.mark.parametrize("kind", ["", "STANDBY"])
def test_later_member_prevents_a_founding_unless_it_is_forced(make_cluster, kind):
    cluster = make_cluster(3)
    settings_of = cluster._settings

    def settings(name):
        given = settings_of(name)
        given.cluster.nodes = [node for node in given.cluster.nodes if node.id in ("node1", "node2", name)]
        return given

    cluster._settings = settings
    leader = cluster.boot("node1", "node2").elect()
    leader.client().send(f"RAFT ADD node3 10.0.0.1 7002 8002 {kind}")
    cluster.advance(200)
    places = {name: Address("10.0.0.1", 7000 + n, 8000 + n) for n, name in enumerate(cluster.names)}
    (cluster.path / "node3").mkdir()
    joined = Configuration(frozenset({"node1", "node2"})).located(places)
    write_identity(cluster.path / "node3", "node3", "c", joined, 1000)
    cluster.boot("node3").advance(2_000)
    lose_disks(cluster, "node1", "node2").advance(2_000)
    assert found(cluster).startswith("-ERR the cluster exists")
    assert not has_leader(cluster)
    assert found(cluster, "node1", "FORCE") == found(cluster, "node2", "FORCE") == 1
    assert has_leader(cluster)


def test_bad_requests_are_refused(make_cluster):
    assert found(waiting(make_cluster).boot(), option="NOW") == "-ERR syntax error"
    assert found(make_cluster(1).boot()).startswith("-ERR this node is not part of a cluster")
