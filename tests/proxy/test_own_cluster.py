"""A proxy serves the cluster that it was started for and that cluster's descendants, but no other."""

import pytest

from ironkv.admin.client.connection import Client
from ironkv.cli.__main__ import main
from ironkv.testing import Cluster
from tests.support.proxy_clusters import id_of, replace_cluster
from tests.support.virtual_proxy import VirtualProxy


def is_served(proxy):
    app = proxy.client().send("INCR n")
    proxy.cluster.advance(1_000)
    return app.take() == [1]


@pytest.fixture(params=[1, 3], ids=["standalone", "cluster"])
def served(make_cluster, request):
    cluster = make_cluster(request.param).boot()
    cluster.elect()
    proxy = VirtualProxy(cluster)
    assert is_served(proxy)
    return proxy


@pytest.mark.parametrize("origins", [(), ("00000000000000ab",)], ids=["new", "restored from another"])
def test_an_unrelated_cluster_at_the_same_addresses_gets_no_write(served, origins):
    replace_cluster(served, "second", *origins)
    assert not is_served(served)
    assert served.cluster.leader().client().ask("EXISTS n") == [0]
    assert "restart the proxy" in served.proxy.shards.first.tracker.problems()


def test_each_restore_of_a_cluster_that_was_served_is_followed(served):
    first = id_of(served.cluster)
    replace_cluster(served, "restored", first)
    assert is_served(served)
    replace_cluster(served, "again", first)
    assert is_served(served)
    replace_cluster(served, "grandchild", "00000000000000ab", id_of(served.cluster), first)
    assert is_served(served)


def test_a_restore_is_followed_after_an_empty_cluster_was_refused(served):
    first = id_of(served.cluster)
    replace_cluster(served, "empty")
    replace_cluster(served, "restored", first)
    assert is_served(served)


def test_nodes_that_are_too_old_get_no_write_until_they_are_upgraded(served):
    handlers = [node.server.loop.handlers for node in served.cluster.nodes.values()]
    answers = [each["IRONKV|LEADER"] for each in handlers]
    for each, answer in zip(handlers, answers, strict=True):
        each["IRONKV|LEADER"] = lambda *args, answer=answer: answer(*args).value[:10]
    served.cluster.advance(500)
    app = served.client().send("INCR n")
    served.cluster.advance(1_000)
    assert app.take() == []
    assert "too old a version" in served.proxy.shards.first.tracker.problems()
    for each, answer in zip(handlers, answers, strict=True):
        each["IRONKV|LEADER"] = answer
    served.cluster.advance(1_000)
    assert app.take() == [2]


@pytest.mark.system
@pytest.mark.extended
@pytest.mark.parametrize(("size", "tool"), [(3, "restore"), (1, "restore"), (1, "recover")])
def test_a_running_proxy_follows_the_real_tools(tmp_path, size, tool):
    with Cluster(size, parent=tmp_path) as cluster:
        proxy = cluster.proxy()

        def increment():
            with Client("127.0.0.1", proxy.port, 60.0) as client:
                return client.call("INCR", "orders")

        assert increment() == 1
        backup = str(tmp_path / "backup")
        assert main(["backup", backup, "-p", str(cluster.wait_for_leader().port)]) == 0
        for node in cluster.nodes:
            node.kill()
            node.data_dir.rename(tmp_path / node.id)
        if tool == "restore":
            words = [backup, *(f"--into={node.id}={node.data_dir}" for node in cluster.nodes)]
        else:
            words = [str(tmp_path / "node1"), "--into", str(cluster.nodes[0].data_dir), "--yes"]
        assert main([tool, *words, "--cluster", "second"]) == 0
        for node in cluster.nodes:
            config = node.settings.config
            config.write_text(config.read_text().replace(f'"{node.settings.cluster_name}"', '"second"'))
        cluster.start()
        assert increment() == 2
