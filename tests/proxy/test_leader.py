"""The proxy finds the leader of its own cluster."""

from itertools import cycle
from typing import Any
from unittest import mock

import pytest

from ironkv.errors import CommandError
from ironkv.modules.shards.proxy.mapped_shards import MappedShards
from ironkv.proxy.cluster.link import NodeAddress
from ironkv.state.machine.state_machine import StateMachine
from tests.support.proxy_clusters import answer_as_stranger, id_of, replace_cluster
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import VirtualProxy

pytestmark = pytest.mark.extended

OF_DIRECTORY = tuple(NodeAddress("10.0.0.1", 7000 + number, f"node{number + 1}") for number in range(3))
"""The nodes as `--dir` names them: with their ids."""
OF_COMMAND_LINE = tuple(NodeAddress(each.host, each.port) for each in OF_DIRECTORY)


def test_a_load_balancer_only_names_the_members(cluster: Cluster) -> None:
    nodes = cycle([cluster.nodes[name] for name in ("node2", "node3", "node1")])
    proxy = VirtualProxy(cluster, 6379, {6379: nodes.__next__})
    assert proxy.proxy.shards.first.tracker.leader is not None
    assert proxy.proxy.shards.first.tracker.leader.address == NodeAddress("10.0.0.1", 7001, "node2")
    assert proxy.client().ask("INCR n") == [1]
    assert next(nodes).id == "node3", "the balancer has got only one connection"


@pytest.mark.parametrize(("field", "problem"), [(2, "in place of node3"), (5, "to another cluster")])
def test_a_stranger_at_the_address_of_a_member_is_ignored(cluster: Cluster, field: int, problem: str) -> None:
    handlers = cluster.nodes["node3"].server.loop.handlers
    answer = handlers["IRONKV|LEADER"]

    def as_a_stranger(*args: Any) -> list[object]:
        reply = [99, b"node3", *answer(*args).value[2:]]
        reply[field] = b"1"
        reply[1] = reply[2]
        return reply

    handlers["IRONKV|LEADER"] = as_a_stranger
    tracker = VirtualProxy(cluster).proxy.shards.first.tracker
    assert tracker.leader is not None
    assert tracker.leader.id == "node2"
    assert problem in tracker.problems()


@pytest.mark.parametrize("seeds", [OF_DIRECTORY, OF_COMMAND_LINE])
@pytest.mark.parametrize("cluster_id", [b"0", b"1"])
def test_another_cluster_is_ignored_while_the_known_one_answers(
    cluster: Cluster, seeds: tuple[NodeAddress, ...], cluster_id: bytes
) -> None:
    tracker = VirtualProxy(cluster, nodes=seeds).proxy.shards.first.tracker
    cluster.advance(200)
    for name in ("node1", "node3"):
        answer_as_stranger(cluster, name, cluster_id)
        cluster.advance(500)
        assert tracker.leader is not None
        assert tracker.leader.id == "node2"


@pytest.mark.parametrize("seeds", [OF_DIRECTORY, OF_COMMAND_LINE])
def test_a_stranger_at_one_seed_is_ignored_while_the_cluster_is_down(
    cluster: Cluster, seeds: tuple[NodeAddress, ...]
) -> None:
    proxy = VirtualProxy(cluster, nodes=seeds)
    tracker = proxy.proxy.shards.first.tracker
    cluster.advance(200)
    answer_as_stranger(cluster, "node3")
    proxy.kill("node1")
    proxy.kill("node2")
    cluster.advance(1_000)
    assert tracker.leader is None
    assert "7002: belongs to another cluster" in tracker.problems()


def test_a_new_proxy_does_not_choose_between_two_clusters(cluster: Cluster) -> None:
    answer_as_stranger(cluster, "node1")
    proxy = VirtualProxy(cluster, nodes=OF_COMMAND_LINE[::2])
    tracker = proxy.proxy.shards.first.tracker
    cluster.advance(1_000)
    assert tracker.leader is None
    assert "needs nodes of a single cluster" in tracker.problems()
    proxy.kill("node3")
    cluster.advance(1_000)
    assert tracker.leader is None, "silence is no evidence"


