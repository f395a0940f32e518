"""A proxy polls and ticks seldom while all is well, and notices a fault as soon as a busy one."""

from collections import Counter

import pytest

from ironkv.proxy.cluster.leader_tracker import _PolledNode
from tests.support.virtual_proxy import VirtualProxy


@pytest.fixture
def cluster(make_cluster):
    made = make_cluster().boot()
    made.elect("node1")
    return made


@pytest.fixture
def polls(monkeypatch):
    """Return the number of polls by the id of the member; the seed has none."""
    counts = Counter()
    poll = _PolledNode.poll

    def counted(polled, *arguments):
        counts[polled.address.node] += 1
        poll(polled, *arguments)

    monkeypatch.setattr(_PolledNode, "poll", counted)
    return counts


def test_only_the_leader_gets_every_poll(cluster, polls):
    proxy = VirtualProxy(cluster)
    polls.clear()
    cluster.advance(5_100)
    assert polls == {"node1": 50, "node2": 5, "node3": 5, "": 5}
    assert proxy.proxy.is_resting


def test_a_new_client_does_not_delay_the_next_poll(cluster, polls):
    proxy = VirtualProxy(cluster)
    cluster.advance(1_000)
    for wait_ms in range(10, 100, 20):
        polls.clear()
        while not polls:
            cluster.advance(1)
        polls.clear()
        cluster.advance(wait_ms)
        proxy.client()
        cluster.advance(126 - wait_ms)
        assert polls["node1"] == 1


def test_all_nodes_are_polled_once_the_leader_is_late(cluster, polls):
    proxy = VirtualProxy(cluster)
    cluster.advance(1_000)
    proxy.mute("node1")
    cluster.advance(210)
    polls.clear()
    cluster.advance(1_000)
    assert min(polls["node2"], polls["node3"]) >= 8
    assert not proxy.proxy.is_resting


def test_a_request_ends_the_rest_and_meets_the_present_time(cluster):
    proxy = VirtualProxy(cluster)
    client = proxy.client()
    client.ask("SET k v")
    cluster.advance(1_000)
    while not proxy.proxy.is_resting:
        cluster.advance(1)
    behind_s = proxy.now() - proxy.proxy.now
    cluster.advance(60)
    assert proxy.now() - proxy.proxy.now != pytest.approx(behind_s)
    client.ask("GET k")
    assert not proxy.proxy.is_resting
    assert proxy.now() - proxy.proxy.now <= behind_s


@pytest.mark.parametrize("calm_ms", range(1_000, 2_000, 200))
def test_an_old_answer_of_a_seed_does_not_delay_the_notice_of_an_outage(cluster, calm_ms):
    proxy = VirtualProxy(cluster)
    cluster.advance(calm_ms)
    for name in cluster.nodes:
        proxy.mute(name)
    cluster.advance(3_000)
    assert min(shard.silent_s for shard in proxy.proxy.shards.all) >= 2.9
