"""Subscription links of a proxy: positions, counts, and their end at a gap."""

from __future__ import annotations

import pytest

from ironkv.resp.positions import EVENTS, LOG
from ironkv.state.keyspace.observers import Cause
from tests.node.virtual import Client, Cluster, Maker


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


def open_link(cluster: Cluster, node: str, *requests: str) -> Client:
    client = cluster.nodes[node].client()
    client.ask("HELLO 3", "IRONKV FEED", *requests)
    return client


def progress(client: Client) -> dict[int, int]:
    return {origin: number for origin, number, _ in client.ask("IRONKV FEED")[-1]}


def test_message_has_the_same_position_on_all_nodes(cluster: Cluster) -> None:
    links = [
        open_link(cluster, node, "SUBSCRIBE a", "PSUBSCRIBE a*", "SSUBSCRIBE a") for node in cluster.nodes
    ]
    cluster.nodes["node2"].client().ask("PUBLISH other x", "PUBLISH a x", "SPUBLISH a y")
    heard = [each.take() for each in links]
    origin = heard[0][0][3]
    expected = [
        [b"message", b"a", b"x", origin, 2, 0],
        [b"pmessage", b"a*", b"a", b"x", origin, 2, 0],
        [b"smessage", b"a", b"y", origin, 3, 0],
    ]
    assert heard == [expected] * 3
    assert [progress(each)[origin] for each in links] == [3] * 3


def test_position_of_a_notification_does_not_depend_on_the_setting(cluster: Cluster) -> None:
    for name, letters in (("node1", "KEA"), ("node2", "Eg")):
        cluster.nodes[name].server.live_settings.change({"server.notify_keyspace_events": letters})
    one = open_link(cluster, "node1", "PSUBSCRIBE *")
    two = open_link(cluster, "node2", "PSUBSCRIBE *")
    cluster.leader().client().ask("SET k 1", "DEL k")
    cluster.advance(100)
    assert two.take() == one.take()[3:] != []
    assert progress(one)[EVENTS] == progress(two)[LOG]
    assert EVENTS not in progress(open_link(cluster, "node3"))


def test_links_count_once_for_each_name_and_only_when_asked(cluster: Cluster) -> None:
    def counts() -> list[int]:
        return [node.client().ask("PUBLISH a x")[0] for node in cluster.nodes.values()]

    links = [open_link(cluster, node, "SUBSCRIBE a") for node in ("node1", "node2", "node2")]
    assert counts() == [0] * 3
    for each in links:
        each.ask("IRONKV FEED-COUNT me", "IRONKV FEED-COUNT me")
    assert counts() == [1] * 3
    for each, left in zip(links, (1, 1, 0), strict=True):
        each.vanish()
        cluster.settle()
        assert counts() == [left] * 3


@pytest.mark.parametrize("is_last", [False, True])
def test_link_is_closed_when_its_node_has_missed_a_message(cluster: Cluster, is_last: bool) -> None:
    hit = open_link(cluster, "node3", "SUBSCRIBE a")
    other = open_link(cluster, "node1", "SUBSCRIBE a")
    publisher = cluster.nodes["node2"].client()
    cluster.cut = {("node2", "node3")}
    publisher.ask("PUBLISH a lost")
    cluster.heal(lose=True)
    if is_last:
        cluster.advance(1200)
    else:
        publisher.ask("PUBLISH a next")
    assert (hit.transport.closed, hit.take()) == (True, [])
    assert not other.transport.closed


def test_link_is_closed_when_a_snapshot_skips_entries(cluster: Cluster) -> None:
    client = open_link(cluster, "node3", "SUBSCRIBE a")
    client.node.keyspace.report_new_state(Cause.SNAPSHOT)
    cluster.settle()
    assert client.transport.closed


def test_link_needs_a_login_but_no_permission(cluster: Cluster) -> None:
    cluster.leader().client().ask("ACL SETUSER u on >p &a +subscribe", "ACL SETUSER default >secret")
    client = cluster.leader().client()
    assert client.ask("IRONKV FEED")[0].startswith("-NOAUTH")
    replies = client.ask("HELLO 3 AUTH u p", "IRONKV FEED", "SUBSCRIBE b", "IRONKV FEED-COUNT me")
    assert replies[1][0][0] == LOG
    assert replies[2].startswith("-NOPERM")
    assert replies[3] == b"OK"