def test_a_shard_of_another_cluster_gives_a_new_proxy_no_map(cluster: Cluster) -> None:
    handlers = cluster.nodes["node1"].server.loop.handlers
    answer = handlers["IRONKV|LEADER"]
    of_shards = [7, b"shard2", b"map", 0]
    rest = [b"1", [], of_shards, [0, 0, 0], 0, [b"1"]]
    handlers["IRONKV|LEADER"] = lambda *args: [*answer(*args).value[:5], *rest]
    with mock.patch.object(MappedShards, "_on_report") as on_report:
        tracker = VirtualProxy(cluster, nodes=OF_COMMAND_LINE).proxy.shards.first.tracker
        cluster.advance(1_000)
    assert tracker.leader is None
    on_report.assert_not_called()


def test_the_machines_of_removed_members_do_not_replace_the_cluster(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, nodes=OF_COMMAND_LINE)
    tracker = proxy.proxy.shards.first.tracker
    known = tracker.cluster
    for name in ("node1", "node3"):
        cluster.leader().client().send(f"RAFT REMOVE {name}")
        cluster.advance(1_000)
        answer_as_stranger(cluster, name)
    proxy.kill("node2")
    cluster.advance(1_000)
    assert (tracker.cluster, tracker.leader) == (known, None)


@pytest.mark.parametrize("seeds", [OF_DIRECTORY, OF_COMMAND_LINE])
def test_a_cluster_that_is_restored_in_place_is_followed(
    cluster: Cluster, seeds: tuple[NodeAddress, ...]
) -> None:
    proxy = VirtualProxy(cluster, nodes=seeds)
    cluster.advance(200)
    before = id_of(cluster)
    assert proxy.client().ask("INCR n") == [1]
    replace_cluster(proxy, "restored", before)
    assert id_of(cluster) != before
    app = proxy.client().send("INCR n")
    cluster.advance(1_000)
    assert app.take() == [1]


def test_strangers_at_stale_addresses_do_not_replace_the_cluster(
    cluster: Cluster, proxy: VirtualProxy
) -> None:
    tracker = proxy.proxy.shards.first.tracker
    known = tracker.cluster
    proxy.has_stale_addresses = True
    replace_cluster(proxy, "staging", id_of(cluster))
    assert (tracker.cluster, tracker.leader) == (known, None)

    proxy.has_stale_addresses = False  # DNS is back, and says that these are the members' machines
    cluster.advance(1_500)
    assert tracker.cluster == cluster.leader().links.cluster_id


def test_clients_need_no_dns_after_all_nodes_have_restarted(cluster: Cluster, proxy: VirtualProxy) -> None:
    proxy.has_stale_addresses = True
    for name in cluster.names:
        proxy.kill(name)
    cluster.advance(500).boot().elect()
    cluster.advance(1_500)
    assert proxy.client().ask("INCR n") == [1]


def test_a_member_that_restarts_is_not_called_a_stranger(cluster: Cluster) -> None:
    tracker = VirtualProxy(cluster).proxy.shards.first.tracker
    node = cluster.nodes["node3"]
    node.load_again()
    node.group.machine.membership = StateMachine().membership  # as before its snapshot is loaded
    cluster.advance(1_200)
    assert "7002: is still loading" in tracker.problems()
    assert "node3" not in tracker.nodes()


def test_a_rate_limit_is_no_lost_leader(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, failover_timeout_s=1.0)
    blocked = proxy.client().send("BLPOP list 0")

    def limited(*args: object) -> None:
        raise CommandError("LIMITED too many requests")

    cluster.leader().server.loop.handlers["IRONKV|LEADER"] = limited
    cluster.advance(1500)
    assert blocked.take() == []


def test_a_leader_with_slow_handshakes_is_found_again(cluster: Cluster, proxy: VirtualProxy) -> None:
    proxy.overload("node2")
    cluster.advance(2500)
    app = proxy.client().send("INCR n")
    cluster.advance(10_000)
    assert app.take() == [1]


def test_it_stays_ready_through_an_election(cluster: Cluster, proxy: VirtualProxy) -> None:
    proxy.kill("node2")
    cluster.advance(100)
    assert proxy.proxy.is_ready
    proxy.kill("node3")
    cluster.advance(5100)
    assert not proxy.proxy.reaches_leader


def test_a_node_that_does_not_know_its_cluster_yet_names_the_members(cluster: Cluster) -> None:
    handlers = cluster.nodes["node1"].server.loop.handlers
    answer = handlers["IRONKV|LEADER"]
    no_map = [0, b"", b"", 1]
    without_id = [b"0", [], no_map, [0, 0, 0], 0, [b"0"]]
    handlers["IRONKV|LEADER"] = lambda *args: [0, b"", *answer(*args).value[2:5], *without_id]
    assert VirtualProxy(cluster).client().ask("INCR n") == [1]
