"""A node that starts at a new address: one that was moved continues, and a copy dials nobody."""

import time

import pytest

from ironkv import testing
from ironkv.cli.__main__ import main
from ironkv.config.settings import Settings
from ironkv.node.address_check import AddressCheck
from tests.support.virtual_cluster import Cluster, Maker


def _started(cluster: Cluster, *commands: str) -> Cluster:
    """Start the nodes, let them record their addresses, and send commands to the leader."""
    for node in cluster.boot().nodes.values():
        AddressCheck(node.group).record()
    leader = cluster.elect("node1")
    for command in commands:
        client = leader.client().send(command)
        cluster.advance(500)
        assert client.take() == [b"OK"]
    return cluster


def _waits_at(cluster: Cluster, host: str) -> bool:
    """Restart node1 with this host in its settings, and return whether it would wait for a call."""
    settings_of = cluster._settings

    def settings(name: str) -> Settings:
        found = settings_of(name)
        found.cluster.nodes[0].host = host
        return found

    cluster._settings = settings  # type: ignore[method-assign]
    cluster.crash("node1")
    return AddressCheck(cluster.boot("node1").nodes["node1"].group).may_be_copy


def test_node_without_addresses_in_its_data_may_run_anywhere(make_cluster: Maker) -> None:
    assert not _waits_at(_started(make_cluster()), "10.9.9.9")


def test_node_with_addresses_in_its_log_waits_only_at_an_unknown_address(make_cluster: Maker) -> None:
    cluster = _started(make_cluster(), "RAFT ADD node1 renamed 7000 8000")
    assert not _waits_at(cluster, "10.0.0.1")
    assert not _waits_at(cluster, "renamed")
    assert _waits_at(cluster, "10.9.9.9")
    assert _waits_at(cluster, "10.9.9.9"), "a restart has ended the wait"
    (cluster.path / "node1" / "address").unlink()
    assert not _waits_at(cluster, "10.9.9.9")


@pytest.mark.parametrize("has_setting", [False, True])
def test_node_of_a_shard_waits_at_a_new_address(make_cluster: Maker, has_setting: bool) -> None:
    cluster = make_cluster(on_follower_write="redirect", sharded=has_setting)
    _started(cluster, *([] if has_setting else ["SHARDS INIT c 0123456789abcdef"]))
    cluster.nodes["node1"].persistence.note_commit()
    assert not _waits_at(cluster, "10.0.0.1")
    assert _waits_at(cluster, "10.9.9.9")


@pytest.mark.parametrize("logged_port", [7000, 7777])
def test_another_client_port_than_the_logged_one_is_reported(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture, logged_port: int
) -> None:
    cluster = _started(make_cluster(), f"RAFT ADD node1 10.0.0.1 {logged_port} 8000")
    assert not _waits_at(cluster, "10.0.0.1")
    with pytest.raises(StopIteration):
        AddressCheck(cluster.nodes["node1"].group).wait(lambda: False).send(None)
    assert ("`ironkv members add node1 10.0.0.1 7000 8000`" in caplog.text) == (logged_port != 7000)


@pytest.mark.system
def test_node_at_a_new_address_dials_nobody_until_a_member_calls_it() -> None:
    with testing.Cluster(3) as cluster:
        leader = cluster.wait_for_leader()
        node = cluster.followers(leader)[0]

        def add(host: str, cluster_port: int) -> None:
            where = [host, str(node.port), str(cluster_port)]
            assert main(["members", "add", node.id, *where, "-p", str(leader.port)]) == 0

        add("localhost", node.settings.cluster_port)  # from now on the log has all addresses
        cluster.wait_until_level()
        node.stop()
        (new_port,) = testing.free_ports(1)
        file = node.settings.config
        file.write_text(file.read_text().replace(f"= {node.settings.cluster_port}\n", f"= {new_port}\n"))
        node.start()
        testing.wait_for(lambda: "waits until a member connects to it" in node.log_tail(), "the warning")
        time.sleep(0.3)
        assert "waits until" in node.log_tail().splitlines()[-1]
        assert (facts := node.facts()) is not None
        assert facts.role == "loading"
        node.stop()
        assert f"{node.id} is shutting down" in node.log_tail().splitlines()[-1]

        node.start()
        add("127.0.0.1", new_port)
        cluster.wait_until_level()
        assert (node.data_dir / "address").read_text() == f"127.0.0.1:{new_port}\n"
